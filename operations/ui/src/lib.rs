//! ui: an overview of the cluster, for `xebec ui`, `xebec report` and `xebec status`.
//!
//! `sources` lists or watches objects with the caller's permissions, and `kinds` turns each object into a small [`Row`]. `view` joins the
//! rows and finds out why a workload does not run, and `live` whether they are current. `server` streams the rows to the page in
//! `operations/ui/page`, which only displays them, and `report` writes them as text.
//!
//! This crate sends only GET requests to the API. Only the report reads Secrets and ConfigMaps, in order to redact their values. The diffs
//! of the change journal (`history`) also show ConfigMaps.

mod access;
mod confidential;
mod history;
mod kinds;
mod live;
mod redact;
mod report;
mod row;
mod server;
mod sources;
mod view;

pub use kinds::{is_known_node_condition, node_problems};
pub use redact::{KnownSecrets, redact};
pub use report::{pod_logs, sections};
pub use row::{Level, Place, Row, Rows};
pub use server::serve;
pub use sources::{Sources, message as api_error_message};
