//! Starts and stops all controllers in the controller table. This is the only module that connects controllers to their work queues and
//! tasks.
//!
//! It contains no logic of any particular controller. If a reconciliation panics, its key is retried. If a controller or one of its tasks
//! ends, it is restarted. Both happen with backoff, and the health check `controllers` fails in the meantime. Every key is paced by what it writes.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Client, EventRecorder, Informers, ObjectKey, Panics, User, Writes};
use bytes::Bytes;
use futures::FutureExt;
use health::{Check, Health};
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::context::{Context, Controller, Queue};
use crate::options::Options;
use crate::table::{ROWS, Row};

const FIX: &str = "it is retried automatically; if this lasts, correct or delete the object that it names, and report a panic or a stall with the log";

/// The time after which a controller counts as stalled if its work queue has keys but no worker takes one. It is twice the timeout of a
/// request.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const PROBE_PERIOD: Duration = Duration::from_secs(10);

/// Runs all controllers until `shutdown` is cancelled, and returns when every one of them has stopped.
///
/// Call it once for each leadership term, with new informers for that term. `fence` is sent with every write, so that the store rejects
/// writes that are still in flight when the term has ended.
pub async fn run_all(
    backend: Arc<dyn Backend>,
    informers: Informers,
    options: Options,
    fence: Option<Bytes>,
    shutdown: CancellationToken,
) {
    crate::metrics::register();
    run(ROWS, backend, informers, options, fence, shutdown).await;
}

async fn run(
    rows: &'static [Row],
    backend: Arc<dyn Backend>,
    informers: Informers,
    options: Options,
    fence: Option<Bytes>,
    shutdown: CancellationToken,
) {
    let options = Arc::new(options);
    let tasks = TaskTracker::new();
    let churn = Arc::default();
    // The parts report here. What they reported ends with the term.
    let parts = Health::default();
    let panics = Arc::new(Panics::new(parts.check("reconcile", FIX)));
    let is_wanted =
        |row: &&Row| options.controllers.runs(row.name) && row.gate.is_none_or(|gate| options.features.enabled(gate));
    let wanted = || rows.iter().filter(is_wanted);
    for row in wanted() {
        let user =
            if row.identity.contains(':') { User::component(row.identity) } else { User::controller(row.identity) };
        let client = Client::new(backend.clone(), user).fenced(fence.clone());
        let context = Context {
            recorder: EventRecorder::start(client.clone(), row.event_source()),
            client,
            informers: informers.clone(),
            clock: Arc::new(options.clock),
            options: options.clone(),
            churn: Arc::clone(&churn),
            health: parts.clone(),
            tasks: tasks.clone(),
            shutdown: shutdown.clone(),
        };
        let (check, panics) = (parts.check(row.name, FIX), panics.clone());
        let start = move || run_controller(row, context.clone(), panics.clone());
        tasks.spawn(check.supervise(shutdown.clone(), start));
    }
    tracing::info!(controllers = wanted().count(), "controllers started");
    let check = options.health.check("controllers", FIX);
    let reporting = report(&check, &parts, informers.health());
    shutdown.run_until_cancelled(reporting).await;
    tasks.close();
    tasks.wait().await;
    check.pass();
    tracing::info!("controllers stopped");
}

/// Keeps reporting the problems of all controllers and informers in the single health check `check`. Never returns.
async fn report(check: &Check, controllers: &Health, informers: &Health) {
    loop {
        let (own, shared) = (controllers.problems(), informers.problems());
        let all = own.iter().chain(&shared);
        check.record_causes(all.map(|problem| format!("{}: {}", problem.check, problem.cause)));
        tokio::select! {
            () = controllers.changed_from(&own) => {}
            () = informers.changed_from(&shared) => {}
        }
    }
}

/// Runs one controller until shutdown, or until one of its workers ends.
async fn run_controller(row: &'static Row, context: Context, panics: Arc<Panics>) -> Result<(), JoinError> {
    // The controller's own tasks end with this run of it.
    let shutdown = context.shutdown.child_token();
    let _ends_tasks = shutdown.clone().drop_guard();
    let context = Context { shutdown, ..context };
    let queue = Queue::named(row.name.trim_end_matches("-controller"));
    let controller = (row.start)(&context, &queue);
    let mut workers = JoinSet::new();
    let working = async {
        context.informers.wait_synced().await;
        for _ in 0..row.workers {
            workers.spawn(work(row, queue.clone(), controller.clone(), panics.clone()));
        }
        tokio::select! {
            ended = workers.join_next() => ended,
            () = monitor(&queue, context.health.check(row.name, FIX)) => None,
        }
    };
    let ended = context.shutdown.run_until_cancelled(working).await;
    // What is under way is dropped: the next run looks at every key again.
    workers.shutdown().await;
    ended.flatten().unwrap_or(Ok(()))
}

/// Fails the health check `check` while the queue has a problem. Never returns.
async fn monitor(queue: &Queue, check: Check) {
    // The controller's supervisor reports to the same check.
    let mut has_failed = false;
    loop {
        tokio::time::sleep(PROBE_PERIOD).await;
        queue.forget_idle_paces();
        let problem = problem(queue);
        if let Some(cause) = &problem {
            check.fail(cause);
        } else if has_failed {
            check.pass();
        }
        has_failed = problem.is_some();
    }
}

fn problem(queue: &Queue) -> Option<String> {
    if queue.stalled_for() >= STALL_TIMEOUT {
        return Some(format!("objects wait, and none was taken for {STALL_TIMEOUT:?}"));
    }
    queue.hot_loops()
}

async fn work(row: &'static Row, queue: Queue, controller: Arc<dyn Controller>, panics: Arc<Panics>) {
    while let Some(key) = queue.next().await {
        let span = tracing::info_span!("reconcile", controller = row.name, %key);
        let reconciled = reconcile(row, controller.as_ref(), &panics, &key);
        let (has_succeeded, writes) = Writes::of(reconciled.instrument(span)).await;
        if !writes.is_empty() {
            queue.charge(key.clone(), writes, controller.desired_pods(&key).map_or(0, i32::unsigned_abs));
        }
        if has_succeeded {
            queue.forget(&key)
        } else {
            queue.retry(key.clone())
        }
        queue.done(&key);
    }
}

/// Reconciles one key, catching panics, and returns whether it succeeded.
async fn reconcile(row: &Row, controller: &dyn Controller, panics: &Panics, key: &ObjectKey) -> bool {
    let outcome = AssertUnwindSafe(controller.reconcile(key)).catch_unwind();
    match panics.record(row.name, key, outcome.await) {
        Some(Ok(())) => return true,
        Some(Err(error)) if error.is_routine() => {
            tracing::debug!(%error, "reconcile is retried");
        }
        Some(Err(error)) => {
            tracing::warn!(%error, "reconcile failed; retrying");
        }
        None => {}
    }
    false
}

#[cfg(test)]
mod tests;
