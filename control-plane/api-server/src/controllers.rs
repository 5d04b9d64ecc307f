//! What every API server does by itself as a client of its own API: bootstrap objects, and the CRD controller.
//!
//! Upstream: `pkg/controlplane/controller`.

pub(crate) mod bootstrap;
pub(crate) mod crd;
