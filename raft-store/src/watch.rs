//! Watches: delivers applied changes to each watcher in order, without losing any and without blocking writers or other watchers.
//!
//! `ring` keeps recent revisions, `index` finds the watchers of a key, `hub` dispatches events, `history` reads older events, and `watcher`
//! is the receiving end. This module does not depend on Raft.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/storage/mvcc/watchable_store.go`.

mod history;
mod hub;
mod index;
mod queue;
mod ring;
mod watcher;

pub use hub::Hub;
pub use watcher::Watcher;
