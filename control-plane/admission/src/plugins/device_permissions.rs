//! Checks who may request admin access to devices, and who may write a ResourceClaim's status.
//!
//! Admin access gives access to a device even while others are using it, so it is limited to namespaces with a label that only
//! administrators set. A claim's status has two writers: the component that binds claims, and the drivers, each for its own devices.
//! Upstream makes these checks in the REST storage of the kinds. Here they are an additional admission plugin.
//!
//! Upstream: `pkg/registry/resource`.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{FieldError, FieldPath, ObjectExt, Status};
use auth::{AccessQuery, Authorization, SUPERUSERS, UserInfo};
use dyn_async::dyn_async;
use serde_json::Value;

use crate::interfaces::{Admission, Attributes, Operation};

const GROUP: &str = "resource.k8s.io";
const CLAIMS: &str = "resourceclaims";
const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";
const RESULTS: [&str; 4] = ["status", "allocation", "devices", "results"];

pub(super) struct DevicePermissions {
    pub(super) reader: Arc<dyn ObjectReader>,
    pub(super) authorization: Authorization,
}

#[dyn_async]
impl Admission for DevicePermissions {
    fn name(&self) -> &'static str {
        "DevicePermissions"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        let is_status = attributes.is(GROUP, "resourceclaims/status");
        match attributes.operation {
            Operation::Create => attributes.is(GROUP, CLAIMS) || attributes.is(GROUP, "resourceclaimtemplates"),
            Operation::Update => is_status,
            _ => false,
        }
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let Some(object) = &attributes.object else {
            return Ok(());
        };
        let mut errors = Vec::new();
        if let Some(field) = asks_for_admin_access(object, attributes.old.as_deref()) {
            errors.extend(self.admin_access(attributes, &field).await?);
        }
        if let Some(old) = &attributes.old
            && !attributes.user.is_in_group(SUPERUSERS)
        {
            errors.extend(self.binding(attributes, object, old));
            errors.extend(self.device_status(attributes, object, old));
        }
        if errors.is_empty() {
            return Ok(());
        }
        let kind = &attributes.kind.kind;
        Err(Status::invalid(GROUP, kind, object.name(), &errors))
    }
}

/// Returns the path of the first field that requests admin access, unless the claim already has that access.
fn asks_for_admin_access(object: &Value, old: Option<&Value>) -> Option<String> {
    let first = |list: &[Value], path: &[&str]| list.iter().position(|entry| entry.flag(path));
    if let Some(old) = old {
        if first(old.list(&RESULTS), &["adminAccess"]).is_some() {
            return None;
        }
        let index = first(object.list(&RESULTS), &["adminAccess"])?;
        return Some(format!("{}[{index}].adminAccess", RESULTS.join(".")));
    }
    let requests = match object.list(&["spec", "devices", "requests"]) {
        [] => object.list(&["spec", "spec", "devices", "requests"]),
        requests => requests,
    };
    let index = first(requests, &["exactly", "adminAccess"])?;
    Some(format!("spec.devices.requests[{index}].adminAccess"))
}

impl DevicePermissions {
    async fn admin_access(&self, attributes: &Attributes, field: &str) -> Result<Option<FieldError>, Status> {
        let name = &attributes.namespace;
        let namespace = self.reader.get_latest("", "namespaces", "", name).await?;
        let label = namespace.as_ref().and_then(|found| found.label(ADMIN_LABEL));
        Ok((label != Some("true")).then(|| {
            let detail =
                format!("admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace");
            FieldError::forbidden(&FieldPath::root(field), detail)
        }))
    }

