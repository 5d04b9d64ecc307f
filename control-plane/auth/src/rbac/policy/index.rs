//! An index of RBAC objects. For each namespace, it holds the roles by their name and the bindings by their subjects. Objects are added and
//! removed one at a time.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use api_client::{ChangedObject, ChangedObjects};
use api_machinery::go_quote;
use serde::Deserialize;

use super::RoleRef;
use crate::identity::UserInfo;
use crate::rbac::rule::PolicyRule;

const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

type Rules = Arc<[PolicyRule]>;

#[derive(Clone, Copy, Debug)]
pub(super) enum ObjectKind {
    ClusterRole,
    Role,
    ClusterRoleBinding,
    RoleBinding,
}

#[derive(Default)]
pub(super) struct Index {
    cluster: Scope,
    namespaces: HashMap<String, Scope>,
}

/// The roles and bindings of the cluster scope or of one namespace.
#[derive(Default)]
struct Scope {
    /// The rules of each role by name, with the role's revision.
    roles: HashMap<String, (u64, Rules)>,
    bindings: HashMap<String, Arc<Binding>>,
    /// The grants by user name, including service accounts. Each list is sorted by binding name.
    users: HashMap<Arc<str>, Vec<Grant>>,
    groups: HashMap<Arc<str>, Vec<Grant>>,
}

struct Binding {
    /// The binding's namespace, which is empty for a ClusterRoleBinding.
    namespace: String,
    name: String,
    revision: u64,
    role: RoleRef,
    subjects: Box<[Subject]>,
}

struct Subject {
    kind: SubjectKind,
    /// The name of a role binding's subject. For a service account, this is its user name.
    name: Arc<str>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum SubjectKind {
    User,
    Group,
    ServiceAccount,
    #[serde(other)]
    Unknown,
}

/// One subject of one role binding, to which that binding grants its role.
#[derive(Clone)]
pub(super) struct Grant {
    binding: Arc<Binding>,
    subject: usize,
}

#[derive(Default, Deserialize)]
struct StoredRole {
    rules: Option<Vec<PolicyRule>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredBinding {
    role_ref: RoleRef,
    subjects: Option<Vec<StoredSubject>>,
}

#[derive(Deserialize)]
struct StoredSubject {
    kind: SubjectKind,
    #[serde(default)]
    name: String,
    namespace: Option<String>,
}

impl Index {
    pub(super) fn apply(&mut self, kind: ObjectKind, changed: &ChangedObjects) {
        let deleted = if changed.is_full_list { self.missing_from(kind, &changed.objects) } else { Vec::new() };
        for object in deleted.iter().chain(&changed.objects) {
            let namespace = &object.namespace;
            let scope = if namespace.is_empty() {
                &mut self.cluster
            } else {
                self.namespaces.entry(namespace.clone()).or_default()
            };
            match kind {
                ObjectKind::ClusterRole | ObjectKind::Role => scope.set_role(object),
                ObjectKind::ClusterRoleBinding | ObjectKind::RoleBinding => scope.set_binding(object),
            }
            if scope.roles.is_empty() && scope.bindings.is_empty() {
                self.namespaces.remove(namespace);
            }
        }
    }

    /// Finds the RBAC objects of `kind` that are in the index but not in the complete list `listed`, and returns a deletion for each.
    fn missing_from(&self, kind: ObjectKind, listed: &[ChangedObject]) -> Vec<ChangedObject> {
        let listed: HashSet<(&str, &str)> =
            (listed.iter()).map(|object| (object.namespace.as_str(), object.name.as_str())).collect();
        let scopes: Vec<(&str, &Scope)> = match kind {
            ObjectKind::ClusterRole | ObjectKind::ClusterRoleBinding => vec![("", &self.cluster)],
            ObjectKind::Role | ObjectKind::RoleBinding => {
                (self.namespaces.iter()).map(|(namespace, scope)| (namespace.as_str(), scope)).collect()
            }
        };
        let mut deleted = Vec::new();
        for (namespace, scope) in scopes {
            let mut names: Vec<&String> = match kind {
                ObjectKind::ClusterRole | ObjectKind::Role => scope.roles.keys().collect(),
                _ => scope.bindings.keys().collect(),
            };
            names.retain(|name| !listed.contains(&(namespace, name.as_str())));
            deleted.extend(names.into_iter().map(|name| ChangedObject {
                namespace: namespace.to_owned(),
                name: name.clone(),
                revision: 0,
                json: None,
            }));
        }
        deleted
    }

    /// Returns the grants that apply to a user in a namespace, ClusterRoleBindings first, each with the rules of its role if that exists.
    pub(super) fn grants(&self, user: &UserInfo, namespace: &str) -> Vec<(Grant, Option<Rules>)> {
        let scopes = std::iter::once(&self.cluster).chain(self.namespaces.get(namespace));
        let grants = scopes.flat_map(|scope| {
            let groups = user.groups.iter().filter_map(|group| scope.groups.get(group.as_str()));
            scope.users.get(user.name.as_str()).into_iter().chain(groups).flatten()
        });
        grants.map(|grant| (grant.clone(), self.rules_of(grant.role(), &grant.binding.namespace))).collect()
    }

