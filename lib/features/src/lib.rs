//! The versions of Kubernetes that Xebec supports, their feature gates, and which of the features Xebec has. No other crate holds a
//! version's number. Code asks for a gate, and not for a version.
//!
//! Upstream: `component-base/featuregate`, `component-base/compatibility` (KEP-4330).

mod gate;
#[cfg(test)]
mod page;
mod state;
mod switches;
mod table;
mod verdicts;
mod version;

pub use gate::{Spec, Stage};
pub use state::{Features, current, enabled, set};
pub use switches::{Rejection, Switch, Switches};
pub use table::Gate;
pub use verdicts::Verdict;
pub use version::{KubernetesVersion, UnsupportedVersion};
