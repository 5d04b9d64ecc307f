//! Lets the agent register its pods with the NetworkPolicy enforcer, and wait until their policy rules are in the kernel. It also reads the
//! counters of denied packets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1 as core;
use network_policy::{Direction, Key, Pod};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::FILTER_TABLE;
use super::rules::Counters;
use crate::kernel::nft;

/// How long a container's start waits for its pod's NetworkPolicy rules before the container's status reports why it is waiting.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);

/// The error for a pod whose NetworkPolicy rules were not installed in the kernel in time.
#[derive(Debug, thiserror::Error)]
#[error("NetworkPolicies are not enforced for this pod yet; the agent's health check network-policy says why")]
pub struct NotEnforced;

/// The number of packets that were dropped in one direction for the pods that one NetworkPolicy isolates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denied {
    /// The namespace and name of the NetworkPolicy whose dropped packets are counted.
    pub policy: Key,
    /// Whether the packets were going into or out of the policy's pods.
    pub direction: Direction,
    /// The number of packets that NetworkPolicy rules have dropped since the agent last replaced its whole nftables table.
    pub packets: u64,
}

/// The pods that the agent runs, by uid.
#[derive(Debug, Default)]
pub(super) struct OwnPods {
    pub(super) generation: u64,
    pods: BTreeMap<String, OwnPod>,
}

#[derive(Debug)]
struct OwnPod {
    /// The value that the change counter `OwnPods::generation` had when this pod last changed.
    generation: u64,
    sandbox: String,
    pod: Arc<Pod>,
}

impl OwnPods {
    pub(super) fn newest_last(&self) -> Vec<Arc<Pod>> {
        let mut all: Vec<_> = self.pods.values().collect();
        all.sort_by_key(|own| own.generation);
        all.into_iter().map(|own| own.pod.clone()).collect()
    }
}

/// The point at which the agent's pod workers register their pods and wait until the NetworkPolicy rules for those pods are in the kernel.
#[derive(Debug, Default)]
pub struct PolicyGate {
    pub(super) own: watch::Sender<OwnPods>,
    /// Publishes the latest generation of the agent's set of pods (the field `own`) for which the kernel has the NetworkPolicy rules. A
    /// generation identifies one version of that set.
    pub(super) enforced: watch::Sender<u64>,
    /// Publishes the latest generation of the agent's set of pods (the field `own`) for which the kernel enforces the last known
    /// NetworkPolicies. A generation identifies one version of that set. Unlike `enforced`, this value also advances while no master has
    /// responded.
    pub(super) enforced_as_known: watch::Sender<u64>,
    is_offline: watch::Sender<bool>,
    /// Notified when a container has to start while the node is offline. The NetworkPolicy enforcer then loads the policies from its
    /// checkpoint on disk.
    pub(super) checkpoint_needed: Notify,
    pub(super) counters: Mutex<Counters>,
}

impl PolicyGate {
    /// Registers a pod with the id and the addresses of its sandbox.
    pub fn set(&self, pod: &core::Pod, sandbox: &str, ips: &[String]) {
        let ips = ips.iter().filter_map(|ip| ip.parse().ok()).collect();
        let pod = Pod { ips, ..pod.into() };
        self.own.send_if_modified(|own| {
            let old = own.pods.get(&pod.uid);
            let changes = old.is_none_or(|old| *old.pod != pod || old.sandbox != sandbox);
            if changes {
                own.generation += 1;
                let new = OwnPod { generation: own.generation, sandbox: sandbox.to_owned(), pod: Arc::new(pod) };
                own.pods.insert(new.pod.uid.clone(), new);
            }
            changes
        });
    }

    /// Unregisters a pod whose sandbox is gone.
    pub fn remove(&self, uid: &str) {
        self.own.send_if_modified(|own| {
            let changes = own.pods.remove(uid).is_some();
            own.generation += u64::from(changes);
            changes
        });
    }

    /// Returns the addresses of the sandboxes on the bridge whose pods are not registered.
    pub(crate) fn unregistered_addresses(&self, cni_results: &Path) -> BTreeSet<IpAddr> {
        let mut sandboxes = super::sandboxes::read(cni_results);
        sandboxes.retain(|sandbox| !self.own.borrow().pods.contains_key(&sandbox.uid));
        sandboxes.into_iter().flat_map(|sandbox| sandbox.ips).collect()
    }

    /// Calls `visit` with the registered pods, at once and after each change. Never returns.
    pub(crate) async fn follow_pods(&self, visit: impl Fn(&[Arc<Pod>])) {
        let mut own = self.own.subscribe();
        own.mark_changed();
        while own.changed().await.is_ok() {
            let pods = own.borrow_and_update().newest_last();
            visit(&pods);
        }
    }

    /// Waits until the kernel has the NetworkPolicy rules for the pod `uid`, with the labels and addresses that were last registered for
    /// it. Returns at once for a pod that was never registered.
    pub async fn wait(&self, uid: &str) -> Result<(), NotEnforced> {
        if *self.is_offline.borrow() {
            self.checkpoint_needed.notify_one();
        }
        self.wait_for(uid, &self.enforced).await
    }

    /// Records whether the node is offline. While it is, pods start under the NetworkPolicies from the node's checkpoint. If there is no
    /// checkpoint, pods still wait for the policies.
    pub fn set_offline(&self, is_offline: bool) {
        self.is_offline.send_replace(is_offline);
    }

    /// Waits like [`Self::wait`], but also returns once the last known policies are enforced. It is for a pod that must start even if no
    /// master is reachable.
    pub async fn wait_for_last_known(&self, uid: &str) -> Result<(), NotEnforced> {
        tokio::select! {
            enforced = self.wait(uid) => enforced,
            enforced = self.wait_for(uid, &self.enforced_as_known) => enforced,
        }
    }

    async fn wait_for(&self, uid: &str, enforced: &watch::Sender<u64>) -> Result<(), NotEnforced> {
        let needed = self.own.borrow().pods.get(uid).map_or(0, |pod| pod.generation);
        let mut enforced = enforced.subscribe();
        let reached = enforced.wait_for(|generation| *generation >= needed);
        match tokio::time::timeout(WAIT_TIMEOUT, reached).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(NotEnforced),
        }
    }

    /// Opens the gate, so that every pod may start without waiting for NetworkPolicy rules.
    pub(crate) fn open(&self) {
        self.enforced.send_replace(u64::MAX);
    }

    /// Returns the counts of denied packets for each policy that selects a pod of this node.
    pub async fn denied(&self) -> Vec<Denied> {
        if self.counters.lock().is_empty() {
            return Vec::new();
        }
        let (listed, counters) = (nft::counters(FILTER_TABLE).await, self.counters.lock());
        let known = listed.into_iter().filter_map(|(name, packets)| {
            let (policy, direction) = counters.get(&name)?.clone();
            Some(Denied { policy, direction, packets })
        });
        known.collect()
    }
}
