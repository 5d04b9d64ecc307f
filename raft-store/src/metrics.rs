//! The metrics of one store, for whoever serves `/metrics`. They have etcd's names where the meaning is etcd's, and `xebec_store_…` where
//! etcd has no equivalent. `docs/datastore/metrics.md` says what each means.
//!
//! Values that change with every command are counted where they change, once per batch where that is enough. Values that can be looked up
//! are collected when the metrics are read ([`crate::Store::metrics`]).
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/metrics.go`.

use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry, Unit};

use crate::ResponseOp;
use crate::command::Outcome;

/// The metric label for the member that bytes are sent to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
#[allow(non_snake_case)]
pub struct ToMember {
    pub To: String,
}

/// The metric label for the member that bytes are received from.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
#[allow(non_snake_case)]
pub struct FromMember {
    pub From: String,
}

type RoundTrips = Family<ToMember, Histogram, fn() -> Histogram>;

/// Handles of all metrics; clones share the values.
#[derive(Clone, Debug)]
pub struct Metrics {
    pub proposals_applied: Counter,
    pub proposals_failed: Counter,
    pub proposals_refused: Counter,
    pub queued_commands: Gauge,
    pub queued_command_bytes: Gauge,
    pub queued_reads: Gauge,
    pub commands_per_entry: Histogram,
    pub command_seconds: Histogram,
    pub fsync_seconds: Histogram,
    pub apply_seconds: Histogram,
    pub commit_seconds: Histogram,
    pub puts: Counter,
    pub deletes: Counter,
    pub ranges: Counter,
    pub txns: Counter,
    pub watchers: Gauge,
    /// The number of watchers that have fallen behind and read from history.
    pub slow_watchers: Gauge,
    /// The number of revisions by which the slowest watcher lags.
    pub watch_lag: Gauge,
    /// The number of events that are queued for watchers.
    pub pending_events: Gauge,
    pub watch_events: Counter,
    pub watch_overflows: Counter,
    pub leases: Gauge,
    pub leases_granted: Counter,
    pub leases_renewed: Counter,
    pub leases_revoked: Counter,
    pub leases_expired: Counter,
    pub revision: Gauge,
    pub compacted_revision: Gauge,
    pub peer_sent: Family<ToMember, Counter>,
    pub peer_received: Family<FromMember, Counter>,
    pub peer_round_trips: RoundTrips,
}

fn seconds() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 2.0, 16))
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            proposals_applied: Counter::default(),
            proposals_failed: Counter::default(),
            proposals_refused: Counter::default(),
            queued_commands: Gauge::default(),
            queued_command_bytes: Gauge::default(),
            queued_reads: Gauge::default(),
            commands_per_entry: Histogram::new(exponential_buckets(1.0, 2.0, 11)),
            command_seconds: seconds(),
            fsync_seconds: seconds(),
            apply_seconds: seconds(),
            commit_seconds: seconds(),
            puts: Counter::default(),
            deletes: Counter::default(),
            ranges: Counter::default(),
            txns: Counter::default(),
            watchers: Gauge::default(),
            slow_watchers: Gauge::default(),
            watch_lag: Gauge::default(),
            pending_events: Gauge::default(),
            watch_events: Counter::default(),
            watch_overflows: Counter::default(),
            leases: Gauge::default(),
            leases_granted: Counter::default(),
            leases_renewed: Counter::default(),
            leases_revoked: Counter::default(),
            leases_expired: Counter::default(),
            revision: Gauge::default(),
            compacted_revision: Gauge::default(),
            peer_sent: Family::default(),
            peer_received: Family::default(),
            peer_round_trips: Family::new_with_constructor(seconds),
        }
    }
}

/// The metrics of the connections to one other member of the store. The `Default` value is a placeholder that is not tied to any member.
#[derive(Clone, Debug)]
pub struct PeerMetrics {
    pub sent: Counter,
    pub received: Counter,
    pub round_trips: Histogram,
}

impl Default for PeerMetrics {
    fn default() -> Self {
        Self { sent: Counter::default(), received: Counter::default(), round_trips: seconds() }
    }
}

impl Metrics {
    /// Returns the metrics for the member with the given id.
    pub fn of_peer(&self, member: u64) -> PeerMetrics {
        let (to, from) = (format!("{member:x}"), format!("{member:x}"));
        PeerMetrics {
            sent: self.peer_sent.get_or_create_owned(&ToMember { To: to.clone() }),
            received: self.peer_received.get_or_create_owned(&FromMember { From: from }),
            round_trips: self.peer_round_trips.get_or_create_owned(&ToMember { To: to }),
        }
    }

    /// Records the latency of a command in a batch, from its arrival to its response.
    pub fn note_command(&self, took: Duration) {
        self.command_seconds.observe(took.as_secs_f64());
    }

    /// Counts the operations of applied commands, as etcd does on every member.
    pub fn note_outcomes<'a, E: 'a>(&self, outcomes: impl Iterator<Item = &'a Result<Outcome, E>>) {
        let mut sum = Operations::default();
        for outcome in outcomes.flatten() {
            match outcome {
                Outcome::Put(_) => sum.puts += 1,
                Outcome::DeleteRange(_) => sum.deletes += 1,
                Outcome::Txn(reply) => {
                    let mut own = Operations::default();
                    own.add(&reply.responses);
                    sum.txns += u64::from(own.puts + own.deletes + own.ranges > 1);
                    sum.puts += own.puts;
                    sum.deletes += own.deletes;
                    sum.ranges += own.ranges;
                }
                _ => {}
            }
        }
        sum.count_in(self);
    }

    /// Counts the reads of a read-only transaction, which was answered without a replicated command.
    pub fn note_read_only(&self, responses: &[ResponseOp]) {
        let mut sum = Operations::default();
        sum.add(responses);
        sum.txns = u64::from(sum.ranges > 1);
        sum.count_in(self);
    }
}

/// Counts of operations by kind.
#[derive(Default)]
struct Operations {
    puts: u64,
    deletes: u64,
    ranges: u64,
    txns: u64,
}

impl Operations {
    fn add(&mut self, responses: &[ResponseOp]) {
        for response in responses {
            match response {
                ResponseOp::Put(_) => self.puts += 1,
                ResponseOp::DeleteRange(_) => self.deletes += 1,
                ResponseOp::Range(_) => self.ranges += 1,
                ResponseOp::Txn(nested) => self.add(&nested.responses),
            }
        }
    }

    fn count_in(&self, metrics: &Metrics) {
        for (counter, count) in [
            (&metrics.puts, self.puts),
            (&metrics.deletes, self.deletes),
            (&metrics.ranges, self.ranges),
            (&metrics.txns, self.txns),
        ] {
            if count > 0 {
                counter.inc_by(count);
            }
        }
    }
}

/// A wrapper of a registry that registers metrics under one name prefix.
struct Prefixed<'a>(&'a mut Registry);

impl Prefixed<'_> {
    fn add(&mut self, name: &str, help: &str, metric: &(impl Metric + Clone)) -> &mut Self {
        self.0.register(name, help, metric.clone());
        self
    }

    fn seconds(&mut self, name: &str, help: &str, metric: &(impl Metric + Clone)) -> &mut Self {
        self.0.register_with_unit(name, help, Unit::Seconds, metric.clone());
        self
    }
}

impl Metrics {
    /// Adds all metrics to a registry.
    pub fn register(&self, registry: &mut Registry) {
        self.register_raft_and_disk(registry);
        self.register_mvcc(registry);
        self.register_own(registry);
    }

    fn register_raft_and_disk(&self, registry: &mut Registry) {
        Prefixed(registry.sub_registry_with_prefix("etcd_server")).add(
            "proposals_failed",
            "Proposals that timed out",
            &self.proposals_failed,
        );
        Prefixed(registry.sub_registry_with_prefix("etcd_disk"))
            .seconds("wal_fsync_duration", "Latency of the Raft log's fdatasync", &self.fsync_seconds)
            .seconds("backend_commit_duration", "Latency of commits to the state database", &self.commit_seconds);
        Prefixed(registry.sub_registry_with_prefix("etcd_network_peer"))
            .add("sent_bytes", "Bytes sent to another member", &self.peer_sent)
            .add("received_bytes", "Bytes received from another member", &self.peer_received)
            .seconds(
                "round_trip_time",
                "Round-trip time of this leader's heartbeats to a peer",
                &self.peer_round_trips,
            );
    }

    fn register_mvcc(&self, registry: &mut Registry) {
        Prefixed(registry.sub_registry_with_prefix("etcd_mvcc"))
            .add("put", "Puts applied here", &self.puts)
            .add("delete", "Deletes of ranges applied here", &self.deletes)
            .add("range", "Ranges read here", &self.ranges)
            .add("txn", "Transactions of several operations seen here", &self.txns);
        Prefixed(registry.sub_registry_with_prefix("etcd_debugging_mvcc"))
            .add("watcher_total", "Watchers", &self.watchers)
            .add("slow_watcher_total", "Slow watchers, which are catching up from history", &self.slow_watchers)
            .add("pending_events_total", "Events pending delivery to watchers", &self.pending_events)
            .add("events", "Events handed to watchers", &self.watch_events)
            .add("current_revision", "Revision applied", &self.revision)
            .add("compact_revision", "Revision of the last compaction", &self.compacted_revision);
        Prefixed(registry.sub_registry_with_prefix("etcd_debugging_lease"))
            .add("granted", "Leases granted", &self.leases_granted)
            .add("renewed", "Leases renewed by this leader", &self.leases_renewed)
            .add("revoked", "Leases revoked or expired", &self.leases_revoked);
        Prefixed(registry.sub_registry_with_prefix("etcd_debugging_server_lease")).add(
            "expired",
            "Leases expired by this leader",
            &self.leases_expired,
        );
    }

    fn register_own(&self, registry: &mut Registry) {
        Prefixed(registry.sub_registry_with_prefix("xebec_store"))
            .add("commands_applied", "Commands applied for callers of this member", &self.proposals_applied)
            .add("commands_refused", "Proposals rejected because the queue was full", &self.proposals_refused)
            .add("queued_commands", "Proposals queued for a log entry", &self.queued_commands)
            .add("queued_command_bytes", "Bytes of proposals queued for a log entry", &self.queued_command_bytes)
            .add("queued_reads", "Linearizable reads waiting for a ReadIndex round", &self.queued_reads)
            .add("commands_per_entry", "Commands per log entry", &self.commands_per_entry)
            .seconds(
                "command_duration",
                "Time from the arrival of an entry's first command to its response",
                &self.command_seconds,
            )
            .seconds("apply_duration", "Time to apply a batch of entries", &self.apply_seconds)
            .add("watch_lag_revisions", "Revisions by which the slowest watcher is behind", &self.watch_lag)
            .add(
                "watch_queue_overflows",
                "Overflows of a watcher's queue, after which it reads history",
                &self.watch_overflows,
            )
            .add("leases", "Active leases", &self.leases);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PutResponse, RangeResponse, TxnResponse};

    #[test]
    fn operations_are_counted_by_kind_including_those_inside_transactions() {
        let metrics = Metrics::default();
        let put = || PutResponse { revision: 2, prev_kv: None };
        let nested = TxnResponse {
            revision: 3,
            succeeded: true,
            responses: vec![ResponseOp::Put(put()), ResponseOp::Range(RangeResponse::default())],
        };
        let txn = TxnResponse {
            revision: 3,
            succeeded: true,
            responses: vec![ResponseOp::Put(put()), ResponseOp::Txn(nested)],
        };
        let outcomes = [Ok(Outcome::Put(put())), Err(()), Ok(Outcome::Txn(txn))];
        metrics.note_outcomes(outcomes.iter());
        metrics.note_read_only(&[ResponseOp::Range(RangeResponse::default())]);
        let counts = [&metrics.puts, &metrics.deletes, &metrics.ranges, &metrics.txns].map(|counter| counter.get());
        assert_eq!(counts, [3, 0, 2, 1]);
    }

    #[test]
    fn each_peer_has_its_own_metrics() {
        let metrics = Metrics::default();
        metrics.of_peer(0xab).sent.inc_by(7);
        metrics.of_peer(0xab).sent.inc_by(1);
        metrics.of_peer(0xcd).received.inc_by(5);
        let mut registry = Registry::default();
        metrics.register(&mut registry);
        let mut page = String::new();
        prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
        assert!(page.contains("etcd_network_peer_sent_bytes_total{To=\"ab\"} 8\n"), "{page}");
        assert!(page.contains("etcd_network_peer_received_bytes_total{From=\"cd\"} 5\n"), "{page}");
    }
}
