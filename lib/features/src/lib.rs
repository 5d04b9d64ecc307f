//! The versions of Kubernetes that Xebec supports, their feature gates, and which of those features Xebec implements. No other crate lists
//! the versions. Other code should check a feature gate, and compare versions only for a change that upstream made without a gate.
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
pub use state::Features;
pub use switches::{Rejection, Switch, Switches};
pub use table::Gate;
pub use verdicts::Verdict;
pub use version::{KubernetesVersion, UnsupportedVersion};
