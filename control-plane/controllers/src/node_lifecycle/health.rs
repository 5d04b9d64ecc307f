//! Tracks the last heartbeat of each node, and builds the status of a node that has been silent for too long.
//!
//! A Lease renewal is timed from the moment at which this controller sees it, regardless of the node's clock. A new leader treats all
//! existing Leases as just renewed, because no node could renew its Lease while the API was unavailable.

use std::collections::HashMap;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use api_client::{Change, Kind};

use crate::context::after;
use crate::support::Meta;

/// The node conditions that only the node itself can report.
const REPORTED: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// The last heartbeat of every node.
pub(super) struct Heartbeats {
    started: Timestamp,
    last: Mutex<HashMap<String, Timestamp>>,
    /// The `renewTime` of each node's Lease when the Lease was last seen, by node name.
    leases: Mutex<HashMap<String, Timestamp>>,
}

impl Heartbeats {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { started: now, last: Mutex::default(), leases: Mutex::default() }
    }

    /// Records a heartbeat of `node` at `now` if `change` has updated the node's heartbeat timestamp. `beat` extracts that timestamp from
    /// the changed object.
    pub(super) fn hear<K: Kind>(
        &self,
        node: &str,
        change: &Change<K>,
        beat: fn(&K) -> Option<Timestamp>,
        now: Timestamp,
    ) {
        let Change::Applied { old, new } = change else {
            return;
        };
        if beat(new).is_some() && beat(new) != old.as_deref().and_then(beat) {
            self.last.lock().insert(node.to_owned(), now);
        }
    }

    pub(super) fn hear_lease(&self, change: &Change<Lease>, now: Timestamp) {
        if let Change::Applied { new, .. } = change
            && self.is_news(new)
        {
            self.hear(new.name(), change, lease_beat, now);
        }
    }

    /// Records a node's Lease that was just read from the API. Returns whether the Lease has been renewed since this controller last saw
    /// it, in which case `now` becomes the time of the node's last heartbeat.
    pub(super) fn confirm(&self, lease: &Lease, now: Timestamp) -> bool {
        let is_news = self.is_news(lease);
        if is_news {
            self.last.lock().insert(lease.name().to_owned(), now);
        }
        is_news
    }

    fn is_news(&self, lease: &Lease) -> bool {
        let mut leases = self.leases.lock();
        lease_beat(lease).is_some_and(|said| leases.insert(lease.name().to_owned(), said) != Some(said))
    }

    pub(super) fn forget(&self, node: &str) {
        self.last.lock().remove(node);
        self.leases.lock().remove(node);
    }

    /// Returns the deadline for the node's next heartbeat. For a node that never reported, it counts from the node's creation.
    pub(super) fn deadline(&self, node: &Node, grace: SignedDuration) -> Timestamp {
        let heard = self.last.lock().get(node.name()).copied();
        let last = heard.map_or(node.created(), |heard| heard.max(node.created()));
        match ready_status(node) {
            Some(_) => after(last.max(self.started), grace),
            None => after(last, grace),
        }
    }
}

/// Returns the heartbeat time in the node's Ready condition. Returns `None` if that time equals the node's creation time, which marks a
/// condition that a controller wrote on the node's behalf.
pub(super) fn status_beat(node: &Node) -> Option<Timestamp> {
    let beat = condition(node, "Ready")?.last_heartbeat_time.as_ref()?.0;
    Some(beat).filter(|beat| *beat != node.created())
}

fn lease_beat(lease: &Lease) -> Option<Timestamp> {
    Some(lease.spec.as_ref()?.renew_time.as_ref()?.0)
}

/// The health state that the controller keeps for a node.
#[derive(Clone, Debug)]
pub(super) struct NodeHealth {
    pub(super) uid: String,
    /// Whether the node was ready at the last check, or `None` before the first.
    pub(super) was_ready: Option<bool>,
    /// Whether the node's pods were marked as not ready since its heartbeats stopped.
    pub(super) are_pods_marked: bool,
}

pub(super) fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|c| c.type_ == kind)
}

/// Returns the status of the node's Ready condition (`True`, `False` or `Unknown`), or `None` if the node never reported.
pub(super) fn ready_status(node: &Node) -> Option<&str> {
    condition(node, "Ready").map(|c| c.status.as_str())
}

