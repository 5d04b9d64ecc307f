//! `xebec undo`: shows the plan that a master has made, asks for confirmation, and has the masters run it until it is done.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use history::api::{Action, Effect, Plan, Query, Step, UNDOS};
use http::Method;
use kube::Client;

use super::{explained, output, send};
use crate::cluster::ClusterAccess;
use crate::errors;
use crate::prompt::confirm;

const FIRST_RETRY: Duration = Duration::from_millis(200);
const LONGEST_RETRY: Duration = Duration::from_secs(2);
/// The timeout for a master's response. A working master ends every request after a minute, so this timeout is for a master that has lost
/// power and will never respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(65);

const INCOMPLETE: &str = "The history lacks some of the deleted objects: take them from a backup (docs/backups.md)";

pub struct Options {
    pub cluster: ClusterAccess,
    /// The query that selects the changes to undo.
    pub query: Query,
    /// The namespace whose changes are undone; `None` means the namespace of the kubeconfig's context.
    pub namespace: Option<String>,
    pub all_namespaces: bool,
    /// Whether to undo without asking for confirmation.
    pub yes: bool,
    /// Whether to only show the plan, without applying it.
    pub dry_run: bool,
    /// Whether the undo also overwrites objects and fields that were written after the change that is being undone.
    pub overwrite: bool,
    /// Whether to skip the objects that conflict or are rejected, and undo the rest.
    pub partial: bool,
    /// How long the undo waits for an object's deletion to finish, and keeps retrying after temporary failures.
    pub timeout: Duration,
}

/// Builds the first request of `xebec undo`. It is a dry run, which returns the plan of the undo without changing anything.
fn first_query(args: &Options) -> Result<Query> {
    let mut query =
        Query { overwrite: args.overwrite, partial: args.partial, dry_run: true, diff: true, ..args.query.clone() };
    query.all = query.since.is_some();
    let is_named = !query.objects.is_empty() && query.objects.iter().all(|one| one.name.is_some());
    ensure!(
        query.all || is_named || !query.changes.is_empty(),
        "name objects, as in `xebec undo namespace/shop`, a period with --since, or a change with --change"
    );
    ensure!(!query.all || query.changes.is_empty(), "give either --since or --change");
    Ok(query)
}

pub async fn run(args: Options) -> Result<()> {
    let query = first_query(&args)?;
    let mut session = Session { client: args.cluster.client().await?, args: &args, query };
    let plan = session.ask().await?;
    output::print(&output::plan(&plan));
    ensure!(!plan.blocked, "nothing was changed, because of the conflicts above{}", hint(&plan, &args));
    let writes = plan.steps.iter().filter(|step| step.effect.writes()).count();
    let omission = omission(&plan);
    let rejected = if args.partial || args.dry_run { None } else { omission };
    if writes == 0 && plan.waits_for().is_none() {
        ensure!(
            plan.steps.iter().all(|step| step.effect != Effect::Conflict),
            "nothing was changed, because of the conflicts above"
        );
        ensure!(args.dry_run || args.partial || !plan.incomplete, "nothing was changed. {INCOMPLETE}");
        if let Some(what) = rejected {
            bail!("nothing was changed. The plan leaves out {what}; --partial accepts that");
        }
        output::print(if omission.is_some() { "There is nothing else to undo." } else { "There is nothing to undo." });
    }
    if writes == 0 || args.dry_run {
        return Ok(());
    }
    let ids = Vec::from_iter(plan.changes().map(|change| change.id));
    let (subject, verb) = match ids[..] {
        [id] => (format!("Change {id}"), "is"),
        _ => (output::counted(ids.len(), "change"), "are"),
    };
    if !args.yes {
        confirm(&format!("Undo {}, and write {}?", subject.to_lowercase(), output::counted(writes, "object")))?;
    }
    let exactly = session.narrow(ids);
    let (left, is_incomplete) = session.apply().await.with_context(|| {
        let subject = subject.to_lowercase();
        format!("{subject} {verb} not fully undone; to continue, run the command again {exactly}")
    })?;
    ensure!(args.partial || !is_incomplete, "{} {verb} undone only in part. {INCOMPLETE}", subject.to_lowercase());
    if let Some(what) = rejected {
        bail!("{} {verb} undone, but the plan leaves out {what}; --partial accepts that", subject.to_lowercase());
    }
    match left {
        0 if omission.is_some() => {
            output::print(&format!("{subject} {verb} undone, except for what the plan leaves out."))
        }
        0 if is_incomplete => output::print(&format!("{subject} {verb} undone, except for what the history lacks.")),
        0 => output::print(&format!("{subject} {verb} undone.")),
        left => output::print(&format!("{subject} {verb} undone, except for {}.", output::counted(left, "object"))),
    }
    Ok(())
}

/// Names what the plan leaves out of that which the user has asked for.
fn omission(plan: &Plan) -> Option<&'static str> {
    if plan.ends_early {
        Some("the changes that followed an earlier undo")
    } else if plan.steps.iter().any(|step| step.held_back) {
        Some("objects, for the reasons in its notes")
    } else {
        None
    }
}

