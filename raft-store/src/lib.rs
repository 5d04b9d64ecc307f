//! A replicated multi-version key-value store: etcd's data model over Raft (openraft) and RocksDB.
//!
//! This file is the crate's public API. The store knows bytes, revisions and leases; it must not know Kubernetes, nor
//! gRPC (a front translates). No type of openraft or RocksDB leaves this crate.
//!
//! # Design
//!
//! **Log** (`log`). One thread drains the queue, writes once, syncs once and completes every waiter (ADR 0018). A failed fsync ends
//! the process.
//!
//! **State** (`mvcc`) is deterministic: no I/O, no clock. RocksDB's own WAL is off; after a crash the Raft log is replayed from the
//! last flush, and nothing is served before replay has reached the saved commit index. Leases expire only through the log.
//! Compaction moves a floor, and space comes back without a defragmentation.
//!
//! **Writes** (`store::driver`) go to the leader of one term and complete with this member's own apply. They are sent to the next
//! leader only once it is proven that they are in no log (`store::proposals`). The ranges of a transaction are read only where a
//! caller waits, and within a budget (`mvcc::read_budget`): a log may hold requests whose responses are larger than memory.
//!
//! **Reads** of recent rows come from memory (`mvcc::rows`). A follower asks the leader for one read index for all who wait
//! (`store::read_index`).
//!
//! **Peers** (`peer`) keep one framed, pipelined stream per pair and direction (ADR 0011). `raft::membership` decides, purely,
//! which changes of members are allowed.
//!
//! **Snapshots** (`snapshot`) stream from a pinned view while apply goes on; lagging members and backups share the format. A
//! received or restored state is built beside the present one and installed by renaming `store.json` (ADR 0012).
//!
//! **The format** of log and state is each member's own matter (ADR 0151): messages, snapshots and hashes hold whole values. `raft::format`
//! raises it, and `restore::convert` lowers it for version 0.4.
//!
//! **A full disk** is not replicated (ADR 0062): `disk` holds a reserve, and `store::disk_monitor` transfers leadership.
//!
//! **Wrong data** is found at the start (`repair::inspect`), by the leader (`raft::verifier`) and by hashes (`raft::hash_check`).
//! `repair::policy` decides, purely, whether and when it is replaced with the leader's (ADR 0095). `raft::relocation` keeps copies
//! of a member out (ADR 0096).
//!
//! **Timers** follow the round trips that `raft::prober` measures (`raft::election`, ADR 0097).
//!
//! `tests/sim` runs whole clusters on one thread in virtual time (ADR 0013); `threads` is the only module that knows of it.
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
mod threads;
mod types;
mod watch;

pub use self::health::{Health, MemberHealth, Repair};
pub use config::{Bootstrap, Config, OpenError, Options};
pub use data_dir::cluster_id_in;
pub use descriptors::wait_for_descriptor;
pub use disk::{DiskStatus, release_reserve_for_start};
pub use error::{Code, Error, WatchError};
pub use metrics::Metrics;
pub use mvcc::auth::AuthRows;
pub use peer::{PeerListener, PeerNetwork, PeerStream, PeerTls, Tcp};
pub use repair::restart_wanted;
pub use restore::{
    Loader, NewCluster, Predecessor, RestoreError, RestoreOptions, StoppedMember, downgrade_data,
    force_new_cluster, force_new_cluster_accepting_loss, restore, restore_and_advance,
    restore_with, snapshot_status, upgrade_data,
};
pub use snapshot::{SnapshotError, SnapshotStream};
pub use store::{AutoCompaction, LongRange, ResponsePermit, Store};
pub use types::*;
pub use watch::Watcher;

/// An alias for [`ResponsePermit`], under the name that it had in version 0.2.
#[deprecated(note = "renamed to `ResponsePermit`")]
pub type Room = ResponsePermit;

/// An alias for [`wait_for_descriptor`], under the name that it had in version 0.2.
#[deprecated(note = "renamed to `wait_for_descriptor`")]
pub async fn place_for(stream: std::net::TcpStream) -> std::net::TcpStream {
    wait_for_descriptor(stream).await
}
