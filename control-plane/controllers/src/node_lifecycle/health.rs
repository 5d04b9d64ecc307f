//! Tracks the last heartbeat of each node, and builds the status of a node that has been silent for too long.
//!
//! A Lease renewal is timed from the moment at which this controller sees it, by a [`RunningClock`], regardless of the node's clock. A new
//! leader treats all existing Leases as just renewed, because no node could renew its Lease while the API was unavailable.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;

use api_client::{Change, Kind};

use super::running_clock::RunningClock;
use crate::context::until;
use crate::support::Meta;

/// The node conditions that only the node itself can report.
const REPORTED: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// The last heartbeat of every node.
pub(super) struct Heartbeats {
    pub(super) clock: RunningClock,
    /// The time of each node's last heartbeat on `clock`.
    last: Mutex<HashMap<String, Duration>>,
    /// The `renewTime` of each node's Lease when the Lease was last seen, by node name.
    leases: Mutex<HashMap<String, Timestamp>>,
}

impl Heartbeats {
    pub(super) fn new(clock: RunningClock) -> Self {
        Self { clock, last: Mutex::default(), leases: Mutex::default() }
    }

    /// Records a heartbeat of `node` if `change` has updated the node's heartbeat timestamp. `beat` extracts that timestamp from
    /// the changed object.
    pub(super) fn hear<K: Kind>(&self, node: &str, change: &Change<K>, beat: fn(&K) -> Option<Timestamp>) {
        let Change::Applied { old, new } = change else {
            return;
        };
        if beat(new).is_some() && beat(new) != old.as_deref().and_then(beat) {
            self.last.lock().insert(node.to_owned(), self.clock.now());
        }
    }

    pub(super) fn hear_lease(&self, change: &Change<Lease>) {
        if let Change::Applied { new, .. } = change
            && self.is_news(new)
        {
            self.hear(new.name(), change, lease_beat);
        }
    }

    /// Records a node's Lease that was just read from the API. Returns whether the Lease has been renewed since this controller last saw
    /// it, in which case that counts as a heartbeat.
    pub(super) fn confirm(&self, lease: &Lease) -> bool {
        let is_news = self.is_news(lease);
        if is_news {
            self.last.lock().insert(lease.name().to_owned(), self.clock.now());
        }
        is_news
    }

    fn is_news(&self, lease: &Lease) -> bool {
        let mut leases = self.leases.lock();
        lease_beat(lease).is_some_and(|said| leases.insert(lease.name().to_owned(), said) != Some(said))
    }

    /// Returns the sorted names of the nodes whose last heartbeat is older than `limit`, each with that heartbeat's age.
    pub(super) fn silent_for(&self, limit: Duration) -> Vec<(String, Duration)> {
        let last = self.last.lock();
        let now = self.clock.now();
        let silent = last.iter().filter(|(_, at)| now - **at > limit);
        let mut silent: Vec<_> = silent.map(|(name, at)| (name.clone(), now - *at)).collect();
        silent.sort();
        silent
    }

    pub(super) fn forget(&self, node: &str) {
        self.last.lock().remove(node);
        self.leases.lock().remove(node);
    }

    /// Returns the time that is left for the node's next heartbeat. `first_seen` is when this controller learned of the node. Only for a
    /// node that never reported, the time counts from its creation, which `now` is compared with.
    pub(super) fn time_left(&self, node: &Node, first_seen: Duration, grace: Duration, now: Timestamp) -> Duration {
        let since_heartbeat = self.last.lock().get(node.name()).map(|at| self.clock.now() - *at);
        let since_start = match ready_status(node) {
            Some(_) => self.clock.now() - first_seen,
            None => until(node.created(), now),
        };
        grace.saturating_sub(since_heartbeat.map_or(since_start, |since| since.min(since_start)))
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
    /// When the controller learned of the node, on the clock of [`Heartbeats`].
    pub(super) first_seen: Duration,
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

    const GRACE: Duration = Duration::from_secs(50);

    async fn run_for(heartbeats: &Heartbeats, seconds: u64) {
        let _ = tokio::time::timeout(Duration::from_secs(seconds), heartbeats.clock.keep_ticking()).await;
    }

    #[tokio::test(start_paused = true)]
    async fn node_monitor_grace_period_counts_from_the_time_when_the_last_heartbeat_was_observed() {
        let heartbeats = Heartbeats::new(RunningClock::new(|| true));
        let first_seen = heartbeats.clock.now();
        let left = || heartbeats.time_left(&node(0), first_seen, GRACE, at(0)).as_secs();
        let pass = |seconds| run_for(&heartbeats, seconds);
        pass(20).await;
        assert_eq!(left(), 30, "a new leader grants the whole period");
        for (said, clock) in [(110, "right"), (900, "ahead"), (101, "behind")] {
            heartbeats.hear("", &change(Some(&lease(100)), &lease(said)), lease_beat);
            pass(10).await;
            // Another writer's change is no heartbeat.
            heartbeats.hear("", &change(Some(&lease(said)), &lease(said)), lease_beat);
            assert_eq!(left(), 40, "the node's clock is {clock}");
        }
        heartbeats.hear("", &change(Some(&node(100)), &node(110)), status_beat);
        assert_eq!(left(), 50, "without a Lease");
        pass(60).await;
        assert_eq!(left(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn leaders_clock_matters_only_for_a_node_that_never_reported() {
        let heartbeats = Heartbeats::new(RunningClock::new(|| true));
        let first_seen = heartbeats.clock.now();
        run_for(&heartbeats, 20).await;
        let left = |node: &Node, now| heartbeats.time_left(node, first_seen, GRACE, at(now)).as_secs();
        for now in [-7200, 20, 7200] {
            assert_eq!(left(&node(0), now), 30, "at {now}");
        }
        let mute = Node { status: None, ..node(0) };
        assert_eq!([left(&mute, 10), left(&mute, 7200)], [40, 0]);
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