    pub(super) fn rules_of(&self, role: &RoleRef, namespace: &str) -> Option<Rules> {
        let scope = match role.kind.as_str() {
            "ClusterRole" => &self.cluster,
            "Role" => self.namespaces.get(namespace)?,
            _ => return None,
        };
        scope.roles.get(&role.name).map(|(_, rules)| rules.clone())
    }
}

impl Scope {
    fn set_role(&mut self, object: &ChangedObject) {
        let Some(json) = &object.json else {
            self.roles.remove(&object.name);
            return;
        };
        if self.roles.get(&object.name).map(|held| held.0) != Some(object.revision) {
            let role: StoredRole = serde_json::from_slice(json).unwrap_or_default();
            let rules = role.rules.unwrap_or_default().into();
            self.roles.insert(object.name.clone(), (object.revision, rules));
        }
    }

    fn set_binding(&mut self, object: &ChangedObject) {
        if self.bindings.get(&object.name).map(|held| held.revision) == Some(object.revision) {
            return;
        }
        if let Some(old) = self.bindings.remove(&object.name) {
            old.subjects.iter().for_each(|subject| self.revoke(&old, subject));
        }
        let Some(binding) = Binding::parse(object).map(Arc::new) else {
            api_client::shrink(&mut self.users);
            api_client::shrink(&mut self.groups);
            return;
        };
        for (at, subject) in binding.subjects.iter().enumerate() {
            let grants = self.table(subject).entry(subject.name.clone());
            // Most subjects have one binding.
            let grants = grants.or_insert_with(|| Vec::with_capacity(1));
            if let Err(position) = position(grants, &binding) {
                let binding = binding.clone();
                grants.insert(position, Grant { binding, subject: at });
            }
        }
        self.bindings.insert(object.name.clone(), binding);
    }

    fn revoke(&mut self, binding: &Binding, subject: &Subject) {
        let table = self.table(subject);
        if let Some(grants) = table.get_mut(&subject.name)
            && let Ok(position) = position(grants, binding)
        {
            grants.remove(position);
            if grants.is_empty() {
                table.remove(&subject.name);
            }
        }
    }

    fn table(&mut self, subject: &Subject) -> &mut HashMap<Arc<str>, Vec<Grant>> {
        match subject.kind {
            SubjectKind::Group => &mut self.groups,
            _ => &mut self.users,
        }
    }
}

fn position(grants: &[Grant], binding: &Binding) -> Result<usize, usize> {
    grants.binary_search_by(|grant| grant.binding.name.cmp(&binding.name))
}

impl Binding {
    /// Parses a binding. Returns `None` if it was deleted or is malformed, in which case it grants nothing.
    fn parse(object: &ChangedObject) -> Option<Self> {
        let stored: StoredBinding = serde_json::from_slice(object.json.as_ref()?).ok()?;
        let subjects = stored.subjects.into_iter().flatten().filter_map(|subject| {
            let name = match subject.kind {
                SubjectKind::User | SubjectKind::Group => subject.name,
                SubjectKind::ServiceAccount => {
                    let namespaces = [subject.namespace.as_deref(), Some(&object.namespace)];
                    let namespace = namespaces.into_iter().flatten().find(|n| !n.is_empty())?;
                    format!("{SERVICE_ACCOUNT_PREFIX}{namespace}:{}", subject.name)
                }
                SubjectKind::Unknown => return None,
            };
            Some(Subject { kind: subject.kind, name: name.into() })
        });
        Some(Self {
            namespace: object.namespace.clone(),
            name: object.name.clone(),
            revision: object.revision,
            role: stored.role_ref,
            subjects: subjects.collect(),
        })
    }
}

impl Grant {
    pub(super) fn role(&self) -> &RoleRef {
        &self.binding.role
    }
}

/// Formats the grant as in the reason of a decision: `RoleBinding "b/team" of Role "r" to User "jane"`.
impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Binding { namespace, name, role, subjects, .. } = &*self.binding;
        if namespace.is_empty() {
            write!(f, "ClusterRoleBinding {}", go_quote(name))?
        } else {
            write!(f, "RoleBinding {}", go_quote(&format!("{name}/{namespace}")))?
        }
        write!(f, " of {} {} to ", role.kind, go_quote(&role.name))?;
        let Subject { kind, name } = &subjects[self.subject];
        match kind {
            SubjectKind::Group => write!(f, "Group {}", go_quote(name)),
            SubjectKind::ServiceAccount => {
                let account = name.strip_prefix(SERVICE_ACCOUNT_PREFIX).unwrap_or(name);
                let (namespace, name) = account.rsplit_once(':').unwrap_or_default();
                write!(f, "ServiceAccount {}", go_quote(&format!("{name}/{namespace}")))
            }
            _ => write!(f, "User {}", go_quote(name)),
        }
    }
}
