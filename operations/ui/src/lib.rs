//! ui: the cluster at a glance, for `xebec ui`, `xebec report` and `xebec status`.
//!
//! Each object becomes a small [`Row`] (`kinds`), from lists or watches with the caller's permissions (`sources`). `view` joins the
//! rows and finds why a workload does not run. `server` streams them to the page in `operations/ui/page`, which only displays them; `report`
//! writes them as text. It sends the API nothing but GET. Only the report reads Secrets and ConfigMaps, to redact their values;
//! the diffs of the journal (`history`) show ConfigMaps too.

mod access;
mod confidential;
mod history;
mod kinds;
mod redact;
mod report;
mod row;
mod server;
mod sources;
mod view;

pub use kinds::node_problems;
pub use redact::{KnownSecrets, redact};
pub use report::{pod_logs, sections};
pub use row::{Level, Row, Rows};
pub use server::serve;
pub use sources::{Sources, message as api_error_message};
