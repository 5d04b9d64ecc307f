//! Reconciles the cgroup tree: CPU weights follow the pods' requests, and limits that were changed externally are restored.
//!
//! Upstream: `pkg/kubelet/cm/node_container_manager_linux.go`, which sets the limits once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use node_core::config::AgentConfig;
use node_core::events::Recorder;
use node_core::requirements::pod_resources;
use node_core::spec;
use node_core::tasks::Tasks;
use node_runtime::cri::Cri;

use super::limit::Limit;
use super::{Cgroup, CgroupError, Cgroups, Driver};
use crate::allocation::Allocations;

/// How often the cgroup limits are read from the kernel. They must be polled, because the kernel does not report changes to them.
const PERIOD: Duration = Duration::from_secs(30);
/// The delay before the CPU weights of the cgroups are updated after a change of pods, so that pods which start together cause only one
/// update.
const SETTLE: Duration = Duration::from_millis(200);
const FIX: &str = "check that /sys/fs/cgroup is writable, and with the systemd driver that `systemctl status` responds";

/// The parts of the agent that the enforcement of cgroup limits depends on.
pub struct Dependencies {
    pub config: Arc<AgentConfig>,
    pub cri: Cri,
    pub recorder: Recorder,
    pub allocations: Arc<Allocations>,
    pub cgroups: Cgroups,
}

/// What to do if `kubepods` already has a memory or process limit that is lower than the one that the agent would set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lower {
    /// Raises the existing limit of the `kubepods` cgroup to the one that the agent would set. This is done at the agent's start, when a
    /// lower limit is left over from an earlier configuration.
    Raise,
    /// Keep the memory or process limit of the `kubepods` cgroup if it is lower than the one that the agent would set. This applies once
    /// the agent is running. A lower limit was then set by an operator or by another node on the same machine, and it protects the machine
    /// at least as well.
    Keep,
}

/// Keeps the cgroups' weights and limits as they should be. Never returns.
pub async fn run(deps: Arc<Dependencies>, tasks: Tasks) {
    let (cgroups, allocations) = (&deps.cgroups, &deps.allocations);
    let check = deps.config.health.check("cgroups", FIX);
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut was_postponed = false;
    let mut orphans = BTreeSet::new();
    loop {
        let is_due = tokio::select! {
            _ = ticks.tick() => true,
            () = cgroups.requests_changed.notified() => false,
        };
        tokio::time::sleep(SETTLE).await;
        let burstable = allocations.burstable_cpu_millis();
        let of_all = cgroups.restore_shared(burstable, Lower::Keep).await;
        if !is_due {
            continue;
        }
        let known = allocations.pods();
        let known: BTreeSet<&str> = known.iter().map(|pod| spec::uid(pod)).collect();
        let is_known = |uid: &str| known.contains(uid);
        orphans = cgroups.remove_orphans(is_known, &orphans).await;
        let of_pods = cgroups.restore_pods(|| allocations.pods()).await;
        let is_postponed = matches!(of_all, Err(CgroupError::InUse { .. }));
        match of_all {
            // The node works as it did before the limit, so this fails no check and stops no upgrade.
            Err(error @ CgroupError::InUse { .. }) => {
                if !was_postponed {
                    tracing::warn!(%error, "the memory limit of all pods is postponed");
                }
                let message = format!("Failed to update Node Allocatable Limits: {error}");
                let (node, reason) = (&deps.config.node_name, "FailedNodeAllocatableEnforcement");
                deps.recorder.node(node, true, reason, message);
                check.record(&of_pods);
            }
            of_all => check.record(&of_all.and(of_pods)),
        }
        was_postponed = is_postponed;
        if cgroups.follows_runtime
            && let Ok(Some(driver)) = Driver::reported(&deps.cri).await
            && driver != cgroups.driver
        {
            tracing::warn!(?driver, "restarting the node agent: the runtime's cgroup driver has changed");
            tasks.end(Ok(())).await;
        }
    }
}

impl Cgroups {
    /// Resets the limits of the `kubepods` cgroup and of the QoS classes' cgroups to the values that the agent has computed. `lower` says
    /// whether a memory or process limit that is already lower is kept.
    pub(super) async fn restore_shared(&self, burstable_cpu_millis: i64, lower: Lower) -> Result<(), CgroupError> {
        let _writing = self.writing.lock().await;
        let mut outcome = Ok(());
        for (cgroup, mut limits) in self.settings.shared_limits(burstable_cpu_millis) {
            let path = cgroup.path(self.driver);
            let is_lower = |limit: &Limit| match (*limit, self.tree.read(&path, *limit)) {
                (Limit::Memory(own) | Limit::Pids(own), Some(found)) => own.is_none_or(|own| found < own),
                _ => false,
            };
            limits.retain(|limit| lower == Lower::Raise || !is_lower(limit));
            outcome = outcome.and(self.restore(&cgroup, self.driver, limits).await);
        }
        outcome
    }

    /// Resets the limits of each pod's cgroup to those that the pod should have. `pods` returns the pods, and is called while the lock for
    /// cgroup writes is held, so that no concurrent pod resize is undone.
    pub(super) async fn restore_pods(&self, pods: impl FnOnce() -> Vec<Arc<Pod>>) -> Result<(), CgroupError> {
        let _writing = self.writing.lock().await;
        for pod in pods() {
            let cgroup = Cgroup::of(&pod);
            let driver = self.driver_of(&cgroup);
            if !self.tree.exists(&cgroup.path(driver)) {
                continue;
            }
            let limits = self.pod_limits(&pod, pod_resources(&pod));
            match self.restore(&cgroup, driver, limits).await {
                // Each further pod would wait for it as long.
                Err(error @ CgroupError::Systemd { .. }) => return Err(error),
                // A resize that is under way or stuck says so in the pod's status.
                Err(error) => tracing::debug!(%error, "failed to restore a pod's limits"),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Sets each limit of a cgroup that differs from its value in `limits`. A memory limit is not lowered if the cgroup uses so much memory
    /// that the kernel would kill a process at once, and an error is returned for it.
    async fn restore(&self, cgroup: &Cgroup, driver: Driver, limits: Vec<Limit>) -> Result<(), CgroupError> {
        let (tree, path) = (&self.tree, cgroup.path(driver));
        let mut outcome = Ok(());
        let mut limits = self.expressible(driver, limits);
        limits.retain(|limit| {
            let found = tree.read(&path, *limit);
            if limit.holds(tree.unified, found) {
                return false;
            }
            if let Limit::Memory(Some(limit)) = *limit
                && found.is_none_or(|found| found > limit)
            {
                let used = tree.unreclaimable_memory(&path);
                // Programs also need some page cache.
                if used.saturating_add(used / 10) > limit {
                    let path = path.clone();
                    outcome = Err(CgroupError::InUse { path, used, limit });
                    return false;
                }
            }
            true
        });
        if !limits.is_empty() {
            tracing::debug!(path, ?limits, "setting cgroup limits");
            self.apply(cgroup, driver, &limits).await?;
        }
        outcome
    }
}
