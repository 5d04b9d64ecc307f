//! The registry of served resources: each resource in each version, with its type, conversion and cache, built in or from a CRD.
//!
//! It does not depend on request handling.
//!
//! Every master watches the CRDs. A change builds a new `snapshot`, which replaces the current one while requests run, and ends the watches
//! of the resources that changed (ADR 0035). A write succeeds only if the CRD that it was prepared for is still current. Reads need no work
//! per object: the watch cache holds objects as clients get them, and updates them once when the schema changes. A conversion webhook fills
//! one cache for each version that is read, so a change is converted once for all watchers.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/registry`.

pub(crate) mod conditions;
pub(crate) mod conversion;
pub(crate) mod crd;
pub(crate) mod manager_versions;
pub(crate) mod prepare;
pub(crate) mod reader;
mod resource;
pub(crate) mod snapshot;
pub(crate) mod types;

pub(crate) use resource::Resource;
