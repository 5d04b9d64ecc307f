//! What the parts of a self-fencing agent share: the node's last contact with a master, and the pods that it must stop without one. The
//! rules are in the crate `self-fence` (ADR 0165). This module must not depend on how pods are stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Node, Pod};
use self_fence::{READ_MARGIN, is_lost, kill_after, stop_after};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::spec;

/// A pod that `xebec-fence` kills when it is overdue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fenced {
    pub uid: String,
    pub name: String,
    /// The time without a contact after which the pod is overdue.
    pub kill_after: Duration,
}

/// The state of self-fencing in one run of the agent. Clones share it.
#[derive(Clone)]
pub struct SelfFence(watch::Sender<State>);

struct State {
    started: Instant,
    /// The last time at which the masters are known to have seen this node alive.
    contact: Option<Instant>,
    /// The pods that have not stopped, by UID.
    pods: BTreeMap<String, Tracked>,
    /// The number of changes of `pods`.
    revision: u64,
    /// The revision that `xebec-fence` knows.
    delivered: u64,
    /// Whether the Node is known to have no promise, and the agent makes none.
    is_off: bool,
    /// The pods that a former agent's `xebec-fence` has killed, by UID.
    killed: BTreeSet<String>,
}

#[derive(Default)]
struct Tracked {
    fenced: Option<Fenced>,
    /// Whether a volume keeps the pod on this node.
    is_pinned: bool,
    /// Whether the pod has been overdue. It may have been killed and replaced, so no later contact lets it run again.
    has_expired: bool,
    /// The revision at which `fenced` last changed.
    revision: u64,
}

impl Default for SelfFence {
    fn default() -> SelfFence {
        let (started, pods, killed) = (Instant::now(), BTreeMap::new(), BTreeSet::new());
        let state = State { started, contact: None, pods, revision: 0, delivered: 0, is_off: false, killed };
        SelfFence(watch::Sender::new(state))
    }
}

impl SelfFence {
    /// Records that a renewal of the Lease, sent at `sent_at`, has succeeded.
    pub fn renewed(&self, sent_at: Instant) {
        self.0.send_modify(|state| {
            let silence = state.contact.filter(|_| !state.is_off).map(|at| at.elapsed());
            for tracked in state.pods.values_mut() {
                tracked.has_expired |= tracked.fenced.as_ref().is_some_and(|pod| silence >= Some(pod.kill_after));
            }
            state.contact = state.contact.max(Some(sent_at));
        });
    }

    /// Records that a read of the Node, sent at `sent_at`, has succeeded although a renewal was rejected. This is a contact until the Node is
    /// marked unreachable, because no pod is replaced before that.
    pub fn read_node(&self, node: &Node, sent_at: Instant) {
        if let Some(at) = sent_at.checked_sub(READ_MARGIN).filter(|_| !is_lost(node)) {
            self.renewed(at);
        }
    }

    /// Waits for the first contact of this run, and returns the last one.
    pub async fn contact(&self) -> Instant {
        let mut state = self.0.subscribe();
        let contact = state.wait_for(|state| state.contact.is_some()).await.ok().and_then(|state| state.contact);
        contact.expect("the sender lives in `self`")
    }

    /// Says whether the node may have a promise. Without one it stops no pod, and pods need not wait for `xebec-fence`.
    pub fn set_on(&self, is_on: bool) {
        self.0.send_modify(|state| state.is_off = !is_on);
    }

    /// Records that a former agent's `xebec-fence` has killed these pods, so that they end like those that this agent stops.
    pub fn were_killed(&self, uids: Vec<String>) {
        self.0.send_modify(|state| state.killed.extend(uids));
    }

    /// Records the current spec of a pod that has not stopped. Returns whether the pod may act on it, which needs `xebec-fence` to know it.
    pub fn track(&self, pod: &Pod) -> bool {
        let uid = spec::uid(pod);
        let mut is_guarded = false;
        self.0.send_if_modified(|state| {
            let tracked = state.pods.entry(uid.to_owned()).or_default();
            let limit = kill_after(pod).filter(|_| !tracked.is_pinned && !spec::is_static(pod));
            let has_changed = limit != tracked.fenced.as_ref().map(|fenced| fenced.kill_after);
            if has_changed {
                state.revision += 1;
                tracked.revision = state.revision;
                tracked.fenced =
                    limit.map(|kill_after| Fenced { uid: uid.into(), name: spec::format_pod(pod), kill_after });
            }
            is_guarded = state.is_off || limit.is_none() || tracked.revision <= state.delivered;
            has_changed
        });
        is_guarded
    }

    /// Stops fencing a pod, because a volume keeps it on this node.
    pub fn spare(&self, uid: &str) {
        self.0.send_modify(|state| {
            state
                .pods
                .entry(uid.to_owned())
                .and_modify(|tracked| *tracked = Tracked { is_pinned: true, ..Tracked::default() });
            state.revision += 1;
        });
    }

    /// Forgets a pod that has stopped.
    pub fn release(&self, uid: &str) {
        self.0.send_if_modified(|state| {
            let was_tracked = state.pods.remove(uid).is_some();
            state.revision += u64::from(was_tracked);
            was_tracked
        });
    }

