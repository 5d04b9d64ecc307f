//! Tests the rules of the change journal and of undo through their API. The system tests cover `xebec history` and `xebec undo` themselves.

mod mistakes;
mod model;
mod permissions;
mod provisioner;
mod random;
mod volumes;

use anyhow::{Result, ensure};
use history::api::{CHANGES, Change, Effect, ObjectFilter, Plan, Query, UNDOS};
use k8s_openapi::jiff::Timestamp;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use crate::fixture::{Api, until};

const MASTERS: &[&str] = &["system:masters"];
const BLOCKED: &str = "conflicts block the undo";

/// `HISTORY_SEED` selects another random run.
fn seeded() -> Result<StdRng> {
    Ok(StdRng::seed_from_u64(std::env::var("HISTORY_SEED").map_or(Ok(1), |text| text.parse())?))
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn label(key: &str, value: impl Into<Value>) -> Value {
    json!({"metadata": {"labels": {key: value.into()}}})
}

/// Returns the `ownerReferences` of an object that `owner` owns.
fn owned_by(owner: &Value) -> Value {
    let metadata = &owner["metadata"];
    json!([{"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": metadata["name"], "uid": metadata["uid"]}])
}

/// Creates a namespace, and returns a client for it once it takes pods.
async fn create_namespace(api: &Api, name: &str) -> Result<Api> {
    api.create("namespaces", named(name)).await?;
    let api = api.in_namespace(name);
    api.eventually("serviceaccounts/default", |_| true).await;
    Ok(api)
}

fn object(filter: &str) -> Query {
    Query { objects: vec![ObjectFilter::parse(filter)], ..Query::default() }
}

/// Selects all changes that are made from now on.
fn from_now() -> Query {
    Query { since: Some(Timestamp::now()), all: true, ..Query::default() }
}

fn from_now_by(user: &str) -> Query {
    Query { user: Some(user.into()), ..from_now() }
}

fn url(api: &Api, query: &Query, route: &str) -> String {
    query.url((!api.namespace.is_empty()).then_some(&api.namespace), route)
}

/// Returns the recorded changes, the newest first.
async fn changes(api: &Api, mut query: Query) -> Result<Vec<Change>> {
    let mut all = Vec::<Change>::new();
    loop {
        let mut page = api.get(&url(api, &query, CHANGES)).await?;
        all.append(&mut serde_json::from_value(page["items"].take())?);
        if page["more"] == false {
            return Ok(all);
        }
        query.before = all.last().map(|change| change.id);
    }
}

/// Repeats an undo request for as long as its response asks for that. Fails if the undo is blocked, or a write was rejected.
async fn send_undo(api: &Api, query: &Query) -> Result<Plan> {
    let attempt = async || {
        let plan: Plan = match api.create(&url(api, query, UNDOS), Value::Null).await {
            Ok(plan) => serde_json::from_value(plan)?,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let is_transient = plan.steps.iter().flat_map(|step| &step.failure).any(|failure| failure.transient);
        ensure!(plan.waits_for().is_none() && !is_transient, "{plan:?}");
        Ok(Ok(plan))
    };
    let plan = until("the undo waits for nothing", attempt).await?;
    ensure!(!plan.blocked, "{BLOCKED}: {plan:?}");
    ensure!(plan.steps.iter().all(|step| step.failure.is_none()), "{plan:?}");
    ensure!(query.partial || conflicts(&plan) == 0, "{plan:?}");
    Ok(plan)
}

async fn plan(api: &Api, query: &Query) -> Result<Plan> {
    send_undo(api, &Query { dry_run: true, diff: true, ..query.clone() }).await
}

/// Makes the requests of `xebec undo --yes`, and returns the plan that it would show.
async fn undo(api: &Api, query: &Query) -> Result<Plan> {
    let plan = plan(api, query).await?;
    let ids = Vec::from_iter(plan.changes().map(|change| change.id));
    let planned = if query.all {
        Query { before: ids.last().map(|id| id + 1), ..query.clone() }
    } else {
        Query { changes: ids, objects: Vec::new(), ..query.clone() }
    };
    if writes(&plan) {
        send_undo(api, &planned).await?;
        // The garbage collector may have deleted another dependent meanwhile.
        send_undo(api, &planned).await?;
    }
    Ok(plan)
}

fn writes(plan: &Plan) -> bool {
    plan.steps.iter().any(|step| step.effect.writes())
}

fn conflicts(plan: &Plan) -> usize {
    plan.steps.iter().filter(|step| step.effect == Effect::Conflict).count()
}

/// Checks that a note or a warning of the plan contains `words`.
fn says(plan: &Plan, words: &str) -> Result<()> {
    let mut texts = plan.steps.iter().map(|step| &step.note).chain(&plan.warnings);
    ensure!(texts.any(|text| text.contains(words)), "expected {words:?} in {plan:?}");
    Ok(())
}
