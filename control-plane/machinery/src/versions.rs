//! The differences between the supported versions of Kubernetes, and those that depend on whether a feature gate is on.
//!
//! The tables in `data/` describe all versions, and name the feature gate of each field. A field that exists only in another version is
//! treated as an unknown field. A field whose gate is off is decoded, and then dropped.

mod disabled;
mod lines;
mod paths;
mod unavailable;

use std::sync::OnceLock;

use features::KubernetesVersion;

pub use disabled::DisabledFields;
pub(crate) use lines::{all_lines, lines_of};
pub use unavailable::{Change, StaleFields, unavailable, unenforced};

/// One value for each supported Kubernetes version. Each is computed when it is first needed.
pub(crate) struct PerVersion<T>([OnceLock<T>; KubernetesVersion::SUPPORTED.len()]);

impl<T> PerVersion<T> {
    pub(crate) const fn new() -> Self {
        Self([const { OnceLock::new() }; KubernetesVersion::SUPPORTED.len()])
    }

    pub(crate) fn get(&self, version: KubernetesVersion, compute: impl FnOnce() -> T) -> &T {
        let index = version.minor() - KubernetesVersion::OLDEST.minor();
        self.0[index as usize].get_or_init(compute)
    }
}

#[cfg(test)]
mod tests;
