//! The built-in kinds, as rows of the table of kinds. There is one file per family of API groups, and one row per kind.
//!
//! Only the stable APIs of Kubernetes are served, as beta and alpha versions are off by default upstream too. `metrics.k8s.io`, which other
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

use features::Features;

use crate::kind::Kind;

/// Returns all built-in kinds as they are under `features`, including those that are not served.
pub(crate) fn all(features: Features) -> Vec<Kind> {
    [
        core::kinds(),
        apps::kinds(features),
        policy::kinds(),
        reviews::kinds(),
        scheduling::kinds(features),
        security::kinds(features),
        server::kinds(features),
        storage::kinds(features),
        metrics::kinds(features),
    ]
    .into_iter()
    .flatten()
    .collect()
}
