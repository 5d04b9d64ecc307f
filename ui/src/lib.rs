//! ui: the cluster at a glance, for `xebec ui`, `xebec report` and `xebec status`.
//!
//! Each object becomes a small [`Row`] (`kinds`), from lists or watches with the caller's permissions (`sources`). `view` joins the
//! rows and finds why a workload does not run. `server` streams them to the page in `ui/page`, which only displays them; `report`
//! writes them as text. It sends the API nothing but GET, and never reads a Secret or a ConfigMap.

mod access;
mod kinds;
mod redact;
mod report;
mod row;
mod server;
mod sources;
mod view;

pub use kinds::node_problems;
pub use redact::redact;
pub use report::{pod_logs, sections};
pub use row::{Level, Row, Rows};
pub use server::serve;
pub use sources::Sources;
