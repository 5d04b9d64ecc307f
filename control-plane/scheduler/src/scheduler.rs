//! The scheduler at work: informers feed its state, one loop decides, all that takes time happens beside it.
//!
//! A pod is counted on its node from the moment of the decision, so that the next decision does not wait for the
//! binding; a binding that fails forgets it.
//!
//! Upstream: `pkg/scheduler/scheduler.go`.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::{Backend, Client, EventRecorder, Informer, Informers, User};
use bytes::Bytes;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::cluster_events::ClusterEvents;
use crate::configuration::Configuration;
use crate::event_handlers::EventHandlers;
use crate::framework::Handle;
use crate::profile::DEFAULT_NAME;
use crate::state::{Decision, State};

/// Bindings under way at once.
const BINDINGS_LIMIT: usize = 64;

/// What the loop, the informers' callbacks and the bindings have in common.
pub struct Shared {
    pub state: Mutex<State>,
    /// Something may be ready in the queue.
    pub ready: Notify,
    /// What the scheduler itself uses.
    pub handle: Handle,
    /// What is used for pods, by the name of their scheduler.
    pub by_profile: HashMap<&'static str, Handle>,
    pub pods: Informer<Pod>,
    pub bindings: Arc<Semaphore>,
    /// Ends with this term of leadership.
    pub term: CancellationToken,
    /// Ends the tasks of pods that are to be bound, by the pods' uids.
    pub ends: Mutex<HashMap<String, CancellationToken>>,
}

/// Runs the scheduler until `shutdown` is cancelled. May be run again later in the same process, with informers of that
/// term of leadership. Its writes carry `fence`, so that a scheduler that has lost its leadership without knowing cannot
/// bind anything.
#[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
pub fn run(
    backend: Arc<dyn Backend>,
    informers: Informers,
    configuration: Configuration,
    fence: Option<Bytes>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(run_loop(backend, informers, configuration, fence, shutdown))
}

async fn run_loop(
    backend: Arc<dyn Backend>,
    informers: Informers,
    configuration: Configuration,
    fence: Option<Bytes>,
    shutdown: CancellationToken,
) {
    let client = Client::new(backend, User::component("system:kube-scheduler")).fenced(fence);
    let recorder = EventRecorder::start(client.clone(), DEFAULT_NAME);
    let nodes = informers.get::<Node>();
    let pods = informers.get::<Pod>();
    let handle = Handle {
        args: Arc::default(),
        client: client.clone(),
        informers,
        recorder,
    };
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
    let shared = Arc::new(Shared {
        state: Mutex::new(State::new(&configuration)),
        ready: Notify::new(),
        by_profile: by_profile.collect(),
        handle,
        pods: pods.clone(),
        bindings: Arc::new(Semaphore::new(BINDINGS_LIMIT)),
        term: shutdown.clone(),
        ends: Mutex::default(),
    });
    let _metrics = crate::metrics::register(&shared);
    let synced = EventHandlers::start(shared.clone());
    nodes.on_change({
        let shared = shared.clone();
        move |change| shared.node_changed(change)
    });
    pods.on_change({
        let shared = shared.clone();
        move |change| shared.pod_changed(change)
    });
    let work = async {
        tokio::join!(synced, nodes.wait_synced(), pods.wait_synced());
        tracing::info!("scheduler started");
        shared.schedule_forever().await;
    };
    shutdown.run_until_cancelled(work).await;
}

impl Shared {
    /// Changes the state and wakes the pods that the change may help.
    pub fn change(&self, apply: impl FnOnce(&mut State) -> ClusterEvents) {
        let mut state = self.state.lock();
        let events = apply(&mut state);
        let pods = std::mem::take(&mut state.cluster.woken);
        if events.is_empty() && pods.is_empty() {
            return;
        }
        let now = Instant::now();
        state.queue.wake(events, now);
        for (pod, events) in pods {
            state.queue.wake_pod(&pod, events, now);
        }
        self.ready.notify_one();
    }

    async fn schedule_forever(self: Arc<Self>) {
        loop {
            let ready = self.ready.notified();
            let permit = self
                .bindings
                .clone()
                .acquire_owned()
                .await
                .expect("never closed");
            let (decided, deadline) = {
                let mut state = self.state.lock();
                (state.decide(Instant::now()), state.queue.next_deadline())
            };
            match decided {
                Some(Decision::Bind {
                    waiting,
                    node,
                    tasks,
                }) => {
                    let span = tracing::debug_span!("bind", pod = %waiting.pod.key, node);
                    let binding = self.clone().bind(waiting, node, tasks, permit);
                    tokio::spawn(binding.instrument(span));
                }
                Some(Decision::Wait(pod, failure)) => {
                    let span = tracing::debug_span!("unschedulable", pod = %pod.key);
                    let handling = self.clone().handle_failure(pod, failure, permit);
                    tokio::spawn(handling.instrument(span));
                }
                None => match deadline {
                    None => ready.await,
                    Some(at) => tokio::select! { () = ready => {}, () = sleep_until(at) => {} },
                },
            }
        }
    }
}
