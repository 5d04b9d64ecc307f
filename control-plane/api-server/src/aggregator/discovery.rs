//! Adds the APIs of aggregated API servers to this server's own discovery documents, in both the legacy and the aggregated discovery
//! format. Both formats list API groups with their versions, and differ only in the details that they give about each.
//!
//! Upstream: `staging/src/k8s.io/kube-aggregator/pkg/apiserver/handler_discovery.go`.

use std::cmp::Reverse;
use std::sync::Arc;

use api_machinery::{ObjectExt, version_priority};
use serde_json::{Map, Value, json};

use super::remote::Remote;
use super::{Aggregator, Snapshot};

/// The `versionPriority` that discovery uses for an API version that has no APIService.
const DEFAULT_VERSION_PRIORITY: i64 = 15;

impl Aggregator {
    /// Adds the groups of aggregated servers to the `/apis` document, which may be an `APIGroupList` or an `APIGroupDiscoveryList`.
    pub fn add_groups(&self, document: &mut Value) {
        let snapshot = self.now.load();
        for (field, form) in [("groups", Form::Plain), ("items", Form::Aggregated)] {
            if let Some(Value::Array(groups)) = document.get_mut(field) {
                snapshot.add_to(groups, form);
            }
        }
    }

    /// Builds the `APIGroup` document for `/apis/GROUP`, by adding the versions of aggregated servers to this server's document `own`.
    /// Returns `None` if no server serves the group.
    pub fn with_versions(&self, group: &str, own: Option<Value>) -> Option<Value> {
        let snapshot = self.now.load();
        let Some(versions) = snapshot.remote.get(group) else {
            return own;
        };
        let empty = || json!({"kind": "APIGroup", "apiVersion": "v1", "name": group, "versions": []});
        let mut document = own.unwrap_or_else(empty);
        for remote in versions.values() {
            Form::Plain.add_version(&mut document, remote);
        }
        snapshot.sort_versions(&mut document, group, Form::Plain);
        Some(document)
    }

    /// Returns the paths of the groups and versions that aggregated servers serve.
    pub fn paths(&self) -> Vec<String> {
        let snapshot = self.now.load();
        let of = |remote: &Arc<Remote>| {
            let group = format!("/apis/{}", remote.group);
            [format!("{group}/{}", remote.version), group]
        };
        snapshot.all().flat_map(of).collect()
    }
}

#[derive(Clone, Copy)]
enum Form {
    Plain,
    Aggregated,
}

impl Form {
    fn name_of(self, group: &Value) -> &str {
        match self {
            Self::Plain => group.text(&["name"]),
            Self::Aggregated => group.name(),
        }
    }

    fn empty(self, name: &str) -> Value {
        match self {
            Self::Plain => json!({"name": name, "versions": []}),
            Self::Aggregated => json!({"metadata": {"name": name}, "versions": []}),
        }
    }

    /// Adds an aggregated server's version to a group's discovery entry, replacing this server's entry for that version.
    fn add_version(self, group: &mut Value, remote: &Remote) {
        let version = match self {
            Self::Plain => json!({
                "groupVersion": format!("{}/{}", remote.group, remote.version),
                "version": remote.version,
            }),
            Self::Aggregated => aggregated_version(remote),
        };
        let Some(Value::Array(versions)) = group.get_mut("versions") else {
            return;
        };
        let mut known = versions.iter_mut();
        match known.find(|known| known["version"] == version["version"]) {
            Some(known) => *known = version,
            None => versions.push(version),
        }
    }
}

fn aggregated_version(remote: &Remote) -> Value {
    let discovered = remote.server.discovered.load();
    let is_current = remote.is_available && discovered.as_ref().is_some_and(|discovered| discovered.is_current);
    let mut version = Map::new();
    version.insert("version".into(), remote.version.as_str().into());
    if let Some(discovered) = discovered.as_ref().filter(|discovered| !discovered.resources.is_empty()) {
        version.insert("resources".into(), discovered.resources.clone().into());
    }
    let freshness = if is_current { "Current" } else { "Stale" };
    version.insert("freshness".into(), freshness.into());
    Value::Object(version)
}

impl Snapshot {
    fn add_to(&self, groups: &mut Vec<Value>, form: Form) {
        let mut names: Vec<&String> = self.remote.keys().filter(|name| !name.is_empty()).collect();
        names.sort();
        for name in names {
            let at = groups.iter().position(|group| form.name_of(group) == name);
            let at = at.unwrap_or_else(|| {
                let later = |group: &Value| self.comes_before(name, form.name_of(group));
                let at = groups.iter().position(later).unwrap_or(groups.len());
                groups.insert(at, form.empty(name));
                at
            });
            for remote in self.remote[name].values() {
                form.add_version(&mut groups[at], remote);
            }
            self.sort_versions(&mut groups[at], name, form);
        }
    }

    /// Returns whether the API group `name` sorts before `other`, by priority and then by name. Returns `false` if either group has no
    /// APIService. The group `apiregistration.k8s.io` has none, so no group sorts before it.
    pub(super) fn comes_before(&self, name: &str, other: &str) -> bool {
        let key = |name: &str| {
            let versions = self.priorities.get(name)?.values();
            let highest = versions.map(|priority| priority.group).max()?;
            Some((Reverse(highest), name.to_owned()))
        };
        match (key(name), key(other)) {
            (Some(own), Some(other)) => own < other,
            _ => false,
        }
    }

    fn sort_versions(&self, document: &mut Value, group: &str, form: Form) {
        let priorities = self.priorities.get(group);
        let Some(Value::Array(versions)) = document.get_mut("versions") else {
            return;
        };
        versions.sort_by_cached_key(|version| {
            let version = version.text(&["version"]);
            let priority = priorities.and_then(|of| of.get(version));
            let priority = priority.map_or(DEFAULT_VERSION_PRIORITY, |p| p.version);
            Reverse((priority, version_priority(version)))
        });
        if let (Form::Plain, Some(first)) = (form, versions.first().cloned()) {
            document["preferredVersion"] = first;
        }
    }
}
