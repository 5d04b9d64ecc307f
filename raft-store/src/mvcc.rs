//! The deterministic core of the store: it applies commands, and produces the new state, responses and events.
//!
//! It does no I/O except through [`engine::Read`], reads no clock and uses no randomness. So every member that applies the same commands in
//! the same order holds the same state, and a simulator can drive it from a seed. This module must not know Raft or RocksDB.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/storage/mvcc`.

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod compact;
pub mod engine;
pub mod hash;
pub mod history;
pub mod keys;
#[cfg(test)]
mod model_test;
pub mod range;
#[cfg(test)]
mod range_test;
pub mod read_budget;
pub mod record;
pub mod reference;
pub mod rows;
pub mod txn;
pub mod usage;
pub mod validate;

use crate::Error;
use engine::EngineError;

/// The newest revision and the compacted revision of a view of the store, which bound the revisions that can be read from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RevisionBounds {
    /// The store's current revision, which is the newest one that can be read.
    pub revision: i64,
    /// The revision up to which the history has been compacted, or 0 if nothing has been compacted.
    pub compacted: i64,
}

/// The reason why the MVCC core did not execute a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The request was rejected deterministically: every member gives the same response.
    #[error(transparent)]
    Refused(#[from] Error),
    /// This machine's storage engine failed, so applying must stop.
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(error) => error,
            Failure::Engine(error) => Error::Storage(error.to_string()),
        }
    }
}
