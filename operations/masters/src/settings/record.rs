//! The cluster's settings as the store holds them, and the rules for changing them (ADR 0072). This module does no I/O.

mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use cluster_settings::{
    CLUSTER_CIDR, ClusterSettings, EMBEDDED_REGISTRY, FEATURE_GATES, Invalid, KUBERNETES_VERSION, NETWORK_BACKEND,
    NetworkBackend, POD_RANGE_SETTINGS, VXLAN_FILTER, Values, joined,
};
use features::{Gate, KubernetesVersion, Rejection, Switch};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::LastStart;
use crate::kubernetes_version::Rollout;

/// The names of the settings that hold IP addresses which only one cluster can use at a time.
const ADDRESSES: [&str; 2] = ["api-vip", "load-balancer-pool"];
const DISABLE: &str = "disable";
const LOCAL_STORAGE: &str = "local-storage";

/// The cluster's settings as the store holds them. A record that version 0.3 wrote has only `settings` and `flags`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", remote = "Self")]
pub struct Record {
    pub settings: ClusterSettings,
    /// For each master, the flags for changeable cluster settings that it was given when it last started. Masters without such flags are
    /// omitted.
    flags: BTreeMap<String, Values>,
    /// Whether local storage is disabled. It is not part of `settings`, because nodes do not need it.
    #[serde(default)]
    pub disable_local_storage: bool,
    /// Who last changed each setting and when, keyed by setting.
    #[serde(default)]
    origins: Values,
    /// The cluster from which this cluster was copied. It is `None` unless this cluster is currently a copy.
    #[serde(default)]
    pub original: Option<Original>,
    #[serde(default, skip_serializing_if = "Rollout::is_empty")]
    pub(crate) rollout: Rollout,
}

/// The data that a restored copy of a cluster keeps about the original cluster, from whose snapshot it was restored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Original {
    pub peer_urls: Vec<String>,
    /// The address settings of the original cluster, which this copy of the cluster does not use.
    pub addresses: Values,
    /// Whether the addresses of the original cluster have been removed from the objects of this cluster, which is a copy that was restored
    /// from a snapshot of the original.
    pub is_detached: bool,
    /// Whether the operator has asked for a test copy. Versions before 0.8 made copies unasked.
    #[serde(default)]
    pub is_test: bool,
}

/// The inputs of one start of a master that can change the cluster's settings: its name, its flags and the record of its last start.
pub struct Start<'a> {
    pub name: &'a str,
    pub flags: &'a Values,
    pub disable_local_storage: bool,
    pub last: &'a LastStart,
}

/// A request from `xebec cluster settings` to set or unset settings.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Change {
    pub set: Values,
    /// The settings to reset to their defaults.
    pub unset: BTreeSet<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error(transparent)]
    Invalid(#[from] Invalid),
    #[error("{name:?} is not a setting that can be changed; these are: {changeable}")]
    NotChangeable { name: String, changeable: String },
    #[error("{0} is both set and unset")]
    Contradiction(String),
    #[error("{0} cannot be unset: set the value that you want")]
    NeedsValue(String),
    #[error("{CLUSTER_CIDR}: to add an address family, restart a master with --cluster-cidr and --service-cidr")]
    NewFamily,
    #[error("disable: {0:?} is not one of coredns, servicelb, local-storage")]
    UnknownComponent(String),
    #[error("{KUBERNETES_VERSION}: change it with `xebec cluster kubernetes-version VERSION`")]
    KubernetesVersion,
    #[error("{FEATURE_GATES}: {0}")]
    FeatureGate(Rejection),
}

/// One cluster setting, as it is shown to the operator.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Setting {
    pub name: String,
    pub value: String,
    pub origin: String,
    /// The values that masters were given in this setting's flag but that are not in effect, keyed by master.
    pub ignored_flags: Values,
}

/// Returns the gates of Kubernetes 1.38 in the list `given`, if it is the list `before` plus those. Xebec 0.7 recorded no such gate, so an
/// unchanged flag looks like this after an upgrade, and must not replace a list that a command has set since.
fn only_gates_of_1_38(given: &str, before: &str) -> Option<String> {
    let is_of_1_38 = |item: &&str| {
        let gate = item.split('=').next().and_then(Gate::from_name);
        gate.is_some_and(|gate| !gate.is_switchable(KubernetesVersion::V1_37))
    };
    let (added, others): (Vec<_>, Vec<_>) = given.split(',').partition(is_of_1_38);
    (others.join(",") == before).then(|| added.join(","))
}

impl Record {
    pub fn new(settings: ClusterSettings) -> Self {
        Self {
            settings,
            flags: BTreeMap::new(),
            disable_local_storage: false,
            origins: Values::new(),
            original: None,
            rollout: Rollout::default(),
        }
    }

    /// Records the backend that the cluster was created with, if an earlier version has not and nobody has changed it since.
    pub(super) fn recall_first_backend(&mut self) {
        if self.settings.default_backend == NetworkBackend::Auto && !self.origins.contains_key(NETWORK_BACKEND) {
            self.settings.record_first_backend();
        }
    }

