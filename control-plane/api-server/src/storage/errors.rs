//! Converts errors of the store and of the watch cache to the `Status` that a client gets.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/errors`.

use api_machinery::{Reason, Status};

use crate::storage::cache::FeedError;
use crate::storage::store::StoreError;

/// Converts a store error to a `Status`. A caller with a more specific response (an expired continue token) checks the error first.
pub fn from_store(error: StoreError) -> Status {
    match error {
        StoreError::Compacted { .. } => Status::list_expired(),
        StoreError::FutureRevision(revision) => Status::too_large_resource_version(revision, 0, 1),
        StoreError::TooLarge => Status::new(
            413,
            Reason::RequestEntityTooLarge,
            "Request entity too large: the datastore does not accept a write of this size; split the object",
        ),
        StoreError::Unavailable(_) | StoreError::NoSpace | StoreError::Closed => {
            Status::service_unavailable(error.to_string())
        }
        StoreError::Fenced => Status::conflict("", "leadership", "", error),
        StoreError::Unknown(_) => Status::timeout(&error.to_string(), 0),
        StoreError::Internal(_) => Status::internal_error(error),
    }
}

/// Returns the `Status` for a cache that did not reach the revision that a read needs.
pub(crate) fn from_feed(error: FeedError) -> Status {
    match error {
        FeedError::Behind { wanted, current } => Status::too_large_resource_version(wanted, current, 1),
        FeedError::Store(error) => from_store(error),
    }
}