    /// Returns how long the pod may run without a further contact, or `None` if it keeps running. Before the first contact this counts from
    /// the agent's start; the former agent's `xebec-fence` has the true deadline.
    pub fn time_left(&self, pod: &Pod) -> Option<Duration> {
        let state = self.0.borrow();
        let tracked = state.pods.get(spec::uid(pod))?;
        if tracked.has_expired || state.killed.contains(spec::uid(pod)) {
            return Some(Duration::ZERO);
        }
        tracked.fenced.as_ref().filter(|_| !state.is_off)?;
        Some(stop_after(pod)?.saturating_sub(state.contact.unwrap_or(state.started).elapsed()))
    }

    /// Returns the current revision and its pods, unless that is the revision `known`.
    pub fn pods_since(&self, known: Option<u64>) -> Option<(u64, Vec<Fenced>)> {
        let state = self.0.borrow();
        let pods = || state.pods.values().filter_map(|tracked| tracked.fenced.clone()).collect();
        (known != Some(state.revision)).then(|| (state.revision, pods()))
    }

    /// Records that `xebec-fence` guards the pods of `revision`, and resolves once there is a newer one.
    pub fn delivered(&self, revision: u64) -> impl Future<Output = ()> + use<> {
        self.0.send_if_modified(|state| std::mem::replace(&mut state.delivered, revision) != revision);
        let mut state = self.0.subscribe();
        async move { drop(state.wait_for(|state| state.revision != revision).await) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(uid: &str, seconds: Option<i64>) -> Pod {
        let spec = json!({"containers": [], "tolerations": [{"operator": "Exists", "tolerationSeconds": seconds}]});
        serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).expect("a pod")
    }

    fn ago(seconds: u64) -> Instant {
        Instant::now().checked_sub(Duration::from_secs(seconds)).expect("the machine has run for longer")
    }

    /// Rounds up to ten seconds, since counting goes on while the test runs.
    fn left(fence: &SelfFence, pod: &Pod) -> Option<u64> {
        fence.track(pod);
        fence.time_left(pod).map(|left| left.as_secs().div_ceil(10) * 10)
    }

    #[test]
    fn only_a_replaceable_pod_of_a_node_that_may_have_promised_is_stopped() {
        let (fence, usual) = (SelfFence::default(), pod("a", Some(300)));
        fence.renewed(ago(100));
        assert_eq!(left(&fence, &usual), Some(200));
        assert_eq!(left(&fence, &pod("b", Some(0))), Some(0));
        assert_eq!(left(&fence, &pod("c", None)), None);
        let from_file = json!({"metadata": {"uid": "d", "annotations": {"kubernetes.io/config.source": "file"}}});
        assert_eq!(left(&fence, &serde_json::from_value(from_file).expect("a pod")), None);
        fence.set_on(false);
        assert_eq!(left(&fence, &usual), None);
        fence.set_on(true);
        fence.spare("a");
        assert_eq!(left(&fence, &usual), None);
        fence.release("b");
        assert_eq!(fence.pods_since(None).map(|(_, pods)| pods), Some(Vec::new()));
    }

    #[test]
    fn pod_that_has_been_overdue_stops_even_after_a_new_contact() {
        let (fence, overdue, patient) = (SelfFence::default(), pod("a", Some(0)), pod("b", Some(300)));
        fence.renewed(ago(100));
        assert_eq!([&overdue, &patient].map(|pod| left(&fence, pod)), [Some(0), Some(200)]);
        fence.renewed(Instant::now());
        assert_eq!([&overdue, &patient].map(|pod| left(&fence, pod)), [Some(0), Some(300)]);
    }

    #[test]
    fn read_of_the_node_is_a_contact_only_until_the_node_is_marked_unreachable() {
        let check = |node: Value, expected| {
            let fence = SelfFence::default();
            fence.renewed(ago(40));
            fence.read_node(&serde_json::from_value(node).expect("a node"), Instant::now());
            assert_eq!(left(&fence, &pod("a", Some(0))), Some(expected));
        };
        let ready = |status| json!({"conditions": [{"type": "Ready", "status": status}]});
        check(json!({"metadata": {}, "status": ready("True")}), 20);
        check(json!({"metadata": {}, "status": ready("Unknown")}), 0);
        let taints = json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}]);
        check(json!({"metadata": {}, "spec": {"taints": taints}}), 0);
    }

    #[test]
    fn pod_acts_on_its_spec_only_once_its_limit_is_delivered() {
        let fence = SelfFence::default();
        let deliver = || drop(fence.delivered(fence.pods_since(None).expect("pods").0));
        assert!(fence.track(&pod("daemon", None)));
        assert!(!fence.track(&pod("a", Some(300))));
        deliver();
        assert!(fence.track(&pod("a", Some(300))));
        assert!(!fence.track(&pod("a", Some(60))));
        fence.set_on(false);
        assert!(fence.track(&pod("a", Some(60))));
    }
}
