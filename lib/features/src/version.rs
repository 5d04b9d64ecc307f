//! The minor versions of Kubernetes that a cluster can have.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A supported minor version of Kubernetes. It is written as `1.37`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KubernetesVersion(u32);

/// The error for a text that names no supported version of Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "this version of Xebec supports Kubernetes {} to {}, and not {:?}",
    KubernetesVersion::OLDEST,
    KubernetesVersion::NEWEST,
    .0
)]
pub struct UnsupportedVersion(pub String);

/// One entry for each supported Kubernetes version. It holds the major and minor number of the first Xebec version that supports it, and
/// the month in which upstream's support for it ends.
const RELEASES: [((u64, u64), &str); KubernetesVersion::SUPPORTED.len()] =
    [((0, 1), "June 2027"), ((0, 5), "October 2027"), ((0, 8), "February 2028")];

impl KubernetesVersion {
    pub const V1_36: Self = Self(36);
    pub const V1_37: Self = Self(37);
    pub const V1_38: Self = Self(38);

    /// All supported versions, in ascending order and without a gap.
    pub const SUPPORTED: [Self; 3] = [Self::V1_36, Self::V1_37, Self::V1_38];
    pub const OLDEST: Self = Self::SUPPORTED[0];
    pub const NEWEST: Self = Self::SUPPORTED[Self::SUPPORTED.len() - 1];
    /// The Kubernetes version that is assumed for a cluster that has not stored its version. It is the only version that Xebec 0.4 and
    /// earlier support.
    pub const IMPLIED: Self = Self::V1_36;

    pub const fn minor(self) -> u32 {
        self.0
    }

    pub fn from_minor(minor: u32) -> Option<Self> {
        let mut all = Self::SUPPORTED.into_iter();
        all.find(|version| version.0 == minor)
    }

    /// Returns the major and minor number of the first Xebec release that supports this Kubernetes version.
    pub fn first_xebec(self) -> (u64, u64) {
        RELEASES[(self.0 - Self::OLDEST.0) as usize].0
    }

    /// Returns the month and year in which upstream stops maintaining this version.
    pub fn end_of_life(self) -> &'static str {
        RELEASES[(self.0 - Self::OLDEST.0) as usize].1
    }

    /// Returns the version that the API server and the agent report, such as `v1.37.0+xebec.0.5.0`.
    pub fn git_version(self) -> String {
        format!("v{self}.0+xebec.{}", env!("CARGO_PKG_VERSION"))
    }
}

impl fmt::Display for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

impl fmt::Debug for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Accepts `1.37`, a full version such as `v1.37.2+k3s1`, and `kube=1.37` as upstream's `--emulated-version` does.
impl FromStr for KubernetesVersion {
    type Err = UnsupportedVersion;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rest = text.strip_prefix("kube=").unwrap_or(text);
        let rest = rest.strip_prefix('v').unwrap_or(rest).strip_prefix("1.");
        let minor = rest.and_then(|rest| rest.split('.').next()?.parse().ok());
        minor.and_then(Self::from_minor).ok_or_else(|| UnsupportedVersion(text.to_owned()))
    }
}

impl TryFrom<String> for KubernetesVersion {
    type Error = UnsupportedVersion;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<KubernetesVersion> for String {
    fn from(version: KubernetesVersion) -> Self {
        version.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_versions_are_parsed_in_minor_full_and_emulated_version_form() {
        for (text, minor) in [
            ("1.36", Some(36)),
            ("kube=1.36", Some(36)),
            ("v1.37.2+k3s1", Some(37)),
            ("1.35", None),
            ("1.370", None),
            ("2.37", None),
            ("37", None),
            ("", None),
        ] {
            let version = text.parse::<KubernetesVersion>().ok();
            assert_eq!(version.map(KubernetesVersion::minor), minor, "{text}");
        }
    }
}
