//! Tracks the masters' progress in a change of the cluster's Kubernetes version or feature gates, and decides which master restarts next.
//! It does no I/O.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use features::{Features, Gate, KubernetesVersion};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::settings::Record;

const IMPLIED: Features = Features::of(KubernetesVersion::IMPLIED);

/// The masters' progress in a change of the Kubernetes version or feature gates. It is part of the settings record, so that it changes in
/// one transaction with the settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rollout {
    /// The Kubernetes version and feature gates with which each master last started, as text, keyed by master. A master without an entry
    /// runs `KubernetesVersion::IMPLIED` with its default gates.
    running: BTreeMap<String, String>,
    /// The name of the master that is currently restarting. No other master restarts until this one is ready or removed, so a faulty change
    /// breaks at most one master.
    pub(super) restarting: Option<String>,
    pub(super) lowering: Option<Lowering>,
    /// The objects that caused the last downgrade of the Kubernetes version to be undone.
    pub(super) undone_by: Vec<String>,
    /// The names of the masters whose admission configuration had a `staticManifestsDir` at their last start.
    with_manifests: BTreeSet<String>,
}

/// A downgrade of the cluster's Kubernetes version that is in progress. Until all masters have restarted, one of them may still run the
/// higher version and accept objects that only this version supports.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Lowering {
    /// Only for Xebec 0.7, which cannot read a record that names a later version than 1.37. [`Record::lowered_from`] has the true one.
    from: KubernetesVersion,
    /// The names of the masters that already ran the lower Kubernetes version when the last search for objects that block the downgrade
    /// began.
    pub checked: Vec<String>,
}

/// One master's view of which masters are members and which of them are alive.
pub(super) struct View {
    pub members: Vec<String>,
    /// The names of the masters that have a current heartbeat.
    pub living: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum StepError {
    #[error("the version changes by one minor at a time: go from {0} to its neighbour first")]
    Skipped(KubernetesVersion),
    #[error(
        "master {master} has not finished the change to {version}: wait for it, start it, or run `xebec member remove {master}`"
    )]
    Unfinished { master: String, version: KubernetesVersion },
    #[error(
        "Kubernetes {version} cannot switch {gate} off: first run `xebec cluster settings --set feature-gates={others}`"
    )]
    LockedGate { version: KubernetesVersion, gate: &'static str, others: String },
}

/// Returns the version in the text of a master's features, which may go on with its feature gates.
pub(super) fn version_in(features: &str) -> Option<KubernetesVersion> {
    features.split(' ').next()?.parse().ok()
}

impl Rollout {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Records that `master` has started with the Kubernetes version and feature gates in `features`.
    pub(crate) fn runs(&mut self, master: &str, features: Features) {
        if features == IMPLIED {
            self.running.remove(master);
        } else {
            self.running.insert(master.to_owned(), features.to_string());
        }
    }

    /// Records that `master` is now serving with `features`. If it was the master that was restarting, the next one may restart.
    pub(super) fn serves(&mut self, master: &str, features: Features) {
        self.runs(master, features);
        self.restarting.take_if(|holder| holder == master);
    }

    /// Records whether `master` has started with an admission configuration that has a `staticManifestsDir`.
    pub(super) fn set_manifests(&mut self, master: &str, has_them: bool) {
        if has_them {
            self.with_manifests.insert(master.to_owned());
        } else {
            self.with_manifests.remove(master);
        }
    }

    /// Returns a message for each master in `members` whose admission configuration would keep it from starting with the Kubernetes version
    /// and feature gates in `to`.
    pub(crate) fn obstacles(&self, members: &[String], to: Features) -> Vec<String> {
        let is_lacking = !to.enabled(Gate::ManifestBasedAdmissionControlConfig);
        let masters = self.with_manifests.iter();
        let masters = masters.filter(|master| is_lacking && members.contains(master));
        Vec::from_iter(masters.map(|master| {
            format!("master {master}: {to} lacks staticManifestsDir; remove it from the admission configuration, and restart the master")
        }))
    }

    pub(super) fn features_of(&self, master: &str) -> String {
        let recorded = self.running.get(master).cloned();
        recorded.unwrap_or_else(|| IMPLIED.to_string())
    }

    /// Clears what the rollout of a Kubernetes version has recorded about each master. It is called after a restore, which has replaced
    /// those masters.
    pub(crate) fn forget_masters(&mut self) {
        self.running.clear();
        self.with_manifests.clear();
        self.restarting = None;
        if let Some(lowering) = &mut self.lowering {
            lowering.checked.clear();
        }
    }
}

impl Record {
    /// Returns whether `master` was last started with the Kubernetes version and the feature gates that the cluster's settings now specify.
    pub(super) fn is_current(&self, master: &str) -> bool {
        self.rollout.features_of(master) == self.settings.features().to_string()
    }

