//! The RBAC authorizer, which makes its decisions from an index of roles and bindings.
//!
//! Each decision first updates the index with the changes that it has not seen yet. The cost of such an update depends only on the size of
//! the changed object, and not on the number of other objects. This matters because tenants can write these objects.
//!
//! Upstream: `pkg/registry/rbac/validation`.

mod index;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api_client::ObjectReader;
use api_machinery::go_quote;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde::Deserialize;
use serde_json::Value;

use self::index::{Index, ObjectKind};
use super::rule::PolicyRule;
use crate::authz::AccessQuery;
use crate::identity::{Decision, UserInfo};

pub const GROUP: &str = "rbac.authorization.k8s.io";
const RESOURCES: [(&str, ObjectKind); 4] = [
    ("clusterroles", ObjectKind::ClusterRole),
    ("roles", ObjectKind::Role),
    ("clusterrolebindings", ObjectKind::ClusterRoleBinding),
    ("rolebindings", ObjectKind::RoleBinding),
];

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RoleRef {
    #[serde(default)]
    pub api_group: String,
    pub kind: String,
    pub name: String,
}

#[derive(Default)]
struct State {
    index: Index,
    /// For each of the four RBAC resources in [`RESOURCES`], the revision up to which the RBAC index includes that resource's changes.
    revisions: [Option<u64>; 4],
}

/// The RBAC authorizer. Cheap to clone.
#[derive(Clone)]
pub struct Rbac {
    reader: Arc<dyn ObjectReader>,
    /// For each of the four RBAC resources in [`RESOURCES`], the revision of the newest change to any of its objects.
    changes: [Arc<AtomicU64>; 4],
    state: Arc<RwLock<State>>,
}

impl Rbac {
    pub fn new(reader: Arc<dyn ObjectReader>) -> Self {
        Self { changes: RESOURCES.map(|(plural, _)| reader.changes(GROUP, plural)), reader, state: Arc::default() }
    }

    /// Updates the RBAC index from the watch caches, and returns it under a read lock. Callers evaluate a role's rules only after they
    /// release the lock, because the list of rules can be long.
    fn current(&self) -> RwLockReadGuard<'_, State> {
        let newest = || (self.changes.each_ref()).map(|at| Some(at.load(Ordering::Acquire)));
        let state = self.state.read();
        if state.revisions == newest() {
            return state;
        }
        drop(state);
        let mut state = self.state.write();
        for (at, newest) in newest().into_iter().enumerate() {
            let ((plural, kind), known) = (RESOURCES[at], state.revisions[at]);
            if known != newest {
                let changed = self.reader.changed_since(GROUP, plural, known);
                state.index.apply(kind, &changed);
                state.revisions[at] = Some(changed.revision);
            }
        }
        RwLockWriteGuard::downgrade(state)
    }

    /// Allows the query if a rule permits it, stopping at the first such rule. Never denies.
    pub fn decide(&self, user: &UserInfo, query: &AccessQuery<'_>) -> Decision {
        let grants = self.current().index.grants(user, query.namespace);
        let mut missing = BTreeSet::new();
        for (grant, rules) in grants {
            match rules {
                Some(rules) if rules.iter().any(|rule| rule.allows(query)) => {
                    return Decision::allow(format!("RBAC: allowed by {grant}"));
                }
                Some(_) => {}
                None => drop(missing.insert(not_found(grant.role()))),
            }
        }
        match Vec::from_iter(missing).as_slice() {
            [] => Decision::no_opinion(""),
            [one] => Decision::no_opinion(format!("RBAC: {one}")),
            several => Decision::no_opinion(format!("RBAC: [{}]", several.join(", "))),
        }
    }

    /// Returns all rules that apply to a user in `namespace`, and an error message for each bound role that does not exist. If `namespace`
    /// is empty, it returns only the cluster-wide rules.
    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<PolicyRule>, Vec<String>) {
        let grants = self.current().index.grants(user, namespace);
        let (mut rules, mut errors) = (Vec::new(), BTreeSet::new());
        // Many bindings may name one large role.
        let mut seen = HashSet::new();
        for (grant, found) in &grants {
            match found {
                Some(found) if !seen.insert(found.as_ptr()) => {}
                Some(found) => rules.extend(found.iter().cloned()),
                None => drop(errors.insert(not_found(grant.role()))),
            }
        }
        (rules, Vec::from_iter(errors))
    }

    /// Returns the rules of the role that a binding in `namespace` refers to, or `None` if there is no such role.
    pub fn rules_of(&self, role: &RoleRef, namespace: &str) -> Option<Arc<[PolicyRule]>> {
        self.current().index.rules_of(role, namespace)
    }
}

pub fn not_found(role: &RoleRef) -> String {
    format!("{}.{GROUP} {} not found", role.kind.to_ascii_lowercase(), go_quote(&role.name))
}

pub fn rules_in(role: &Value) -> Arc<[PolicyRule]> {
    Vec::<PolicyRule>::deserialize(&role["rules"]).unwrap_or_default().into()
}

#[cfg(test)]
mod tests;
