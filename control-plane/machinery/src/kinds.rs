//! The built-in rows of the table of kinds: one file per family of groups, one row per kind.
//!
//! Only what is stable in Kubernetes 1.36 is served; beta and alpha versions are off by default upstream too. `metrics.k8s.io`, which other
//! clusters get from metrics-server, is also included.
//!
//! Upstream: `pkg/registry`.

mod apps;
mod core;
mod metrics;
mod policy;
mod reviews;
mod row;
mod scheduling;
mod security;
mod server;
mod storage;

use crate::kind::Kind;

/// Returns all built-in kinds.
pub(crate) fn all() -> Vec<Kind> {
    [
        core::kinds(),
        apps::kinds(),
        policy::kinds(),
        reviews::kinds(),
        scheduling::kinds(),
        security::kinds(),
        server::kinds(),
        storage::kinds(),
        metrics::kinds(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