    /// Updates the cluster's settings when a master starts, from the flags that an operator has added, changed or removed since that
    /// master's last start.
    pub fn start(&mut self, start: &Start<'_>, now: Timestamp) -> Result<(), Invalid> {
        let own = ClusterSettings::changeable(start.flags);
        let recorded = self.flags.get(start.name).cloned().unwrap_or_default();
        let is_edited = |flag: &String| {
            // Many configuration files have this flag from k3s, and version 0.6 gave it no effect.
            flag != EMBEDDED_REGISTRY
                && own.get(flag) != recorded.get(flag)
                && match start.last {
                    LastStart::Unknown => true,
                    LastStart::Joined => false,
                    // A copy often has the configuration file of the original.
                    LastStart::Restored if self.original.is_some() && ADDRESSES.contains(&flag.as_str()) => false,
                    LastStart::Restored => own.contains_key(flag),
                    LastStart::Ran { flags, .. } => own.get(flag) != flags.get(flag),
                }
        };
        let (mut set, mut removed) = (start.flags.clone(), recorded.clone());
        // The cluster CIDR only grows, so its flag cannot undo another master's change.
        set.retain(|flag, _| !own.contains_key(flag) || flag == CLUSTER_CIDR || is_edited(flag));
        removed.retain(|flag, value| !own.contains_key(flag) && is_edited(flag) && self.is_in_effect(flag, value));

        if let (Some(given), LastStart::Ran { flags, .. }) = (set.get_mut(FEATURE_GATES), start.last)
            && let Some(added) = only_gates_of_1_38(given, flags.get(FEATURE_GATES).map_or("", String::as_str))
        {
            *given = format!("{},{added}", self.settings.feature_gates);
        }

        let before = self.values();
        self.settings = self.settings.with_flags(&set, &removed)?;
        match *start.last {
            LastStart::Joined => {}
            LastStart::Ran { disable_local_storage, .. } if disable_local_storage == start.disable_local_storage => {}
            LastStart::Ran { .. } => self.disable_local_storage = start.disable_local_storage,
            _ => self.disable_local_storage |= start.disable_local_storage,
        }
        self.note_changes(&before, &format!("flags of {}", start.name), now);
        if own.is_empty() {
            self.flags.remove(start.name)
        } else {
            self.flags.insert(start.name.to_owned(), own)
        };
        Ok(())
    }

    /// Applies a change of the cluster's settings that `user` has requested.
    pub fn change(&mut self, change: &Change, user: &str, now: Timestamp) -> Result<(), ChangeError> {
        let before = self.values();
        let changeable = ClusterSettings::changeable(&before);
        for name in change.set.keys().chain(&change.unset).cloned() {
            if name == KUBERNETES_VERSION {
                return Err(ChangeError::KubernetesVersion);
            }
            if !changeable.contains_key(&name) {
                let changeable = Vec::from_iter(changeable.into_keys()).join(", ");
                return Err(ChangeError::NotChangeable { name, changeable });
            }
            if change.set.contains_key(&name) && change.unset.contains(&name) {
                return Err(ChangeError::Contradiction(name));
            }
            if change.unset.contains(&name) && POD_RANGE_SETTINGS.contains(&name.as_str()) {
                return Err(ChangeError::NeedsValue(name));
            }
        }
        let disabled = change.set.get(DISABLE).map_or("", String::as_str);
        let is_known = |name: &str| ["", "coredns", "servicelb", LOCAL_STORAGE].contains(&name);
        if let Some(name) = disabled.split(',').find(|name| !is_known(name)) {
            return Err(ChangeError::UnknownComponent(name.to_owned()));
        }
        for item in Switch::list(change.set.get(FEATURE_GATES).map_or("", String::as_str)) {
            item.and_then(|item| item.check(self.settings.kubernetes_version)).map_err(ChangeError::FeatureGate)?;
        }
        let removed = change.unset.iter().map(|name| (name.clone(), String::new()));
        self.settings.check_not_narrower(&change.set)?;
        let settings = self.settings.with_flags(&change.set, &removed.collect())?;
        if settings.service_cidrs != self.settings.service_cidrs {
            return Err(ChangeError::NewFamily);
        }
        if settings.vxlan_filter.is_none() && self.settings.vxlan_filter.is_some() {
            return Err(ChangeError::NeedsValue(VXLAN_FILTER.to_owned()));
        }
        self.settings = settings;
        if change.set.contains_key(DISABLE) || change.unset.contains(DISABLE) {
            self.disable_local_storage = disabled.contains(LOCAL_STORAGE);
        }
        self.note_changes(&before, &format!("command of {user}"), now);
        Ok(())
    }

    /// Sets the version of Kubernetes. `origin` says who or what has changed it.
    pub(crate) fn set_version(&mut self, version: KubernetesVersion, origin: &str, now: Timestamp) {
        let before = self.values();
        self.settings.kubernetes_version = version;
        self.note_changes(&before, origin, now);
    }