/// Returns the `Unknown` status for a node that has been silent for too long, or `None` if it already has that status.
pub(super) fn silence(node: &Node, now: Timestamp) -> Option<NodeStatus> {
    let mut status = node.status.clone().unwrap_or_default();
    let conditions = status.conditions.get_or_insert_default();
    for kind in REPORTED {
        match conditions.iter_mut().find(|c| c.type_ == kind) {
            Some(condition) if condition.status == "Unknown" => {}
            Some(condition) => {
                condition.status = "Unknown".into();
                condition.reason = Some("NodeStatusUnknown".into());
                condition.message = Some("Kubelet stopped posting node status.".into());
                condition.last_transition_time = Some(Time(now));
            }
            None => conditions.push(NodeCondition {
                type_: kind.into(),
                status: "Unknown".into(),
                reason: Some("NodeStatusNeverUpdated".into()),
                message: Some("Kubelet never posted node status.".into()),
                last_heartbeat_time: node.metadata.creation_timestamp.clone(),
                last_transition_time: Some(Time(now)),
            }),
        }
    }
    (node.status.as_ref() != Some(&status)).then_some(status)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use serde_json::json;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    fn node(beat: i64) -> Node {
        serde_json::from_value(json!({"metadata": {"uid": "n", "creationTimestamp": at(0).to_string()}, "status": {
            "conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": at(beat).to_string()}]}}))
        .expect("a node")
    }

    fn lease(renewed: i64) -> Lease {
        serde_json::from_value(json!({"metadata": {"creationTimestamp": at(0).to_string()},
            "spec": {"renewTime": format!("1970-01-01T00:{:02}:{:02}.000000Z", renewed / 60, renewed % 60)}}))
        .expect("a lease")
    }

    fn change<K: Clone>(old: Option<&K>, new: &K) -> Change<K> {
        Change::Applied { old: old.cloned().map(Arc::new), new: Arc::new(new.clone()) }
    }

    /// Runs `hear` to record a test node's heartbeats, and returns the time, in seconds on the test clock, at which the node then counts as
    /// unresponsive. The grace period is 50 s.
    fn noticed(hear: impl Fn(&Heartbeats)) -> i64 {
        let heartbeats = Heartbeats::new(at(0));
        hear(&heartbeats);
        let mut node = node(0);
        node.metadata.name = Some("n".into());
        let grace = SignedDuration::from_secs(50);
        heartbeats.deadline(&node, grace).as_second()
    }

    #[test]
    fn node_monitor_grace_period_counts_from_the_time_when_the_last_heartbeat_was_observed() {
        let renewed = |said: i64, seen: i64| {
            move |heartbeats: &Heartbeats| {
                heartbeats.hear("n", &change(None, &lease(100)), lease_beat, at(seen));
                let renewal = change(Some(&lease(100)), &lease(said));
                heartbeats.hear("n", &renewal, lease_beat, at(seen));
                // Another writer's change is no heartbeat.
                let other = change(Some(&lease(said)), &lease(said));
                heartbeats.hear("n", &other, lease_beat, at(seen + 30));
            }
        };
        assert_eq!(noticed(renewed(110, 110)), 160, "with a Lease");
        assert_eq!(noticed(renewed(900, 110)), 160, "by a clock that is ahead");
        assert_eq!(noticed(renewed(101, 110)), 160, "by a clock that is behind");
        let reported = |heartbeats: &Heartbeats| {
            let report = change(Some(&node(100)), &node(110));
            heartbeats.hear("n", &report, status_beat, at(110));
        };
        assert_eq!(noticed(reported), 160, "without a Lease");
        assert_eq!(noticed(|_| {}), 50, "never heard of: from its creation");
        let found = |heartbeats: &Heartbeats| heartbeats.hear("n", &change(None, &lease(110)), lease_beat, at(500));
        assert_eq!(noticed(found), 550, "a new leader grants the whole period");
    }

    #[test]
    fn conditions_become_unknown_when_a_node_stops_sending_heartbeats() {
        let mut node = node(1);
        let status = silence(&node, at(200)).expect("a change");
        let text: Vec<_> = status.conditions.iter().flatten().map(|c| format!("{} {}", c.type_, c.status)).collect();
        assert_eq!(text, ["Ready Unknown", "MemoryPressure Unknown", "DiskPressure Unknown", "PIDPressure Unknown"]);
        let reason = &status.conditions.as_ref().expect("conditions")[0].reason;
        assert_eq!(reason.as_deref(), Some("NodeStatusUnknown"));
        node.status = Some(status);
        assert_eq!(silence(&node, at(300)), None);
    }
}
