//! `feature-gates` of Kubernetes' components. Xebec behaves as the defaults say, and names each item of a list that differs.
//!
//! Upstream: `Set` in `component-base/featuregate/feature_gate.go`.

use crate::boolean;

/// Lines of `NAME=BOOL`. These are facts of Kubernetes (Apache-2.0), written by `scripts/generate-feature-gates.py`.
const DEFAULTS: &str = include_str!("feature-gates.txt");

/// Gates that are switched on in order to forbid something.
const RESTRICTING: [&str; 2] = [
    "KubeletRegistrationGetOnExistsOnly",
    "ManifestBasedAdmissionControlConfig",
];

/// Why an item of the list cannot be followed.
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
    /// A gate may be switched off for security. One that stays off only lacks its feature, unless that is a restriction.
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
    fn defaults_are_accepted_and_every_other_item_is_named() {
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
