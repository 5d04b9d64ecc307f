//! Requires that a user who sets the parameters of an admission policy is allowed to read those parameter objects. The policy reads them
//! for every request that it checks, and may reveal them in its messages.
//!
//! Upstream checks this in the REST storage of policies and bindings; here it is an additional admission plugin.
//!
//! Upstream: `pkg/registry/admissionregistration/validatingadmissionpolicy/authz.go`.

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{FieldError, FieldPath, ObjectExt, Status, go_quote};
use auth::{AccessQuery, Authorization, SUPERUSERS};
use dyn_async::dyn_async;
use serde_json::Value;

use crate::interfaces::{Admission, Attributes, GroupVersionKind, ObjectInterfaces, Operation};

const GROUP: &str = "admissionregistration.k8s.io";

/// A kind of policy or binding.
struct Checked {
    resource: &'static str,
    kind: &'static str,
    /// The resource of the policies, if this is a kind of binding.
    binds: Option<&'static str>,
}

const VALIDATING: &str = "validatingadmissionpolicies";
const MUTATING: &str = "mutatingadmissionpolicies";
const CHECKED: [Checked; 4] = [
    Checked { resource: VALIDATING, kind: "ValidatingAdmissionPolicy", binds: None },
    Checked { resource: MUTATING, kind: "MutatingAdmissionPolicy", binds: None },
    Checked {
        resource: "validatingadmissionpolicybindings",
        kind: "ValidatingAdmissionPolicyBinding",
        binds: Some(VALIDATING),
    },
    Checked {
        resource: "mutatingadmissionpolicybindings",
        kind: "MutatingAdmissionPolicyBinding",
        binds: Some(MUTATING),
    },
];

fn checked(write: &Attributes) -> Option<Checked> {
    CHECKED.into_iter().find(|one| one.resource == write.resource)
}

pub(super) struct ParamPermissions {
    pub(super) reader: Arc<dyn ObjectReader>,
    pub(super) authorization: Authorization,
    pub(super) interfaces: Arc<dyn ObjectInterfaces>,
}

/// The group, version and resource of a policy's parameters. `*` stands for any value.
struct ReadScope {
    group: String,
    version: String,
    resource: String,
}

impl ParamPermissions {
    /// Returns the group, version and resource that a policy's `paramKind` refers to. A part that cannot be determined is returned as the
    /// wildcard `*`, because it could later resolve to anything.
    fn resource(&self, kind: &Value) -> ReadScope {
        let any = || "*".to_owned();
        if !kind.is_object() {
            return ReadScope { group: any(), version: any(), resource: any() };
        }
        let version = kind.text(&["apiVersion"]);
        let (group, version) = version.split_once('/').unwrap_or(("", version));
        let named = GroupVersionKind {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            kind: kind.text(&["kind"]).to_owned().into(),
        };
        let mapping = self.interfaces.resource_of(&named);
        ReadScope {
            group: group.to_owned(),
            version: version.to_owned(),
            resource: mapping.map_or_else(any, |(mapping, _)| mapping.resource.to_string()),
        }
    }

    fn may(&self, attributes: &Attributes, verb: &str, read: &ReadScope, namespace: &str, name: &str) -> bool {
        let query = AccessQuery {
            verb,
            is_resource: true,
            group: &read.group,
            version: &read.version,
            resource: &read.resource,
            namespace,
            name,
            ..AccessQuery::default()
        };
        let decision = self.authorization.decide(&attributes.user, &query);
        decision.is_allowed()
    }

    /// Checks that the user may get all objects of the policy's `paramKind`, because a binding may name any of them.
    fn check_policy(&self, attributes: &Attributes, object: &Value) -> Result<(), String> {
        let kind = &object["spec"]["paramKind"];
        if self.may(attributes, "get", &self.resource(kind), "*", "*") {
            return Ok(());
        }
        Err(format!(
            "user {} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
            go_quote(&attributes.user.name),
            kind.text(&["kind"]),
            kind.text(&["apiVersion"]),
        ))
    }

    async fn check_binding(&self, attributes: &Attributes, object: &Value, policies: &str) -> Result<(), String> {
        let policy = object.text(&["spec", "policyName"]);
        let found = self.reader.get_latest(GROUP, policies, "", policy).await;
        let found = found.ok().flatten();
        let kind = found.as_ref().map(|policy| &policy["spec"]["paramKind"]);
        let read = self.resource(kind.unwrap_or(&Value::Null));
        let (namespace, name) =
            (object.text(&["spec", "paramRef", "namespace"]), object.text(&["spec", "paramRef", "name"]));
        let verb = if name.is_empty() { "list" } else { "get" };
        if self.may(attributes, verb, &read, namespace, name) {
            return Ok(());
        }
        let user = go_quote(&attributes.user.name);
        Err(match found {
            Some(_) => format!("user {user} does not have \"{verb}\" permission on the object referenced by paramRef"),
            None => format!(
                "unable to get policy {policy} to determine minimum required permissions and user {user} does not have \
                 \"{verb}\" permission for all groups, versions and resources"
            ),
        })
    }
}

