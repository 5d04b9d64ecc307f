//! Exposes the health of the cluster's members, both through the store's public API and as metrics.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::{Health, MemberHealth, Store, limits};

impl Store {
    /// Returns the health of all members as this member sees it. It contacts no other member, and works without a leader.
    pub fn health(&self) -> Health {
        self.inner.node.prober.health()
    }

    /// Returns whether the store would commit a write that may use its [reserve](Self::with_reserve): it has a quorum and no alarm, and its
    /// log makes progress or is idle. This writes nothing, and notices a change within a few seconds.
    pub fn commits(&self) -> bool {
        self.leader().leader.is_some()
            && self.inner.view.load().alarms.list().is_empty()
            && !self.inner.disk.is_stuck()
            && !self.inner.node.prober.is_stuck()
    }

    /// Waits until this member's state hash has been compared with those of the other members for the first time (see [`crate::Options`]),
    /// but no longer than [`limits::HASH_CHECK_AT_START`]. If the member must stop, this never returns and [`Store::ended`] returns
    /// instead.
    pub async fn verified(&self) {
        let integrity = &self.inner.node.prober.integrity;
        let mut verified = integrity.verified.subscribe();
        let _ = tokio::time::timeout(limits::HASH_CHECK_AT_START, verified.wait_for(|verified| *verified)).await;
        if integrity.is_ending() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns whether this member's address has changed and a majority of the voters has not yet registered the new address. Until they
    /// have, this member cannot vote.
    pub fn awaits_move(&self) -> bool {
        crate::raft::awaits_move(&self.inner.node.prober)
    }

    /// Returns a description of the damage in this member's state for as long as it cannot be repaired, and `None` otherwise. Reads of the
    /// damaged part fail.
    pub fn damage(&self) -> Option<String> {
        let damage = self.inner.node.prober.integrity.damage.lock();
        damage.as_ref().map(ToString::to_string)
    }

    /// Returns whether damage keeps this member from applying its log, so that its state is outdated until it is repaired.
    pub fn is_stalled(&self) -> bool {
        self.inner.node.prober.integrity.is_stalled()
    }

    /// Returns whether a read or a write of the log or the state has encountered damage, even if the member has not acted on it yet.
    pub fn has_met_damage(&self) -> bool {
        let integrity = &self.inner.node.prober.integrity;
        integrity.damage_met(&self.inner.view).is_some()
    }

    /// Returns whether the member has stopped because it is excluded from the cluster: either it was removed, or its data was lost and
    /// recreated under its old member id.
    pub fn is_excluded(&self) -> bool {
        self.inner.node.peers.excluded().borrow().is_some()
    }

    /// Returns whether the member has stopped because it was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        *self.inner.node.peers.excluded().borrow() == Some(crate::peer::Rejection::Removed)
    }

    /// Whether the member has ended because its data is wrong. Opening it again repairs it.
    pub fn needs_repair(&self) -> bool {
        self.inner.node.prober.integrity.repairs.is_pending()
    }

    /// Adds [`Store::metrics`] and those of [`Store::health`] to a registry. Each call of [`Store::metrics`] updates both.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.metrics().register(registry);
        let (own, registry) = (&self.inner.health_metrics, registry.sub_registry_with_prefix("xebec_store"));
        registry.register("election_timeout_seconds", "Election timeout in effect", own.election_timeout.clone());
        for ((name, help, _), family) in GAUGES.iter().zip(&own.members) {
            registry.register(*name, *help, family.clone());
        }
    }
}

/// A per-member gauge: its name, its help text, and the function that computes its value.
type MemberGauge = (&'static str, &'static str, fn(&MemberHealth) -> f64);

const GAUGES: [MemberGauge; 9] = [
    ("member_responds", "Whether the member responded to the last probe", |member| member.responds.into()),
    ("member_round_trip_seconds", "Round trip to the member", |member| {
        member.round_trip.unwrap_or_default().as_secs_f64()
    }),
    ("member_lag_entries", "Entries of the leader's log that the member has not applied", |member| {
        member.lag_entries as f64
    }),
    ("member_lag_seconds", "Time for which the member has lacked an entry of the leader's log", |member| {
        member.lag.as_secs_f64()
    }),
    ("member_disk_hung_seconds", "Age of the member's unfinished sync, if its disk is hung", |member| {
        member.disk_hung.unwrap_or_default().as_secs_f64()
    }),
    ("member_hash_mismatch", "Whether the member's hash differs and no majority decides", |member| {
        member.hash_mismatch.into()
    }),
    ("member_repairing", "Whether the member waits for a repair or is being repaired", |member| {
        member.is_repairing().into()
    }),
    (
        "member_diverged_data",
        "Directories of old data on the member that may hold writes which the cluster lacks",
        |member| member.diverged_data().count() as f64,
    ),
    ("member_last_repair_timestamp_seconds", "Start of the member's last repair, or 0", |member| {
        member.repairs.last().map_or(0.0, |repair| repair.started_unix_seconds as f64)
    }),
];

type FloatGauge = Gauge<f64, AtomicU64>;
type Labels = [(&'static str, String); 1];

#[derive(Default)]
pub struct HealthMetrics {
    election_timeout: FloatGauge,
    members: [Family<Labels, FloatGauge>; GAUGES.len()],
    /// The ids of the members for which the health gauges currently have a time series.
    ids: parking_lot::Mutex<Vec<u64>>,
}

impl HealthMetrics {
    pub fn set(&self, health: &Health) {
        self.election_timeout.set(health.election_timeout.as_secs_f64());
        let mut ids = self.ids.lock();
        let before = std::mem::replace(&mut *ids, health.members.iter().map(|member| member.id).collect());
        for ((.., value), family) in GAUGES.iter().zip(&self.members) {
            if before != *ids {
                family.clear();
            }
            for member in &health.members {
                family.get_or_create(&[("member", format!("{:x}", member.id))]).set(value(member));
            }
        }
    }
}
