//! Asks the crate's decision functions about the model's pod and Node, and remembers their answers.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::Timestamp;
use self_fence::ANNOTATION;
use serde_json::json;

pub const GRACE_PERIOD: u8 = 1;
/// The pod's toleration before and after an edit.
const TOLERATIONS: [u8; 2] = [65, 0];
const NOW: i64 = 1_000_000;

/// What the masters know. Times are ages in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cluster {
    pub has_promise: bool,
    pub taint: Option<u8>,
    pub renewal: Option<u8>,
    pub is_edited: bool,
    pub edit_is_observed: bool,
}

pub struct Decisions {
    /// The limits of the pod before and after an edit, in seconds.
    pub stop_after: [u8; 2],
    pub kill_after: [u8; 2],
    answers: RefCell<HashMap<Cluster, Answers>>,
}

#[derive(Clone, Copy)]
pub struct Answers {
    pub is_lost: bool,
    pub may_promise: bool,
    pub may_replace: bool,
}

pub fn seconds(duration: Duration) -> u8 {
    duration.as_secs().try_into().expect("it is short")
}

fn ago(age: u8) -> Timestamp {
    Timestamp::from_second(NOW - i64::from(age)).expect("a time")
}

/// Returns the pod after its eviction, which has added one to its generation.
fn pod(is_edited: bool, edit_is_observed: bool) -> Pod {
    let toleration = json!({"operator": "Exists", "tolerationSeconds": TOLERATIONS[usize::from(is_edited)]});
    let pod = json!({
        "metadata": {"creationTimestamp": Timestamp::UNIX_EPOCH.to_string(), "generation": 2 + u8::from(is_edited)},
        "spec": {"containers": [], "terminationGracePeriodSeconds": GRACE_PERIOD, "tolerations": [toleration]},
        "status": {"observedGeneration": 1 + u8::from(edit_is_observed)},
    });
    serde_json::from_value(pod).expect("a pod")
}

fn node(cluster: Cluster) -> Node {
    let taint = |age| json!({"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "timeAdded": ago(age).to_string()});
    let node = json!({
        "metadata": {"annotations": {ANNOTATION: cluster.has_promise.to_string()}},
        "spec": {"taints": Vec::from_iter(cluster.taint.map(taint))},
    });
    serde_json::from_value(node).expect("a node")
}

impl Default for Decisions {
    fn default() -> Decisions {
        let of_both = |limit: fn(&Pod) -> Option<Duration>| {
            [false, true].map(|is_edited| seconds(limit(&pod(is_edited, false)).expect("a limit")))
        };
        let (stop_after, kill_after) = (of_both(self_fence::stop_after), of_both(self_fence::kill_after));
        Decisions { stop_after, kill_after, answers: RefCell::default() }
    }
}

impl Decisions {
    pub fn about(&self, cluster: Cluster) -> Answers {
        *self.answers.borrow_mut().entry(cluster).or_insert_with(|| {
            let (pod, node) = (pod(cluster.is_edited, cluster.edit_is_observed), node(cluster));
            let at = self_fence::replace_at(&pod, &node, cluster.renewal.map(ago));
            Answers {
                is_lost: self_fence::is_lost(&node),
                may_promise: self_fence::may_promise(&node),
                may_replace: at.is_some_and(|at| at <= ago(0)),
            }
        })
    }
}
