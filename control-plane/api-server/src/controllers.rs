//! What every API server does by itself as a client of its own API: bootstrap objects, the CRD controller, and the objects of
//! flow control.
//!
//! Upstream: `pkg/controlplane/controller`.

pub(crate) mod bootstrap;
pub(crate) mod crd;
pub(crate) mod priority_and_fairness;