    /// Replaces the settings from a restored snapshot with `settings`, those that the restoring master last knew. The snapshot's Kubernetes
    /// version is kept, because its objects were written for that version. So is a wider cluster CIDR, which its Nodes may use.
    pub fn keep(&mut self, mut settings: ClusterSettings, now: Timestamp) {
        let before = self.values();
        for (known, restored) in settings.cluster_cidrs.iter_mut().zip(&self.settings.cluster_cidrs) {
            if restored.contains(&*known) {
                *known = *restored;
            }
        }
        self.settings = ClusterSettings { kubernetes_version: self.settings.kubernetes_version, ..settings };
        self.note_changes(&before, "kept through a restore", now);
    }

    /// Returns these settings for a restored snapshot whose own are `stored`. Only the Kubernetes version is the snapshot's.
    pub(crate) fn carried_over(mut self, stored: Option<Self>, now: Timestamp) -> Self {
        let version = stored.as_ref().map_or(KubernetesVersion::IMPLIED, |stored| stored.settings.kubernetes_version);
        self.set_version(version, "restore", now);
        self.rollout = stored.map(|stored| stored.rollout).unwrap_or_default();
        self.rollout.forget_masters();
        self
    }

    /// Marks this cluster as a test copy of the cluster whose members are at `peer_urls`. Also removes the API's virtual IP and the load
    /// balancer pool from the settings, because those addresses belong to the original cluster.
    pub fn become_copy(&mut self, peer_urls: Vec<String>, now: Timestamp) {
        let before = self.values();
        let mut addresses = Values::from(self.settings.clone());
        addresses.retain(|flag, _| ADDRESSES.contains(&flag.as_str()));
        if let Some(earlier) = self.original.take() {
            addresses = earlier.addresses.into_iter().chain(addresses).collect();
        }
        self.settings.api_vip = None;
        self.settings.load_balancer_pool.clear();
        self.original = Some(Original { peer_urls, addresses, is_detached: false, is_test: true });
        self.note_changes(&before, "restore as a copy", now);
    }

    /// Promotes this cluster, which is a copy of another cluster, to replace that original. Each address setting that this cluster has not
    /// set itself gets the value that it had in the original.
    pub fn promote(&mut self, user: &str, now: Timestamp) -> Result<(), ChangeError> {
        let Some(Original { mut addresses, .. }) = self.original.take() else {
            return Ok(());
        };
        let own = Values::from(self.settings.clone());
        addresses.retain(|flag, _| !own.contains_key(flag));
        self.change(&Change { set: addresses, ..Change::default() }, user, now)
    }

    /// Returns every cluster setting with its value, the origin of that value, and the masters' flags for it that are ignored. Only the
    /// flags of the masters named in `masters` are considered.
    pub fn describe(&self, masters: &[String]) -> Vec<Setting> {
        let (all, not_default) = (self.values(), Values::from(self.settings.clone()));
        let changeable = ClusterSettings::changeable(&all);
        let describe = |(name, value): (String, String)| {
            let flag_of = |master: &String| Some((master.clone(), self.flags.get(master)?.get(&name)?.clone()));
            let (agreeing, ignored_flags): (Values, Values) =
                masters.iter().filter_map(flag_of).partition(|(_, given)| self.is_in_effect(&name, given));
            let origin = match self.origins.get(&name) {
                Some(origin) => origin.clone(),
                None if !not_default.contains_key(&name) => "default".to_owned(),
                None if !changeable.contains_key(&name) || POD_RANGE_SETTINGS.contains(&name.as_str()) => {
                    "creation of the cluster".to_owned()
                }
                None if agreeing.is_empty() && [NETWORK_BACKEND, VXLAN_FILTER].contains(&name.as_str()) => {
                    "creation of the cluster".to_owned()
                }
                None if agreeing.is_empty() => "flags of a former master".to_owned(),
                None => format!("flags of {}", joined(agreeing.keys())),
            };
            Setting { name, value, origin, ignored_flags }
        };
        all.into_iter().map(describe).collect()
    }

    fn values(&self) -> Values {
        let mut values = self.settings.all_values();
        if let Some(disabled) = values.get_mut(DISABLE).filter(|_| self.disable_local_storage) {
            *disabled = joined(disabled.split_terminator(',').chain([LOCAL_STORAGE]));
        }
        values
    }

    fn is_in_effect(&self, flag: &str, value: &str) -> bool {
        let flags = Values::from([(flag.to_owned(), value.to_owned())]);
        self.settings.with_flags(&flags, &Values::new()).as_ref() == Ok(&self.settings)
            && self.settings.check_not_narrower(&flags).is_ok()
    }

    fn note_changes(&mut self, before: &Values, origin: &str, now: Timestamp) {
        for (name, value) in self.values() {
            if before.get(&name) != Some(&value) {
                self.origins.insert(name, format!("{origin} at {now:.0}"));
            }
        }
    }
}
