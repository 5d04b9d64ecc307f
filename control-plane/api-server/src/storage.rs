//! The [`Store`](crate::Store) trait and what sits directly on it: encryption at rest, the watch cache, compaction.
//!
//! Works on keys, revisions and JSON bytes. Knows nothing of HTTP, users or API versions.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage`.

pub(crate) mod cache;
pub(crate) mod codec;
pub(crate) mod compaction;
pub(crate) mod encryption;
pub(crate) mod errors;
pub(crate) mod event_ttl;
pub(crate) mod memory;
pub(crate) mod readiness;
pub(crate) mod scope;
pub(crate) mod selection;
pub(crate) mod store;
