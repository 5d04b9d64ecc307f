//! Runs the scheduler: informers feed its state, one loop makes the decisions, and all slow work runs concurrently.
//!
//! A pod is counted on its node from the moment of the decision, so that the next decision does not wait for the binding. If the binding
//! fails, the pod is removed from the node again.
//!
//! Upstream: `pkg/scheduler/scheduler.go`.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Change, Client, EventRecorder, Informer, Informers, Kind, ObjectKey, Panics, User};
use bytes::Bytes;
use features::Features;
use futures::future::BoxFuture;
use health::{Check, FailureStreak};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::changes::node_changed;
use crate::configuration::Configuration;
use crate::event_handlers::EventHandlers;
use crate::framework::Handle;
use crate::inbox::Inbox;
use crate::profile::DEFAULT_NAME;
use crate::state::{Decision, State};

/// The maximum number of concurrent bindings.
const BINDINGS_LIMIT: usize = 64;
/// How long the scheduling loop may take to answer a health probe before it counts as stalled. The loop answers between two scheduling
/// decisions.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which the scheduling loop is probed for a stall, and the longest time that it sleeps.
const PROBE_PERIOD: Duration = Duration::from_secs(5);
/// How long the scheduler waits for a scheduling decision in progress when this master's leadership ends. Waiting longer is unnecessary,
/// because the store would reject the resulting binding as a write from an ended leadership term.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const BINDING_FIX: &str = "correct the webhook, policy, permission or extender that the message names";
const PANIC_FIX: &str = "correct or delete the object that it names, and report the bug with the log";