    /// Returns the reason for the denial if the user is allowed none of the queries, and otherwise `None`.
    fn may_not<'q>(&self, user: &UserInfo, queries: impl Iterator<Item = AccessQuery<'q>>) -> Option<String> {
        let mut rejection = None;
        for query in queries {
            match self.authorization.require(user, &query) {
                Ok(()) => return None,
                Err(status) => rejection = rejection.or(Some(status.message)),
            }
        }
        rejection
    }

    fn binding(&self, attributes: &Attributes, object: &Value, old: &Value) -> Option<FieldError> {
        let changed = |field: &str| object.field(&["status", field]) != old.field(&["status", field]);
        if !changed("allocation") && !changed("reservedFor") {
            return None;
        }
        let verb = attributes.verb;
        let queries = std::iter::once(query(attributes, verb, "binding", "", ""));
        let rejection = self.may_not(&attributes.user, queries)?;
        let detail = format!(
            "changing status.allocation or status.reservedFor requires resource=\"resourceclaims/binding\", \
             verb=\"{verb}\" permission: {rejection}"
        );
        Some(FieldError::forbidden(&FieldPath::root("status.allocation"), detail))
    }

    fn device_status(&self, attributes: &Attributes, object: &Value, old: &Value) -> Vec<FieldError> {
        if object.field(&["status", "allocation"]).is_none() {
            return Vec::new();
        }
        let user = &attributes.user;
        let prefixes: &[&str] =
            if is_on_node_of(user, object) { &["associated-node:", "arbitrary-node:"] } else { &["arbitrary-node:"] };
        let verbs: Vec<String> = prefixes.iter().map(|prefix| format!("{prefix}{}", attributes.verb)).collect();
        let namespace = &attributes.namespace;
        let refuse = |driver: &str| {
            let queries = verbs.iter().map(|verb| query(attributes, verb, "driver", namespace, driver));
            let rejection = self.may_not(user, queries)?;
            let detail = format!(
                "changing status.devices requires resource=\"resourceclaims/driver\", verb=\"[{}]\" permission: {rejection}",
                verbs.join(" ")
            );
            Some(FieldError::forbidden(&FieldPath::root("status.devices"), detail))
        };
        changed_drivers(object, old).into_iter().filter_map(refuse).collect()
    }
}

fn query<'q>(
    attributes: &'q Attributes,
    verb: &'q str,
    subresource: &'q str,
    namespace: &'q str,
    name: &'q str,
) -> AccessQuery<'q> {
    AccessQuery {
        verb,
        is_resource: true,
        group: GROUP,
        version: &attributes.version,
        resource: CLAIMS,
        subresource,
        namespace,
        name,
        ..AccessQuery::default()
    }
}

/// Returns the drivers of the devices whose status was added, removed or changed.
fn changed_drivers<'o>(object: &'o Value, old: &'o Value) -> BTreeSet<&'o str> {
    let devices = |object: &'o Value| object.list(&["status", "devices"]);
    let (new, old) = (devices(object), devices(old));
    let added = new.iter().filter(|device| !old.contains(device));
    let removed = old.iter().filter(|device| !new.contains(device));
    added.chain(removed).map(|device| device.text(&["driver"])).collect()
}

