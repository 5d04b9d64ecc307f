//! The `feature-gates` of Kubernetes' components. Xebec behaves as their defaults say, and reports each gate in a list that differs from
//! its default.
//!
//! Upstream: `Set` in `component-base/featuregate/feature_gate.go`.

use crate::boolean;

/// The default of each feature gate, as lines of `NAME=BOOL`. These are facts of Kubernetes (Apache-2.0), written by
/// `scripts/generate-feature-gates.py`.
const DEFAULTS: &str = include_str!("feature-gates.txt");

/// Gates that are switched on in order to forbid something.
const RESTRICTING: [&str; 2] = [
    "KubeletRegistrationGetOnExistsOnly",
    "ManifestBasedAdmissionControlConfig",
];

/// The reason why an item in a list of feature gates cannot be honoured.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Rejection<'a> {
    #[error("expected NAME=true or NAME=false for {0}")]
    Malformed(&'a str),
    #[error("{0} is not a feature gate of this version of Kubernetes")]
    Unknown(&'a str),
    #[error("{0} cannot be switched on")]
    FixedOff(&'a str),
    #[error("{0} cannot be switched off; remove it")]
    FixedOn(&'a str),
}

impl Rejection<'_> {
    /// Returns whether this rejection fails the start. Switching a gate off does, because it may be done for security. A gate that cannot
    /// be switched on only lacks its feature, so that fails only if the gate is a restriction.
    pub fn ends_the_start(&self) -> bool {
        match self {
            Self::Malformed(_) | Self::FixedOn(_) => true,
            Self::FixedOff(name) => RESTRICTING.contains(name),
            Self::Unknown(_) => false,
        }
    }
}

/// The rejections for a list such as `ImageVolume=true,HPAScaleToZero=false`.
pub fn rejections(list: &str) -> Vec<Rejection<'_>> {
    let items = list.split(',').map(str::trim);
    items
        .filter(|item| !item.is_empty())
        .filter_map(rejection)
        .collect()
}

fn rejection(item: &str) -> Option<Rejection<'_>> {
    let (name, value) = item.split_once('=').unwrap_or((item, ""));
    // A gate may name its component, and Kubernetes itself is `kube`.
    let name = name.trim().trim_start_matches("kube:");
    let Ok(wanted) = boolean(value.trim()) else {
        return Some(Rejection::Malformed(name));
    };
    let default = match name {
        "AllAlpha" => Some(false),
        // Some beta gates are on and some are off, so either value would change one.
        "AllBeta" => Some(!wanted),
        _ => default_of(name),
    };
    match (default, wanted) {
        (None, _) => Some(Rejection::Unknown(name)),
        (Some(false), true) => Some(Rejection::FixedOff(name)),
        (Some(true), false) => Some(Rejection::FixedOn(name)),
        (Some(_), _) => None,
    }
}

fn default_of(name: &str) -> Option<bool> {
    let mut gates = DEFAULTS.lines().filter_map(|line| line.split_once('='));
    gates.find_map(|(gate, default)| (gate == name).then_some(default == "true"))
}

#[cfg(test)]
mod tests {
    use super::Rejection::{FixedOff, FixedOn, Malformed, Unknown};
    use super::*;

    #[test]
    fn default_feature_gates_are_accepted_and_all_others_are_reported() {
        let defaults = "ImageVolume=true, kube:WatchList = True,HPAScaleToZero=false,AllAlpha=0,";
        assert_eq!(rejections(defaults), []);
        assert_eq!(
            rejections(
                "HPAScaleToZero=true,ImageVolume=true,WatchList=false,Nope=true,EnvFiles,AllBeta=false,AllBeta=true"
            ),
            [
                FixedOff("HPAScaleToZero"),
                FixedOn("WatchList"),
                Unknown("Nope"),
                Malformed("EnvFiles"),
                FixedOn("AllBeta"),
                FixedOff("AllBeta"),
            ]
        );
    }
}
