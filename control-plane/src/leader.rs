//! Runs the scheduler and the controllers on the leading master, for as long as it leads.
//!
//! Leadership is gained and lost inside the process, and losing it never ends the process. Each leadership term starts with its own
//! informers and attaches its fencing token to every write, so that the store rejects the writes that a deposed leader still has in
//! progress.
//!
//! Upstream: `cmd/kube-controller-manager/app`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use admission::run_quota_controller;
use api_client::{Backend, Client, Informers, ObjectReader, User};
use api_machinery::Status;
use api_server::{Availability, TASK_FIX};
use auth::rbac::aggregate_cluster_roles;
use bytes::Bytes;
use controllers::Options;
use futures::FutureExt;
use futures::future::BoxFuture;
use health::{Check, ClockSteps, Health};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::endpoints::LivingMasters;
use crate::leader_threads::STALL_FIX;
use crate::{bootstrap_objects, component_leases, endpoints};

const CATCH_UP_RETRY: Duration = Duration::from_millis(100);
/// How long a leader may wait for its watch caches before a health check reports that.
const SLOW_START: Duration = Duration::from_secs(10);
const START_FIX: &str = "follow the checks `etcd` and `informer-sync`";

/// A receiver of the fencing token of this process's leadership term, which is `None` while the process is not the leader.
pub type Leadership = watch::Receiver<Option<Bytes>>;

/// The inputs that a master needs to run the scheduler and the controllers while it is the leader.
pub struct Leader {
    pub backend: Arc<dyn Backend>,
    pub reader: Arc<dyn ObjectReader>,
    pub availability: Availability,
    pub options: watch::Receiver<Options>,
    /// The scheduler's configuration, or `None` if a test runs only the API server. With `None`, the leader also does not write the Leases
    /// of the scheduler and the controller manager.
    pub scheduler: Option<scheduler::Configuration>,
    /// The name that this master writes as `holderIdentity` into the Leases of the scheduler and the controller manager.
    pub identity: String,
    pub leadership: Leadership,
    pub living: LivingMasters,
    pub health: Health,
}

impl Leader {
    /// Runs the scheduler and the controllers whenever this master is the leader, until `shutdown` is cancelled. Returns when they have
    /// stopped.
    pub async fn run(self, shutdown: CancellationToken) {
        let (mut leadership, mut options) = (self.leadership.clone(), self.options.clone());
        let mut clock_steps = ClockSteps::new();
        loop {
            let fence = leadership.borrow_and_update().clone();
            let term = shutdown.child_token();
            let current = options.borrow_and_update().clone();
            let work = async {
                if fence.is_some() {
                    self.lead(current, fence, &term).await;
                }
            };
            let ended = async {
                let stop = tokio::select! {
                    changed = leadership.changed() => changed.is_err(),
                    // A few times in a cluster's life: all begin again with them.
                    Ok(()) = options.changed() => false,
                    // Timers and the times of nodes' last renewals are void. As after an election, nodes get time to renew.
                    () = clock_steps.next() => {
                        tracing::warn!("this machine's clock was stepped");
                        false
                    }
                    () = shutdown.cancelled() => true,
                };
                term.cancel();
                stop
            };
            if let (true, ()) = tokio::join!(ended, work) {
                return;
            }
        }
    }

