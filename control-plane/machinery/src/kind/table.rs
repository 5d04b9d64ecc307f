//! The table of kinds, with lookup by resource and by kind. Kinds can be added and removed at run time.
//!
//! A table is cheap to clone, because its rows are shared, so a change at run time builds a new table and swaps it in.

use std::collections::HashMap;
use std::sync::Arc;

use features::Features;

use super::{Kind, Text};

/// The API groups in the order in which upstream's discovery lists them. Groups that are not named here follow, sorted by name.
const GROUP_ORDER: [&str; 23] = [
    "",
    "apiregistration.k8s.io",
    "apps",
    "events.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "networking.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "storage.k8s.io",
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "scheduling.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "discovery.k8s.io",
    "resource.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "internal.apiserver.k8s.io",
    "storagemigration.k8s.io",
];

/// The API group that discovery lists last, which is where upstream's discovery lists the group of metrics-server.
const LAST_GROUP: &str = "metrics.k8s.io";

/// Every kind that is served.
#[derive(Debug, Clone)]
pub struct KindTable {
    features: Features,
    rows: Vec<Arc<Kind>>,
    /// The kinds indexed by API group, in the order in which they were added.
    groups: HashMap<String, Vec<Arc<Kind>>>,
}

/// The error for a kind that cannot be added because its group already has that kind or plural name.
#[derive(Debug, thiserror::Error)]
#[error("group {group:?} already has a kind {kind:?} or a resource {plural:?}")]
pub struct KindConflict {
    pub group: String,
    pub kind: String,
    pub plural: String,
}

impl KindTable {
    /// Returns a table without kinds, for a cluster with `features`.
    pub fn empty(features: Features) -> KindTable {
        KindTable { features, rows: Vec::new(), groups: HashMap::new() }
    }

    /// The built-in kinds that a cluster with `features` serves.
    pub fn of(features: Features) -> KindTable {
        let kinds = crate::kinds::all(features).into_iter();
        Self::from_rows(kinds.filter(|kind| kind.is_served(features)), features)
    }

    /// Returns the built-in kinds of all supported Kubernetes versions, regardless of their feature gates.
    pub fn all() -> KindTable {
        Self::from_rows(crate::kinds::all(Features::NEWEST), Features::NEWEST)
    }

    fn from_rows(kinds: impl IntoIterator<Item = Kind>, features: Features) -> KindTable {
        let mut table = KindTable::empty(features);
        for kind in kinds {
            table.insert(kind).expect("built-in rows are unique");
        }
        table
    }

    /// Returns the features of the cluster that serves these kinds.
    pub fn features(&self) -> Features {
        self.features
    }