/// The state shared by the scheduling loop, the informers' callbacks and the bindings.
pub struct Shared {
    state: Inbox<State>,
    panics: Panics,
    /// The name and the length of each scheduling queue, as the scheduling loop last recorded them.
    pub pending: Mutex<[(&'static str, usize); 4]>,
    /// The clients and settings for the scheduler's own work, which belongs to no scheduling profile.
    pub handle: Handle,
    /// The clients and plugin arguments of each scheduler profile, keyed by scheduler name.
    pub by_profile: HashMap<&'static str, Handle>,
    pub pods: Informer<Pod>,
    pub bindings: Arc<Semaphore>,
    pub failed_bindings: FailureStreak,
    /// Cancelled when this term of leadership ends.
    pub term: CancellationToken,
}

/// Runs the scheduler until `shutdown` is cancelled. It may be run again later in the same process, with the informers of that leadership
/// term. Its writes carry `fence`, so that a scheduler that has lost its leadership without noticing cannot bind anything. The health check
/// `progress` fails while the scheduling loop is stalled, or all bindings fail.
#[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
pub fn run(
    backend: Arc<dyn Backend>,
    informers: Informers,
    configuration: Configuration,
    fence: Option<Bytes>,
    progress: Check,
    features: Features,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(run_loop(backend, informers, configuration, fence, progress, features, shutdown))
}

async fn run_loop(
    backend: Arc<dyn Backend>,
    informers: Informers,
    configuration: Configuration,
    fence: Option<Bytes>,
    progress: Check,
    features: Features,
    shutdown: CancellationToken,
) {
    let client = Client::new(backend, User::component("system:kube-scheduler")).fenced(fence);
    let recorder = EventRecorder::start(client.clone(), DEFAULT_NAME);
    let nodes = informers.get::<Node>();
    let pods = informers.get::<Pod>();
    let handle =
        Handle { args: Arc::default(), client: client.clone(), informers, recorder, pre_binds: Arc::default() };
    for warning in &configuration.warnings {
        tracing::info!("scheduler configuration: {warning}");
    }
    let by_profile = configuration.profiles.iter().map(|profile| {
        let own = Handle {
            args: profile.args.clone(),
            recorder: EventRecorder::start(client.clone(), profile.name),
            ..handle.clone()
        };
        (profile.name, own)
    });
    let state = State::new(&configuration, features);
    let shared = Arc::new(Shared {
        pending: Mutex::new(state.queue.lengths()),
        state: Inbox::new(state),
        panics: Panics::new(handle.informers.health().check("scheduler", PANIC_FIX)),
        by_profile: by_profile.collect(),
        handle,
        pods: pods.clone(),
        bindings: Arc::new(Semaphore::new(BINDINGS_LIMIT)),
        failed_bindings: FailureStreak::default(),
        term: shutdown.clone(),
    });
    let _metrics = crate::metrics::register(&shared);
    let synced = EventHandlers::start(shared.clone(), features);
    shared.follow(&nodes, |_| true, |_, state, change| node_changed(state, change));
    shared.follow(&pods, |_| true, Shared::pod_changed);
    let synced = async { tokio::join!(synced, nodes.wait_synced(), pods.wait_synced()) };
    if shutdown.run_until_cancelled(synced).await.is_some() {
        tracing::info!("scheduler started");
        shared.run_thread(&progress).await;
    }
}

impl Shared {
    /// Queues `apply`, which changes the scheduler's state for the object with this `kind` and `key`. It returns at once, even while a
    /// scheduling decision is in progress.
    pub fn update(
        self: &Arc<Self>,
        kind: &'static str,
        key: ObjectKey,
        apply: impl FnOnce(&Self, &mut State) + Send + 'static,
    ) {
        let shared = Arc::downgrade(self);
        self.state.send(move |state| {
            let Some(shared) = shared.upgrade() else {
                return;
            };
            let outcome = catch_unwind(AssertUnwindSafe(|| apply(&shared, state)));
            shared.panics.record(kind, &key, outcome);
        });
    }

    /// Applies to the state each of the informer's changes for which `matters` returns `true`.
    pub fn follow<K: Kind>(
        self: &Arc<Self>,
        informer: &Informer<K>,
        matters: fn(&Change<K>) -> bool,
        apply: impl Fn(&Self, &mut State, &Change<K>) + Send + Sync + 'static,
    ) {
        let (shared, apply) = (self.clone(), Arc::new(apply));
        informer.on_change(move |change| {
            if matters(change) {
                let key = ObjectKey::of(change.object().as_ref());
                let (change, apply) = (change.clone(), apply.clone());
                shared.update(K::KIND, key, move |shared, state| apply(shared, state, &change));
            }
        });
    }

    /// Runs the scheduling loop on a dedicated thread, until this master's leadership term ends or the thread exits.
    async fn run_thread(self: &Arc<Self>, progress: &Check) {
        let (running, mut ended) = oneshot::channel::<()>();
        let (shared, runtime) = (self.clone(), tokio::runtime::Handle::current());
        let thread = std::thread::Builder::new().name("scheduler".into());
        let spawned = thread.spawn(move || {
            let _guards = (runtime.enter(), running);
            shared.schedule_pods();
        });
        if let Err(error) = spawned {
            return tracing::error!(%error, "failed to start the scheduler's thread");
        }
        tokio::select! {
            _ = &mut ended => {}
            () = self.report_progress(progress) => {}
            () = self.term.cancelled() => {
                drop(self.state.ping());
                let _ = timeout(STOP_TIMEOUT, ended).await;
            }
        }
        progress.pass();
    }

    /// Keeps reporting whether the scheduling loop makes decisions, and whether they take effect. Never returns.
    async fn report_progress(&self, progress: &Check) {
        loop {
            if timeout(STALL_TIMEOUT, self.state.ping()).await.is_ok() {
                progress.fail_each(self.failed_bindings.lasting_cause().map(|cause| (cause, BINDING_FIX)));
            } else {
                progress.fail(format_args!("no response within {STALL_TIMEOUT:?}"));
            }
            sleep(PROBE_PERIOD).await;
        }
    }

    fn schedule_pods(self: Arc<Self>) {
        let publish = |state: &State| *self.pending.lock() = state.queue.lengths();
        let next_permit = || {
            let permit = self.bindings.clone().acquire_owned();
            self.state.apply_until(self.term.run_until_cancelled(permit), publish)
        };
        while let Some(Ok(permit)) = futures::executor::block_on(next_permit()) {
            let mut state = self.state.current();
            let now = Instant::now();
            let (decided, deadline) = (state.decide(now), state.queue.next_deadline());
            publish(&state);
            drop(state);
            match decided {
                Some(Decision::Bind { waiting, node, tasks }) => {
                    let span = tracing::debug_span!("bind", pod = %waiting.pod.key, node);
                    let binding = self.clone().bind(waiting, node, tasks, permit);
                    tokio::spawn(binding.instrument(span));
                }
                Some(Decision::ResizeFits(waiting)) => drop(tokio::spawn(self.clone().report_resize(waiting, permit))),
                Some(Decision::Wait(pod, failure)) => {
                    let span = tracing::debug_span!("unschedulable", pod = %pod.key);
                    let handling = self.clone().handle_failure(pod, failure, permit);
                    tokio::spawn(handling.instrument(span));
                }
                None => {
                    let latest = now + PROBE_PERIOD;
                    self.state.wait(deadline.map_or(latest, |at| at.min(latest)).into_std());
                }
            }
        }
    }
}
