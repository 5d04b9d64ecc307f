//! `bench webhooks`: measures the writes of a pod's life cycle, first without admission webhooks, and then with one mutating and two
//! validating webhooks on every write.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use serde_json::{Value, json};
use testbed::until;

use crate::load::objects::{core, new_time, pod};
use crate::load::{Comparison, NAMESPACE, Session, Size};
use crate::webhook_server::{MUTATE, WebhookServer};

const WRITES_A_SECOND: f64 = 80.0;
/// The mutating and the validating webhook configuration. Each entry holds the API path at which the configuration is created, and the URL
/// paths of its webhooks.
const CONFIGURATIONS: [(&str, &[&str]); 2] = [
    ("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations", &[MUTATE]),
    ("/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", &["policies", "signatures"]),
];
const WEBHOOKS: usize = 3;
const WAIT_LIMIT: Duration = Duration::from_secs(120);

#[derive(Args)]
pub struct WebhooksArgs {
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    size: Size,
}

pub async fn run(args: WebhooksArgs) -> Result<()> {
    args.comparison.run(args.size, load).await
}

async fn load(session: &Session) -> Result<()> {
    let server = WebhookServer::start().await?;
    session.create_namespace().await?;
    session.settle().await?;
    write_pods(session, "plain", "no webhook").await?;

    register(session, &server).await?;
    let before = server.calls();
    let writes = write_pods(session, "checked", "3 webhooks").await?;
    let calls = server.calls() - before;
    println!("  {calls} calls of webhooks");
    ensure!(calls >= writes * WEBHOOKS, "{writes} writes caused only {calls} calls of {WEBHOOKS} webhooks");
    for (resource, _) in CONFIGURATIONS {
        session.typed("kubectl", 0).delete(&format!("{resource}/{NAMESPACE}")).await?;
    }
    Ok(())
}

/// Runs the four benchmark steps that write pods, and returns the total number of their writes.
async fn write_pods(session: &Session, prefix: &str, setting: &str) -> Result<usize> {
    let count = session.size.of(400);
    let operator = |n| session.typed("operator", n);
    let path = |n: usize| core(&format!("pods/{prefix}-{n}"));
    let creations = session.paced(count, WRITES_A_SECOND, async |n| {
        operator(n).create(&core("pods"), &pod(&format!("{prefix}-{n}"), n % 20)).await
    });
    session.step(&format!("create pods, {setting}"), creations).await?;
    let statuses = session.paced(count, WRITES_A_SECOND, async |n| {
        let gate = json!({"type": "example.com/registered", "status": "True", "lastTransitionTime": new_time()});
        operator(n).strategic_patch(&format!("{}/status", path(n)), &json!({"status": {"conditions": [gate]}})).await
    });
    session.step(&format!("patch their status, {setting}"), statuses).await?;
    let label = json!({"metadata": {"labels": {"role": "primary"}}});
    let labels = session.paced(count, WRITES_A_SECOND, async |n| operator(n).merge_patch(&path(n), &label).await);
    session.step(&format!("patch a label, {setting}"), labels).await?;
    let deletions = session.paced(count, WRITES_A_SECOND, async |n| operator(n).delete(&path(n)).await);
    session.step(&format!("delete them, {setting}"), deletions).await?;
    Ok(4 * count)
}

/// Creates the mutating and the validating webhook configuration, and waits until every master calls all webhooks.
async fn register(session: &Session, server: &WebhookServer) -> Result<()> {
    for (resource, paths) in CONFIGURATIONS {
        let webhooks: Value = paths.iter().map(|path| webhook(server, path)).collect();
        let configuration = json!({"metadata": {"name": NAMESPACE}, "webhooks": webhooks});
        session.typed("kubectl", 0).create(resource, &configuration).await?;
    }
    for master in 0..session.masters.len() {
        until(WAIT_LIMIT, async || {
            let before = server.calls();
            session.typed("kubectl", master).create(&core("pods?dryRun=All"), &pod("probe", 0)).await?;
            ensure!(server.calls() - before >= WEBHOOKS, "a master does not call all webhooks");
            Ok(())
        })
        .await?;
    }
    session.settle().await
}

fn webhook(server: &WebhookServer, path: &str) -> Value {
    json!({
        "name": format!("{path}.example.com"), "clientConfig": server.client_config(path),
        "admissionReviewVersions": ["v1"], "sideEffects": "None", "failurePolicy": "Fail",
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}},
        "rules": [{
            "operations": ["CREATE", "UPDATE", "DELETE"], "scope": "Namespaced",
            "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"],
        }],
    })
}
