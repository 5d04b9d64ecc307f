//! Parses the items of `--feature-gates`, and checks which of them Xebec supports.
//!
//! Upstream: `Set` in `component-base/featuregate/feature_gate.go`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::{Features, Gate, KubernetesVersion, Verdict};

/// The feature gates whose feature restricts what is allowed, instead of adding a capability. It is unsafe to ignore a request to enable
/// one of these gates.
const RESTRICTING: [Gate; 2] = [Gate::KubeletRegistrationGetOnExistsOnly, Gate::ManifestBasedAdmissionControlConfig];

/// Pairs of a feature gate and the gate that it depends on. The first is off whenever the second is off.
const DEPENDENT: [(Gate, Gate); 1] = [(Gate::ClusterTrustBundleProjection, Gate::ClusterTrustBundle)];

/// The reason why an item in a list of feature gates, such as `NAME=true`, is rejected. Each variant holds the gate's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("expected NAME=true or NAME=false for {0}")]
    Malformed(String),
    #[error("{0} is not a feature gate of this version of Kubernetes")]
    Unknown(String),
    #[error("{0} cannot be switched on, because Xebec lacks the feature")]
    Lacking(String),
    #[error(
        "{0} cannot be switched on, because Xebec has the feature only in the versions of Kubernetes where it is on by default"
    )]
    FixedOff(String),
    #[error("{0} cannot be switched on, because Xebec lacks some of its features; name each gate")]
    Group(String),
    #[error("{0} cannot be switched off, because Xebec has no mode without the feature; remove it")]
    FixedOn(String),
    #[error("{0} cannot be switched off, because Kubernetes has locked or removed the gate; remove it")]
    Locked(String),
}

impl Rejection {
    /// Returns whether it would be unsafe to ignore the rejected feature gate setting and continue.
    ///
    /// Ignoring a request to disable a gate is unsafe, because the gate may be disabled for security. Ignoring a request to enable a gate
    /// only leaves its feature missing, which is unsafe only if that feature is a restriction.
    pub fn is_unsafe_to_ignore(&self) -> bool {
        match self {
            Self::Malformed(_) | Self::FixedOn(_) | Self::Locked(_) => true,
            Self::Lacking(name) | Self::FixedOff(name) => RESTRICTING.iter().any(|gate| gate.name() == name),
            Self::Unknown(_) | Self::Group(_) => false,
        }
    }
}

/// One item of a list of feature gates, such as `HPAScaleToZero=true`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Switch {
    name: String,
    on: bool,
}

impl FromStr for Switch {
    type Err = Rejection;

    fn from_str(item: &str) -> Result<Self, Rejection> {
        let (name, value) = item.split_once('=').unwrap_or((item, ""));
        // A gate may name its component, and Kubernetes itself is `kube`.
        let name = name.trim().trim_start_matches("kube:").to_owned();
        match value.trim() {
            "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(Self { name, on: true }),
            "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(Self { name, on: false }),
            _ => Err(Rejection::Malformed(name)),
        }
    }
}

impl fmt::Display for Switch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.on)
    }
}

impl Switch {
    /// Parses a comma-separated list of feature gate settings, such as `A=true,B=false`.
    pub fn list(text: &str) -> impl Iterator<Item = Result<Self, Rejection>> {
        let items = text.split(',').filter(|item| !item.trim().is_empty());
        items.map(str::parse)
    }

    /// Checks that a cluster of Kubernetes `version` can honor this feature gate setting. It succeeds if the cluster would behave as the
    /// setting requests.
    pub fn check(&self, version: KubernetesVersion) -> Result<(), Rejection> {
        let name = self.name.clone();
        let gate = match (self.name.as_str(), self.on) {
            ("AllAlpha", false) => return Ok(()),
            ("AllAlpha" | "AllBeta", true) => return Err(Rejection::Group(name)),
            ("AllBeta", false) => return Err(Rejection::FixedOn(name)),
            _ => Gate::from_name(&name).ok_or_else(|| Rejection::Unknown(name.clone()))?,
        };
        match (gate.verdict(), self.on) {
            (Verdict::Internal, _) | (Verdict::Lacks, false) => Ok(()),
            (Verdict::Lacks, true) => Err(Rejection::Lacking(name)),
            (_, on) if on == gate.default_in(version) || gate.is_switchable(version) => Ok(()),
            (_, true) => Err(Rejection::FixedOff(name)),
            (_, false) if gate.is_locked(version) => Err(Rejection::Locked(name)),
            (_, false) => Err(Rejection::FixedOn(name)),
        }
    }

    /// Checks that at least one supported Kubernetes version can honor this feature gate setting, as [`Self::check`] decides. Any version
    /// is enough, because flags are read before the cluster's version is known, and must stay valid when that version changes.
    pub fn check_any(&self) -> Result<(), Rejection> {
        let mut older = KubernetesVersion::SUPPORTED.into_iter();
        if older.any(|version| self.check(version).is_ok()) {
            return Ok(());
        }
        self.check(KubernetesVersion::NEWEST)
    }