/// Returns whether the undo is pointless without `step`. That is the case if the undo covers a single change, and `step` concerns that
/// change's object.
fn is_essential(plan: &Plan, step: &Step) -> bool {
    plan.more_changes.is_empty() && step.object == plan.change.object()
}

fn hint(plan: &Plan, args: &Options) -> &'static str {
    let is_root_in_conflict = plan.steps.iter().any(|step| step.effect == Effect::Conflict && is_essential(plan, step));
    let has_others = plan.steps.len() > 1 || !plan.warnings.is_empty();
    if args.partial || is_root_in_conflict || !has_others { "" } else { "; --partial goes on without those objects" }
}

struct Session<'a> {
    args: &'a Options,
    client: Client,
    query: Query,
}

impl Session<'_> {
    /// Makes the query mean only the changes `ids`, which the plan has shown, and write them. Returns how the user can ask for the same.
    fn narrow(&mut self, ids: Vec<u64>) -> String {
        let query = &mut self.query;
        (query.dry_run, query.diff) = (false, false);
        if let Some(since) = query.since {
            query.before = ids.last().map(|id| id + 1);
            return format!("with --since {since}");
        }
        let shown = Vec::from_iter(ids.iter().map(u64::to_string)).join(",");
        (query.changes, query.objects) = (ids, Vec::new());
        format!("or `xebec undo --change {shown}`")
    }

    /// Applies the undo, and returns the number of objects that `--partial` has skipped, and whether the journal lacks others.
    async fn apply(&mut self) -> Result<(usize, bool)> {
        let mut plan = self.ask().await?;
        // The garbage collector may have deleted another dependent meanwhile.
        if (plan.change.action == Action::Delete || plan.steps.len() > 1)
            && plan.steps.iter().all(|step| step.failure.is_none())
        {
            plan = self.ask().await?;
        }
        let (mut left, mut is_root_left) = (0, false);
        for step in plan.steps.iter().filter(|step| step.failure.is_some() || step.effect == Effect::Conflict) {
            let why = step.failure.as_ref().map_or(&step.note, |failure| &failure.message);
            eprintln!("{}", output::printable(&format!("{}: {why}", step.object)));
            left += 1;
            is_root_left |= is_essential(&plan, step) || step.failure.as_ref().is_some_and(|failure| failure.fatal);
        }
        let is_done = !plan.blocked && !is_root_left && (left == 0 || self.args.partial);
        ensure!(
            is_done,
            "{} could not be written{}",
            output::counted(left, "object"),
            if is_root_left { "" } else { hint(&plan, self.args) }
        );
        Ok((left, plan.incomplete))
    }

    /// Returns the namespace to which the undo is limited, or `None` if it covers the whole cluster.
    fn namespace(&self) -> Option<&str> {
        let is_everywhere = self.args.all_namespaces || self.query.all && self.query.objects.is_empty();
        let default = (!is_everywhere).then(|| self.client.default_namespace());
        self.args.namespace.as_deref().or(default)
    }

    /// Sends the undo request, and returns the plan in the response. It retries if the request fails with a temporary error, or if the plan
    /// reports a problem that a retry could fix.
    async fn ask(&mut self) -> Result<Plan> {
        let (began, mut pause, mut reported) = (Instant::now(), FIRST_RETRY, String::new());
        loop {
            let url = self.query.url(self.namespace(), UNDOS);
            let response = send(&self.client, Method::POST, url);
            let cause = match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
                Ok(Ok(plan)) => match reason_to_retry(&plan) {
                    Some(_) if self.args.dry_run && began.elapsed() > LONGEST_RETRY => {
                        return Ok(plan);
                    }
                    Some(why) => anyhow!(output::printable(&why)),
                    None => return Ok(plan),
                },
                Ok(Err(kube::Error::Api(status))) if status.code < 429 => {
                    return Err(explained(kube::Error::Api(status)));
                }
                failed => {
                    if let Ok(other) = self.args.cluster.client().await {
                        self.client = other;
                    }
                    let error = failed.ok().and_then(Result::err);
                    error.map_or_else(|| anyhow!("the API does not respond"), explained)
                }
            };
            if began.elapsed() >= self.args.timeout {
                return Err(cause.context("timed out"));
            }
            let why = output::printable(&errors::describe(&cause));
            if began.elapsed() > LONGEST_RETRY && why != reported {
                eprintln!("Waiting: {why}");
                if let Some(advice) = errors::advice(&cause) {
                    eprintln!("fix: {advice}");
                }
                reported = why;
            }
            tokio::time::sleep(pause).await;
            pause = LONGEST_RETRY.min(pause * 3 / 2);
        }
    }
}

fn reason_to_retry(plan: &Plan) -> Option<String> {
    if let Some(step) = plan.waits_for() {
        return Some(format!("{}: {}", step.object, step.note));
    }
    plan.steps.iter().find_map(|step| {
        let failure = step.failure.as_ref().filter(|failure| failure.transient)?;
        Some(format!("{}: {}", step.object, failure.message))
    })
}
