//! Shared helpers for the unit tests of the gRPC services. They start an etcd API front end with its own temporary store.

use raft_store::{Config, Store};
use tokio_util::sync::CancellationToken;

use crate::front::{Front, Options};

/// Creates an etcd API [`Front`] over a new store in a temporary directory. The directory must outlive the store, so shut the store down at
/// the end of the test.
pub(crate) async fn front(options: Options) -> (Front, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    (Front::new(store, options, CancellationToken::new()), dir)
}
