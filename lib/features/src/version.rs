//! The minor versions of Kubernetes that a cluster can have.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A supported minor version of Kubernetes. It is written as `1.37`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KubernetesVersion(u32);

/// A text that names no supported version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "this version of Xebec supports Kubernetes {} to {}, and not {:?}",
    KubernetesVersion::OLDEST,
    KubernetesVersion::NEWEST,
    .0
)]
pub struct UnsupportedVersion(pub String);

impl KubernetesVersion {
    pub const V1_36: Self = Self(36);
    pub const V1_37: Self = Self(37);

    /// All supported versions, in ascending order and without a gap.
    pub const SUPPORTED: [Self; 2] = [Self::V1_36, Self::V1_37];
    pub const OLDEST: Self = Self::SUPPORTED[0];
    pub const NEWEST: Self = Self::SUPPORTED[Self::SUPPORTED.len() - 1];

    pub const fn minor(self) -> u32 {
        self.0
    }

    pub fn from_minor(minor: u32) -> Option<Self> {
        let mut all = Self::SUPPORTED.into_iter();
        all.find(|version| version.0 == minor)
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

/// Accepts `1.37`, and also a full version such as `v1.37.2+k3s1`.
impl FromStr for KubernetesVersion {
    type Err = UnsupportedVersion;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rest = text.strip_prefix('v').unwrap_or(text).strip_prefix("1.");
        let minor = rest.and_then(|rest| rest.split('.').next()?.parse().ok());
        minor
            .and_then(Self::from_minor)
            .ok_or_else(|| UnsupportedVersion(text.to_owned()))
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
