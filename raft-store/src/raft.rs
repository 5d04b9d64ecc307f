//! Wraps the Raft library openraft: its types, the state machine and the network.
//!
//! The rest of the crate uses openraft only through the names that this module exports. This module must not depend on gRPC.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/raft.go`.

mod appends;
mod candidacy;
mod commit_notice;
mod divergence;
mod election;
mod failover;
mod format;
mod hand_over;
mod hash_check;
mod integrity;
mod maintenance;
mod membership;
pub mod messages;
mod network;
mod node;
mod observe;
mod pacing;
mod prober;
pub mod query;
mod reconfigure;
mod relocation;
mod service;
mod snapshot;
#[cfg(test)]
mod snapshot_test;
mod state_machine;
mod submit;
mod term_changes;
mod transfer;
mod types;
mod verifier;
mod watchdog;

pub use candidacy::Votes;
pub use divergence::Finding;
pub use format::FormatUpgrade;
pub use integrity::Integrity;
pub use maintenance::attributes;
pub use membership::{Change, Facts, check_urls, is_witness, list as list_members};
pub use node::{Node, Parts, Storage};
pub use observe::{ApplyWatches, within_term};
pub use prober::Prober;
pub use reconfigure::{Reconfigure, best_successor, members_reported};
pub use relocation::{awaits_move, copy_message, move_is_rejected};
pub use service::{AboutLease, ClusterInfo, hash_kv};
pub use state_machine::{Applied, Outputs, StateMachine, load_applied, load_removed, save_applied};
pub use submit::{Verdict, submit_here, submit_there};
pub use transfer::{Begun, End, Incoming};
pub use types::{Entry, LogId, MemberInfo, Membership, Payload, Proposal, StoredMembership, TypeConfig, Vote, log_id};
