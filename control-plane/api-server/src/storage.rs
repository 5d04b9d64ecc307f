//! The [`Store`](crate::Store) trait, and the parts that use it directly: encryption at rest, the watch cache and compaction.
//!
//! This module works on keys, revisions and JSON bytes. It does not depend on HTTP, users or API versions.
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