    /// Returns the name of another master that must restart before `master` may, if there is one. The leader restarts last, so that
    /// leadership moves only once.
    pub(super) fn awaited_by(&self, master: &str, leads: bool, view: &View) -> Option<String> {
        let holder = self.rollout.restarting.iter();
        let holder = holder.filter(|holder| view.members.contains(holder));
        let followers = view.living.iter();
        let followers = followers.filter(|other| leads && !self.is_current(other));
        let mut all = holder.chain(followers);
        all.find(|other| *other != master).cloned()
    }

    /// Returns whether `master` has completed the last change. After a downgrade, what it wrote before must also have been checked.
    pub(super) fn is_done(&self, master: &str) -> bool {
        let is_checked = |lowering: &Lowering| lowering.checked.iter().any(|one| one == master);
        self.is_current(master) && self.rollout.lowering.as_ref().is_none_or(is_checked)
    }

    /// Returns the Kubernetes version that a downgrade in progress has left.
    pub(super) fn lowered_from(&self) -> Option<KubernetesVersion> {
        self.rollout.lowering.as_ref()?;
        KubernetesVersion::from_minor(self.settings.kubernetes_version.minor() + 1)
    }

    /// Checks that the masters in `members` would be at most one version apart during a change to `to`, and that no feature would come
    /// on that the operator has switched off.
    fn check_step(&self, to: KubernetesVersion, members: &[String]) -> Result<(), StepError> {
        let version = self.settings.kubernetes_version;
        let is_far = |other: KubernetesVersion| other.minor().abs_diff(to.minor()) > 1;
        if is_far(version) {
            return Err(StepError::Skipped(version));
        }
        let is_behind = |master: &&String| {
            let runs = version_in(&self.rollout.features_of(master));
            runs.is_some_and(is_far) || self.lowered_from().is_some_and(is_far) && !self.is_done(master)
        };
        if let Some(master) = members.iter().find(is_behind) {
            return Err(StepError::Unfinished { master: master.clone(), version });
        }
        let mut switched = self.settings.features().switched();
        let Some((gate, _)) = switched.find(|(gate, on)| !on && gate.default_in(to) && !gate.is_switchable(to)) else {
            return Ok(());
        };
        let (all, own) = (self.settings.feature_gates.to_string(), format!("{}=false", gate.name()));
        let others = Vec::from_iter(all.split(',').filter(|item| *item != own)).join(",");
        Err(StepError::LockedGate { version: to, gate: gate.name(), others })
    }

    /// Begins to change the Kubernetes version of the cluster with the masters `members` to `to`, at the request of `user`.
    pub(super) fn change_version(
        &mut self,
        to: KubernetesVersion,
        members: &[String],
        user: &str,
        now: Timestamp,
    ) -> Result<(), StepError> {
        let from = self.settings.kubernetes_version;
        if from == to {
            return Ok(());
        }
        self.check_step(to, members)?;
        let lowering = Lowering { from: from.min(KubernetesVersion::V1_37), checked: Vec::new() };
        self.rollout.lowering = (to < from).then_some(lowering);
        self.rollout.undone_by.clear();
        self.set_version(to, &format!("command of {user}"), now);
        Ok(())
    }

    /// Returns the masters that already run the lower Kubernetes version, if it is time to search again for objects that block a downgrade.
    /// Returns `None` if no search is due. A master can write such objects until it restarts, so only a search that begins after the last
    /// restart is conclusive.
    pub(super) fn due_check(&self, view: &View) -> Option<Vec<String>> {
        let lowering = self.rollout.lowering.as_ref()?;
        let current = view.members.iter().filter(|one| self.is_current(one));
        let current = Vec::from_iter(current.cloned());
        let is_quiet = view.living.iter().all(|one| current.contains(one));
        let is_new = current.len() == view.members.len() || current != lowering.checked;
        (is_quiet && is_new).then_some(current)
    }

    /// Applies the result of a search for objects that block a downgrade of the Kubernetes version. `checked` lists the masters that
    /// already ran the lower version when the search began. If the search found any `obstacles`, the downgrade is rolled back.
    pub(super) fn conclude_check(&mut self, checked: &[String], obstacles: &[String], view: &View, now: Timestamp) {
        let (Some(from), Some(mut lowering)) = (self.lowered_from(), self.rollout.lowering.take()) else {
            return;
        };
        if !obstacles.is_empty() {
            self.rollout.undone_by = obstacles.to_vec();
            self.set_version(from, "undoing of a lowering", now);
        } else if !view.members.iter().all(|one| checked.contains(one)) {
            lowering.checked = checked.to_vec();
            self.rollout.lowering = Some(lowering);
        }
    }
}
