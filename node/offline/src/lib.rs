//! The API objects that a node stores, so that its pods run while no master responds (ADR 0104).
//!
//! | Module | Does |
//! |---|---|
//! | `store` | keeps the objects in memory, by their paths in the API |
//! | `request` | says which object a request is about |
//! | `client` | wraps an API client: it records the masters' responses, and replays them while the node is offline |
//! | `directory` | keeps an encrypted copy of the store in files |
//!
//! The crate must not know how pods are run. The agent decides when the node is offline, and which objects are still needed.

mod client;
mod directory;
mod request;
mod store;

pub use client::client;
pub use directory::{Directory, DirectoryError};
pub use request::{TRUST_BUNDLES, certificate_key, pod_of_token};
pub use store::{Snapshot, Store};