    /// Returns whether this feature gate setting must be made for the whole cluster. That is so if the setting is valid, and either Xebec
    /// can turn the gate on and off or some supported Kubernetes version rejects the setting.
    pub fn concerns_the_cluster(&self) -> bool {
        let mut versions = KubernetesVersion::SUPPORTED.into_iter();
        self.check_any().is_ok() && (self.switchable_gate().is_some() || versions.any(|one| self.check(one).is_err()))
    }

    fn switchable_gate(&self) -> Option<Gate> {
        let gate = Gate::from_name(&self.name)?;
        matches!(gate.verdict(), Verdict::Switchable | Verdict::SwitchableOff).then_some(gate)
    }
}

impl Gate {
    pub fn is_switchable(self, version: KubernetesVersion) -> bool {
        let is_obeyed = match self.verdict() {
            Verdict::Switchable => true,
            Verdict::SwitchableOff => self.default_in(version),
            Verdict::Has | Verdict::Lacks | Verdict::Internal => false,
        };
        is_obeyed && !self.is_locked(version)
    }

    /// Returns whether upstream locks this feature gate to one value in `version`. A gate that does not exist in that version counts as
    /// locked.
    pub(crate) fn is_locked(self, version: KubernetesVersion) -> bool {
        self.spec(version).is_none_or(|spec| spec.locked)
    }
}

/// The configured values of a cluster's feature gates, for the gates that can be turned on or off.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Switches(BTreeMap<Gate, bool>);

impl Switches {
    /// Returns the features of `version`, with each configured gate value applied if that version allows it.
    pub fn features(&self, version: KubernetesVersion) -> Features {
        let allowed = self.0.iter().filter(|(gate, _)| gate.is_switchable(version));
        let given = allowed.fold(Features::of(version), |features, (gate, on)| features.with(*gate, *on));
        DEPENDENT.into_iter().fold(given, |features, (gate, needed)| {
            features.with(gate, features.enabled(gate) && features.enabled(needed))
        })
    }
}

/// Collects the settings of the switchable gates. If a gate is listed several times, the last value wins.
impl FromIterator<Switch> for Switches {
    fn from_iter<I: IntoIterator<Item = Switch>>(items: I) -> Self {
        let values = items.into_iter();
        let values = values.filter_map(|item| Some((item.switchable_gate()?, item.on)));
        Self(values.collect())
    }
}

impl fmt::Display for Switches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items = self.0.iter();
        let items = items.map(|(gate, on)| format!("{}={on}", gate.name()));
        f.write_str(&Vec::from_iter(items).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supported_feature_gate_values_are_accepted_and_others_are_rejected_naming_the_gate() {
        for (item, expected) in [
            ("ImageVolume=true", None),
            (" kube:WatchList = True", None),
            ("AllAlpha=0", None),
            ("EventedPLEG=false", None),
            ("KubeletTracing=false", None),
            ("BtreeWatchCache=false", None),
            ("HPAScaleToZero=false", None),
            ("ClusterTrustBundle=false", None),
            ("EnvFiles=false", Some(("has no mode without", true))),
            ("NodeSwap=false", Some(("Kubernetes has locked", true))),
            ("AllBeta=false", Some(("AllBeta cannot", true))),
            ("EnvFiles", Some(("expected NAME=true", true))),
            ("AllBeta=true", Some(("name each gate", false))),
            ("EventedPLEG=true", Some(("Xebec lacks", false))),
            ("Nope=true", Some(("Nope is not", false))),
            ("KubeletRegistrationGetOnExistsOnly=true", Some(("Xebec lacks", true))),
        ] {
            let checked = item.parse::<Switch>().and_then(|item| item.check_any());
            match (checked, expected) {
                (Ok(()), None) => {}
                (Err(why), Some((text, is_unsafe))) => {
                    assert!(why.to_string().contains(text), "{item}: {why}");
                    assert_eq!(why.is_unsafe_to_ignore(), is_unsafe, "{item}");
                }
                (checked, _) => panic!("{item}: {checked:?}"),
            }
        }
    }

    #[test]
    fn a_feature_gate_value_is_accepted_if_and_only_if_the_gate_then_has_that_value() {
        let has = |gate: &&Gate| !matches!(gate.verdict(), Verdict::Lacks | Verdict::Internal);
        for gate in Gate::ALL.iter().filter(has) {
            for version in KubernetesVersion::SUPPORTED {
                for on in [false, true] {
                    let item: Switch = format!("{}={on}", gate.name()).parse().unwrap();
                    let stored = Switches::from_iter([item.clone()]).to_string();
                    let features = Switches::from_iter(Switch::list(&stored).flatten());
                    let holds = features.features(version).enabled(*gate) == on;
                    assert_eq!(item.check(version).is_ok(), holds, "{item} in {version}");
                }
            }
        }
    }

    #[test]
    fn disabling_a_gate_also_disables_the_gates_that_depend_on_it() {
        let switches = Switches::from_iter(Switch::list("ClusterTrustBundle=false").flatten());
        let features = switches.features(KubernetesVersion::NEWEST);
        assert!(!features.enabled(Gate::ClusterTrustBundleProjection));
    }
}