/// Returns whether the user is a service account on the single node whose devices are allocated to the claim.
fn is_on_node_of(user: &UserInfo, claim: &Value) -> bool {
    let terms = claim.list(&["status", "allocation", "nodeSelector", "nodeSelectorTerms"]);
    let [term] = terms else {
        return false;
    };
    let [field] = term.list(&["matchFields"]) else {
        return false;
    };
    let names_node = term.list(&["matchExpressions"]).is_empty()
        && field.text(&["key"]) == "metadata.name"
        && field.text(&["operator"]) == "In";
    match (field.list(&["values"]), user.extra.get(NODE_NAME).map(Vec::as_slice)) {
        ([node], Some([own])) => names_node && node == own && user.name.starts_with("system:serviceaccount:"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use api_client::fake::Objects;
    use serde_json::json;

    use super::*;
    use crate::plugins::admission_plugins;
    use crate::testing::admission_context;

    async fn write(objects: &Arc<Objects>, resource: &str, object: Value, old: Option<Value>) -> Result<(), String> {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let operation = match old {
            Some(_) => Operation::Update,
            None => Operation::Create,
        };
        let user = UserInfo { name: "jane".into(), ..UserInfo::default() };
        let attributes = Attributes {
            operation,
            verb: "update",
            group: GROUP.into(),
            version: "v1".into(),
            resource: resource.into(),
            subresource: subresource.into(),
            namespace: "default".into(),
            object: Some(object),
            old: old.map(Arc::new),
            user: Arc::new(user),
            ..Attributes::default()
        };
        for plugin in admission_plugins(&admission_context(objects)) {
            if plugin.name() == "DevicePermissions" && plugin.handles(&attributes) {
                return plugin.validate(&attributes).await.map_err(|s| s.message);
            }
        }
        panic!("nobody looks");
    }

    fn allow(objects: &Objects, resource: &str, verb: &str) {
        let group = "rbac.authorization.k8s.io";
        let rule = json!({"verbs": [verb], "apiGroups": [GROUP], "resources": [resource]});
        let role = json!({"metadata": {"name": resource}, "rules": [rule]});
        let binding = json!({
            "metadata": {"name": resource},
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": resource},
            "subjects": [{"kind": "User", "name": "jane", "apiGroup": group}],
        });
        objects.put(group, "clusterroles", role);
        objects.put(group, "clusterrolebindings", binding);
    }

    #[tokio::test]
    async fn admin_access_to_devices_requires_the_namespace_label() {
        let objects = Arc::new(Objects::default());
        let request = json!({"name": "a", "exactly": {"adminAccess": true}});
        let devices = json!({"devices": {"requests": [request]}});
        let claim = json!({"spec": devices});
        let template = json!({"spec": {"spec": devices}});
        let namespace = |value: &str| json!({"metadata": {"name": "default", "labels": {ADMIN_LABEL: value}}});
        objects.put("", "namespaces", namespace("false"));
        for (resource, object) in [(CLAIMS, &claim), ("resourceclaimtemplates", &template)] {
            let rejection = write(&objects, resource, object.clone(), None).await;
            assert!(rejection.expect_err("no label").contains("spec.devices.requests[0].adminAccess: Forbidden"));
        }
        let results = json!({"status": {"allocation": {"devices": {"results": [{"adminAccess": true}]}}}});
        let none = Some(json!({}));
        allow(&objects, "resourceclaims/binding", "update");
        let rejection = write(&objects, "resourceclaims/status", results.clone(), none.clone()).await;
        rejection.expect_err("no label");
        objects.put("", "namespaces", namespace("true"));
        write(&objects, CLAIMS, claim, None).await.expect("has the label");
        let outcome = write(&objects, "resourceclaims/status", results, none).await;
        outcome.expect("has the label");
    }

    #[tokio::test]
    async fn binding_a_resource_claim_and_writing_its_device_status_need_separate_permissions() {
        let objects = Arc::new(Objects::default());
        let status = |users: Value, devices: Value| json!({"status": {"allocation": {"devices": {}}, "reservedFor": users, "devices": devices}});
        let none = || json!([]);
        let old = || Some(status(none(), none()));
        let ask = |object: Value| write(&objects, "resourceclaims/status", object, old());
        let reserved = status(json!([{"name": "pod"}]), none());
        let reported = status(none(), json!([{"driver": "d", "device": "a"}]));
        ask(status(none(), none())).await.expect("changes nothing");
        ask(reserved.clone()).await.expect_err("does not bind");
        ask(reported.clone()).await.expect_err("is no driver");
        allow(&objects, "resourceclaims/binding", "patch");
        ask(reserved.clone()).await.expect_err("may only patch");
        allow(&objects, "resourceclaims/binding", "update");
        ask(reserved).await.expect("binds");
        ask(reported.clone()).await.expect_err("is no driver");
        allow(&objects, "resourceclaims/driver", "arbitrary-node:patch");
        ask(reported.clone()).await.expect_err("may only patch");
        allow(&objects, "resourceclaims/driver", "arbitrary-node:update");
        ask(reported).await.expect("is a driver");
    }
}
