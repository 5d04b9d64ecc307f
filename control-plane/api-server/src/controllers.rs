//! The controllers that every API server runs as a client of its own API: for bootstrap objects, for CRDs, and for the objects of flow
//! control.
//!
//! Upstream: `pkg/controlplane/controller`.

pub(crate) mod bootstrap;
pub(crate) mod crd;
pub(crate) mod priority_and_fairness;