    async fn lead(&self, options: Options, fence: Option<Bytes>, term: &CancellationToken) {
        let start = self.health.check("leader-start", START_FIX);
        let caught_up = term.run_until_cancelled(self.catch_up(&start)).await;
        start.pass();
        if caught_up.is_none() {
            return;
        }
        tracing::info!("leading: starting scheduler and controllers");
        let backend = &self.backend;
        let informers = Informers::new(backend.clone());
        let itself = Client::new(backend.clone(), User::api_server()).fenced(fence.clone());
        let manager = User::component("system:kube-controller-manager");
        let manager = Client::new(backend.clone(), manager).fenced(fence.clone());
        let chosen = &options.controllers;
        tokio::join!(
            // First: who starts an informer lends it its parser, and the scheduler's is compiled for speed (docs/adr/0002).
            self.with_informers("scheduler", term, &informers, |informers, stop| {
                let Some(configuration) = self.scheduler.clone() else {
                    return stop.cancelled_owned().boxed();
                };
                scheduler::run(
                    backend.clone(),
                    informers,
                    configuration,
                    fence.clone(),
                    self.health.check("scheduler-progress", STALL_FIX),
                    options.features,
                    stop,
                )
                .boxed()
            }),
            self.with_informers("controller-manager", term, &informers, |informers, stop| {
                let options = options.clone();
                controllers::run_all(backend.clone(), informers, options, fence.clone(), stop).boxed()
            }),
            self.keep_endpoints(&itself, term),
            self.task("api-service-availability", term, || {
                let availability = self.availability.clone();
                availability.keep(backend.clone(), itself.clone()).map(Ok).boxed()
            }),
            self.task("leader-leases", term, || {
                if self.scheduler.is_none() {
                    return std::future::pending().boxed();
                }
                let identity = self.identity.clone();
                component_leases::keep(backend.clone(), identity, fence.clone(), term.clone()).map(Ok).boxed()
            }),
            self.task("resource-quota", term, || {
                if chosen.runs("resourcequota-controller") {
                    run_quota_controller(manager.clone(), self.reader.clone(), options.features, self.health.clone())
                        .boxed()
                } else {
                    std::future::pending().boxed()
                }
            }),
            self.task("role-aggregation", term, || {
                if chosen.runs("clusterrole-aggregation-controller") {
                    aggregate_cluster_roles(manager.clone(), self.reader.clone(), self.health.clone()).boxed()
                } else {
                    std::future::pending().boxed()
                }
            }),
        );
        informers.stop();
        tracing::info!("no longer leading: scheduler and controllers have stopped");
    }

    async fn keep_endpoints(&self, client: &Client, term: &CancellationToken) {
        let writes = self.health.check("api-endpoints", bootstrap_objects::FIX);
        let start = || endpoints::keep(client.clone(), self.living.clone(), writes.clone()).boxed();
        self.task("master-endpoints", term, start).await;
        writes.pass();
    }

    /// Waits until the watch caches, from which informers start, hold everything that earlier leaders wrote. The scheduler would otherwise
    /// allocate again the devices and node resources that its predecessor has just allocated.
    async fn catch_up(&self, start: &Check) {
        let began = Instant::now();
        while let Err(status) = self.reader.get_latest("", "namespaces", "", "").await {
            if began.elapsed() > SLOW_START {
                start.fail(format_args!(
                    "this master leads, but its scheduler and controllers have not started: {status}"
                ));
            }
            tokio::time::sleep(CATCH_UP_RETRY).await;
        }
    }

    /// Runs the task that `start` creates under supervision, with a health check called `name`. The task is dropped when this master's term
    /// as leader ends.
    async fn task(
        &self,
        name: &'static str,
        term: &CancellationToken,
        start: impl FnMut() -> BoxFuture<'static, Result<(), Status>>,
    ) {
        let check = self.health.check(name, TASK_FIX);
        let supervised = check.clone().supervise(term.clone(), start);
        term.run_until_cancelled(supervised).await;
        // It is not this master's to run any more.
        check.pass();
    }

    /// Supervises a component that shuts down gracefully when its token is cancelled. Its first run uses the `shared` informers, and each
    /// restart gets new informers. This is because the old run's handlers cannot be removed from the shared informers, which another
    /// component still uses.
    async fn with_informers(
        &self,
        name: &'static str,
        term: &CancellationToken,
        shared: &Informers,
        start: impl Fn(Informers, CancellationToken) -> BoxFuture<'static, ()>,
    ) {
        let check = self.health.check(name, TASK_FIX);
        let mut first = Some(shared.clone());
        let attempt = move || {
            let (informers, own) = match first.take() {
                Some(shared) => (shared, None),
                None => {
                    let own = Informers::new(self.backend.clone());
                    (own.clone(), Some(StopOnDrop(own)))
                }
            };
            let stop = term.child_token();
            let run = start(informers, stop.clone());
            let guards = (stop.drop_guard(), own);
            run.map(move |()| {
                drop(guards);
                Ok::<(), Infallible>(())
            })
        };
        check.clone().supervise(term.clone(), attempt).await;
        check.pass();
    }
}

struct StopOnDrop(Informers);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}
