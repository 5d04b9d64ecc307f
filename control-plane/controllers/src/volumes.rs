//! Controllers of claims and volumes: one file each, or a folder where it has parts.
//!
//! Which volume suits which claim, the names of annotations, and who belongs to whom are in `api_client::storage`, which the
//! scheduler shares.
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

pub(crate) use api_client::storage::local::DRIVER as LOCAL_DRIVER;