    /// The kind served at `/apis/GROUP/VERSION/PLURAL` (`/api/v1/PLURAL` for the empty group).
    pub fn resource(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Kind>> {
        let mut rows = self.groups.get(group)?.iter();
        rows.find(|row| row.plural == plural && row.serves(version))
    }

    /// Returns the kind in `group` with this plural name, in any version. If the table has separate entries for different versions of the
    /// kind, it returns the one that was added first.
    pub fn group_resource(&self, group: &str, plural: &str) -> Option<&Arc<Kind>> {
        let mut rows = self.groups.get(group)?.iter();
        rows.find(|row| row.plural == plural)
    }

    /// Returns the kind with this name in `group`. If the table has separate entries for different versions of the kind, it returns the one
    /// that was added first.
    pub fn kind(&self, group: &str, kind: &str) -> Option<&Arc<Kind>> {
        let mut rows = self.groups.get(group)?.iter();
        rows.find(|row| row.kind == kind)
    }

    /// Returns all kinds in the table, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Kind>> {
        self.rows.iter()
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Groups in discovery's order, the core group first.
    pub fn groups(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.groups.keys().map(String::as_str).collect();
        let place = |name: &str| {
            let known = GROUP_ORDER.iter().position(|g| *g == name);
            known.unwrap_or(GROUP_ORDER.len() + usize::from(name == LAST_GROUP))
        };
        names.sort_by(|a, b| place(a).cmp(&place(b)).then(a.cmp(b)));
        names
    }

    /// Versions that a group serves, the preferred one first.
    pub fn versions(&self, group: &str) -> Vec<&str> {
        let rows = self.groups.get(group).into_iter().flatten();
        let mut versions: Vec<&str> = rows.flat_map(|kind| kind.versions.iter()).map(Text::as_ref).collect();
        versions.sort_by_key(|version| std::cmp::Reverse(version_priority(version)));
        versions.dedup();
        versions
    }

    /// Returns the kinds that are served in a group and version, sorted by plural name.
    pub fn in_version(&self, group: &str, version: &str) -> Vec<&Arc<Kind>> {
        let rows = self.groups.get(group).into_iter().flatten();
        let mut kinds: Vec<&Arc<Kind>> = rows.filter(|kind| kind.serves(version)).collect();
        kinds.sort_by(|a, b| a.plural.cmp(&b.plural));
        kinds
    }

    /// Adds a kind, or further versions of an existing kind.
    ///
    /// # Errors
    ///
    /// Fails if the group already has one of these versions of the kind. Also fails if the group has a kind with the same name but another
    /// plural, or with the same plural but another name. To replace a kind, remove it first.
    pub fn insert(&mut self, kind: impl Into<Arc<Kind>>) -> Result<Arc<Kind>, KindConflict> {
        let kind = kind.into();
        let rows = self.groups.entry(kind.group.to_string()).or_default();
        let conflicts = |row: &Arc<Kind>| match (row.kind == kind.kind, row.plural == kind.plural) {
            (false, false) => false,
            (true, true) => row.versions.iter().any(|version| kind.serves(version)),
            _ => true,
        };
        if rows.iter().any(conflicts) {
            return Err(KindConflict {
                group: kind.group.to_string(),
                kind: kind.kind.to_string(),
                plural: kind.plural.to_string(),
            });
        }
        rows.push(kind.clone());
        self.rows.push(kind.clone());
        Ok(kind)
    }

    /// Removes a kind. A group left without kinds is no longer served.
    pub fn remove(&mut self, group: &str, kind: &str) -> Option<Arc<Kind>> {
        let rows = self.groups.get_mut(group)?;
        let removed = rows.iter().find(|row| row.kind == kind)?.clone();
        rows.retain(|row| row.kind != kind);
        if rows.is_empty() {
            self.groups.remove(group);
        }
        self.rows.retain(|row| row.group != group || row.kind != kind);
        Some(removed)
    }
}

/// Returns the sort key of an API version's name. The preferred version has the greatest key: stable versions rank above beta, and beta
/// above alpha, each ordered by number. Names of any other form rank lowest.
pub fn version_priority(version: &str) -> impl Ord + use<> {
    let parse = || -> Option<(u8, u32, u32)> {
        let rest = version.strip_prefix('v')?;
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let major: u32 = rest[..digits].parse().ok()?;
        let (stage, minor) = match &rest[digits..] {
            "" => (3, 0),
            tail if tail.starts_with("beta") => (2, tail[4..].parse().ok()?),
            tail if tail.starts_with("alpha") => (1, tail[5..].parse().ok()?),
            _ => return None,
        };
        Some((stage, major, minor))
    };
    match parse() {
        Some((stage, major, minor)) => (stage, major, minor, std::cmp::Reverse(String::new())),
        None => (0, 0, 0, std::cmp::Reverse(version.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_versions_are_sorted_in_the_same_priority_order_as_upstream() {
        let mut versions = ["v1alpha1", "v1", "v2", "foo10", "v11beta2", "v10", "v11alpha2", "v1beta1", "foo1"];
        versions.sort_by_key(|v| std::cmp::Reverse(version_priority(v)));
        assert_eq!(versions, ["v10", "v2", "v1", "v11beta2", "v1beta1", "v11alpha2", "v1alpha1", "foo1", "foo10"]);
    }

    #[test]
    fn kinds_can_be_added_to_and_removed_from_the_table_of_served_kinds() {
        let mut table = KindTable::of(Features::NEWEST);
        let pod = table.kind("", "Pod").expect("Pod").as_ref().clone();
        assert!(table.insert(pod.clone()).is_err(), "a second row for a kind must be refused");
        let custom = Kind {
            group: "example.com".into(),
            kind: "Widget".into(),
            plural: "widgets".into(),
            versions: vec!["v1".into(), "v1beta1".into()],
            ..pod
        };
        table.insert(custom.clone()).expect("new");
        assert!(table.groups().ends_with(&["example.com", LAST_GROUP]));
        assert_eq!(table.versions("example.com"), ["v1", "v1beta1"]);
        let differing = Kind { versions: vec!["v2".into()], subresources: Vec::new(), ..custom };
        assert!(table.insert(differing.clone()).is_ok());
        assert!(table.insert(differing).is_err(), "v2 is there already");
        assert_eq!(table.versions("example.com"), ["v2", "v1", "v1beta1"]);
        let subresources = |version| {
            let row = table.resource("example.com", version, "widgets");
            row.expect(version).subresources.len()
        };
        assert_eq!((subresources("v1") > 0, subresources("v2")), (true, 0));
        assert!(table.resource("example.com", "v1", "widgets").is_some());
        assert!(table.resource("example.com", "v3", "widgets").is_none());
        table.remove("example.com", "Widget").expect("was there");
        assert!(!table.groups().contains(&"example.com"));
    }
}