#[dyn_async]
impl Admission for ParamPermissions {
    fn name(&self) -> &'static str {
        "ParamPermissions"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.group == GROUP
            && attributes.subresource.is_empty()
            && checked(attributes).is_some()
            && matches!(attributes.operation, Operation::Create | Operation::Update)
            && !attributes.user.is_in_group(SUPERUSERS)
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let (Some(object), Some(Checked { kind, binds, .. })) = (&attributes.object, checked(attributes)) else {
            return Ok(());
        };
        let same = |field: &str| {
            let old = attributes.old.as_ref();
            old.is_some_and(|old| old["spec"][field] == object["spec"][field])
        };
        let (field, outcome) = match binds {
            None => {
                if object["spec"]["paramKind"].is_null() || same("paramKind") {
                    return Ok(());
                }
                ("paramKind", self.check_policy(attributes, object))
            }
            Some(policies) => {
                if object["spec"]["paramRef"].is_null() || same("paramRef") && same("policyName") {
                    return Ok(());
                }
                ("paramRef", self.check_binding(attributes, object, policies).await)
            }
        };
        outcome.map_err(|detail| {
            let spec = FieldPath::root("spec");
            let error = FieldError::forbidden(&spec.child(field), detail);
            Status::invalid(GROUP, kind, &attributes.name, &[error])
        })
    }
}

#[cfg(test)]
mod tests {
    use api_client::fake::Objects;
    use auth::UserInfo;
    use serde_json::json;

    use super::*;
    use crate::plugins::admission_plugins;
    use crate::testing::admission_context;

    /// Grants the user `jane` these verbs on all resources of the core group. It must be all resources, because the test has no discovery
    /// data that would map a kind to one resource.
    fn allow(objects: &Objects, verbs: &[&str]) {
        let group = "rbac.authorization.k8s.io";
        let rule = json!({"verbs": verbs, "apiGroups": [""], "resources": ["*"]});
        let role = json!({"metadata": {"name": "reader"}, "rules": [rule]});
        let binding = json!({
            "metadata": {"name": "reader"},
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "reader"},
            "subjects": [{"kind": "User", "name": "jane", "apiGroup": group}],
        });
        objects.put(group, "clusterroles", role);
        objects.put(group, "clusterrolebindings", binding);
    }

    async fn write(objects: &Arc<Objects>, resource: &str, spec: Value, old: Option<Value>) -> Result<(), String> {
        let jane = UserInfo { name: "jane".into(), ..UserInfo::default() };
        let object = |spec| json!({"metadata": {"name": "p"}, "spec": spec});
        let attributes = Attributes {
            operation: match old {
                Some(_) => Operation::Update,
                None => Operation::Create,
            },
            group: GROUP.into(),
            version: "v1".into(),
            resource: resource.into(),
            name: "p".into(),
            object: Some(object(spec)),
            old: old.map(|spec| Arc::new(object(spec))),
            user: Arc::new(jane),
            ..Attributes::default()
        };
        for plugin in admission_plugins(&admission_context(objects)) {
            if plugin.name() == "ParamPermissions" && plugin.handles(&attributes) {
                return plugin.validate(&attributes).await.map_err(|s| s.message);
            }
        }
        panic!("nobody looks");
    }

    #[tokio::test]
    async fn author_of_an_admission_policy_must_be_allowed_to_read_its_parameter_objects() {
        for kind in ["validating", "mutating"] {
            let objects = Arc::new(Objects::default());
            let (policies, bindings) = (format!("{kind}admissionpolicies"), format!("{kind}admissionpolicybindings"));
            let policy = json!({"paramKind": {"apiVersion": "v1", "kind": "Secret"}});
            let named = json!({"policyName": "p", "paramRef": {"name": "s", "namespace": "a"}});
            let all = json!({"policyName": "p", "paramRef": {"selector": {}}});
            let ask = |resource: &str, spec: &Value, old: Option<&Value>| {
                let (objects, resource) = (objects.clone(), resource.to_owned());
                let (spec, old) = (spec.clone(), old.cloned());
                async move { write(&objects, &resource, spec, old).await }
            };
            let unknown = ask(&bindings, &named, None).await.expect_err("no policy");
            assert!(unknown.contains("unable to get policy p"), "{unknown}");
            let stored = json!({"metadata": {"name": "p"}, "spec": policy});
            objects.put(GROUP, &policies, stored);
            for (resource, spec) in [(&policies, &policy), (&bindings, &named), (&bindings, &all)] {
                ask(resource, spec, None).await.expect_err("not allowed");
                ask(resource, spec, Some(&json!({}))).await.expect_err("not allowed");
                ask(resource, spec, Some(spec)).await.expect("as before");
            }
            allow(&objects, &["get"]);
            ask(&policies, &policy, None).await.expect("may get");
            ask(&bindings, &named, None).await.expect("may get");
            ask(&bindings, &all, None).await.expect_err("may not list");
            allow(&objects, &["list"]);
            ask(&bindings, &all, None).await.expect("may list");
        }
    }
}
