//! The controllers of claims and volumes, each in one file or one folder.
//!
//! The rules for matching and binding volumes and claims, and the names of annotations, are in `api_client::storage`, which the scheduler
//! shares.
//!
//! Upstream: `pkg/controller/volume`.

pub(crate) mod attach;
pub(crate) mod binder;
pub(crate) mod ephemeral;
pub(crate) mod expander;
mod expansion;
mod latest;
pub(crate) mod local;
pub(crate) mod protection;
mod provision;
pub(crate) mod unused;

pub(crate) use api_client::storage::local::DRIVER as LOCAL_DRIVER;
