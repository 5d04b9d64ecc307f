//! A replicated multi-version key-value store: etcd's data model over Raft (openraft) and RocksDB.
//!
//! This file is the crate's public API. The store knows bytes, revisions and leases. It must not know Kubernetes or gRPC; a separate front
//! end translates gRPC calls. No type of openraft or RocksDB leaves this crate.
//!
//! # Design
//!
//! **Log** (`log`). One thread takes all queued records, writes them with one write and one fsync, and then notifies every waiting caller
//! (ADR 0018). A failed fsync ends the process.
//!
//! **State** (`mvcc`) is deterministic: it does no I/O and reads no clock. RocksDB's own WAL is off; after a crash the Raft log is replayed
//! from the last flush, and nothing is served before replay has reached the saved commit index. Leases expire only through log entries.
//! Compaction raises the oldest readable revision, and disk space is freed without a defragmentation.
//!
//! **Writes** (`store::driver`) are sent to the leader of one term, and complete when this member has applied them. They are sent to the
//! next leader only once it is proven that they are in no log (`store::proposals`). The ranges of a transaction are read only on the member
//! where a caller waits for them, and within a budget (`mvcc::read_budget`), because a log may hold requests whose responses are larger
//! than memory.
//!
//! **Reads** of recent rows come from memory (`mvcc::rows`). A follower asks the leader for one read index for all waiting reads
//! (`store::read_index`).
//!
//! **Peers** (`peer`) keep one framed, pipelined stream per pair and direction (ADR 0011). `raft::membership` decides, without I/O, which
//! membership changes are allowed.
//!
//! **Snapshots** (`snapshot`) are streamed from a pinned view of the state while entries continue to be applied. Snapshots for lagging
//! members and for backups have the same format. A received or restored state is built beside the current one and installed by renaming
//! `store.json` (ADR 0012).
//!
//! **The on-disk format** of log and state is local to each member (ADR 0151): messages, snapshots and hashes hold whole values.
//! `raft::format` upgrades the format.
//!
//! **A full disk** is a local condition that is not replicated (ADR 0062): `disk` holds a reserve of space, and `store::disk_monitor`
//! transfers leadership.
//!
//! **Wrong data** is detected at startup (`repair::inspect`), by the leader (`raft::verifier`) and by comparing hashes
//! (`raft::hash_check`). `repair::policy` decides, without I/O, whether and when it is replaced with the leader's data (ADR 0095).
//! `raft::relocation` keeps copies of a member out of the cluster (ADR 0096).
//!
//! **Timers** adapt to the round-trip times that `raft::prober` measures (`raft::election`, ADR 0097).
//!
//! `tests/sim` runs whole clusters on one thread in virtual time (ADR 0013); `threads` is the only module that knows of the simulation.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver`.

mod codec;
mod command;
mod config;
mod damage;
mod data_dir;
mod descriptors;
mod disk;
mod engine;
mod error;
mod fatal;
#[doc(hidden)]
pub mod fault;
#[doc(hidden)]
pub mod fuzz;
mod health;
mod invariant;
pub mod limits;
mod log;
mod metrics;
mod mvcc;
mod peer;
mod planted;
mod raft;
mod raise;
mod repair;
mod request_size;
mod restore;
mod snapshot;
mod store;
mod survey;
mod threads;
mod types;
mod watch;

pub use self::health::{Health, MemberHealth, Repair};
pub use config::{Bootstrap, Config, OpenError, Options};
pub use data_dir::{cluster_id_in, identity_file};
pub use descriptors::wait_for_descriptor;
pub use disk::{DiskStatus, release_reserve_for_start};
pub use error::{Code, Error, WatchError};
pub use metrics::Metrics;
pub use mvcc::auth::AuthRows;
pub use peer::{PeerListener, PeerNetwork, PeerStream, PeerTls, Tcp};
pub use repair::restart_wanted;
pub use restore::{
    Loader, NewCluster, Predecessor, RestoreError, RestoreOptions, StoppedMember, force_new_cluster,
    force_new_cluster_accepting_loss, restore, restore_and_advance, restore_with, snapshot_status,
};
pub use snapshot::{SnapshotError, SnapshotLookup, SnapshotStream};
pub use store::{AutoCompaction, LongRange, ResponsePermit, Store};
pub use survey::{MemberSurvey, survey};
pub use threads::on_another_thread;
pub use types::*;
pub use watch::Watcher;
