//! The context that every controller receives: its API client, the shared informers, its event recorder and the clock.
//!
//! A controller gets nothing else, so it can depend only on the state of the cluster.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_client::{Change, Client, EventRecorder, Informer, Informers, Kind, ObjectKey, Summaries, WorkQueue};
use dyn_async::dyn_async;
use health::Health;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::Outcome;
use crate::options::Options;
use crate::support::{Churn, PodSummary};

/// A source of the current time, injected so that tests can control it.
pub(crate) type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// The work queue of keys that a controller has to reconcile.
pub(crate) type Queue = WorkQueue<ObjectKey>;

/// A controller, which reconciles one key at a time towards the state that its object specifies. It is called again for every change, and
/// never concurrently for the same key.
#[dyn_async]
pub(crate) trait Controller: Send + Sync + 'static {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome;

    /// Returns how many pods the object asks for, if it is a workload. The key may write that much more before it is paced.
    fn desired_pods(&self, _: &ObjectKey) -> Option<i32> {
        None
    }
}

/// The dependencies of a controller: its API client, the shared informers, its event recorder and the clock. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) informers: Informers,
    pub(crate) recorder: EventRecorder,
    pub(crate) clock: Clock,
    pub(crate) options: Arc<Options>,
    /// The rate of pod changes in the cluster, which decides how long controllers delay their writes to batch them. All controllers share
    /// one measurement, which starts when the first `Batcher` is created.
    pub(crate) churn: Arc<OnceLock<Arc<Churn>>>,
    /// The health checks of all controllers and their tasks.
    pub(crate) health: Health,
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown: CancellationToken,
}

impl Context {
    pub(crate) fn now(&self) -> Timestamp {
        (self.clock)()
    }

    pub(crate) fn informer<K: Kind>(&self) -> Informer<K> {
        self.informers.get::<K>()
    }

    pub(crate) fn pod_summaries(&self) -> Summaries<PodSummary> {
        Summaries::new(self.informer())
    }

    /// Runs the future that `start` returns alongside the workers until shutdown, and restarts it whenever it ends or panics.
    pub(crate) fn keep_running<F, E>(&self, name: &'static str, start: impl FnMut() -> F + Send + 'static)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        let check = self.health.check(name, "it is restarted automatically");
        let supervised = check.supervise(self.shutdown.clone(), start);
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(supervised));
    }
}

/// Registers a handler that adds an object's key to `queue` whenever `informer` sees a change of that object. A new generation is new
/// work, so what the key wrote earlier does not delay it.
pub(crate) fn enqueue_on_change<K: Kind>(informer: &Informer<K>, queue: &Queue) {
    let queue = queue.clone();
    informer.on_change(move |change| {
        let key = ObjectKey::of(change.object().as_ref());
        if let Change::Applied { old, new } = change
            && old.as_ref().and_then(|old| old.metadata().generation) != new.metadata().generation
        {
            queue.reset_pace(&key);
        }
        queue.add(key);
    });
}

/// Returns the duration from `now` until `at`, or zero if `at` has passed.
pub(crate) fn until(now: Timestamp, at: Timestamp) -> Duration {
    Duration::try_from(at.duration_since(now)).unwrap_or(Duration::ZERO)
}

/// Adds a duration to a time, saturating at the ends of the calendar, because users control both values.
pub(crate) fn after(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.checked_add(duration).unwrap_or(if duration.is_negative() { Timestamp::MIN } else { Timestamp::MAX })
}
