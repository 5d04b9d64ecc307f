//! OwnerReferencesPermissionEnforcement: users cannot make the garbage collector delete or keep objects that they could not delete or keep
//! themselves.
//!
//! Upstream: `plugin/pkg/admission/gc`.

use std::collections::HashSet;
use std::sync::Arc;

use api_machinery::{ObjectExt, Status};
use auth::{AccessQuery, Authorization};
use dyn_async::dyn_async;
use serde_json::Value;

use super::forbid;
use crate::interfaces::{Admission, Attributes, GroupVersionKind, ObjectInterfaces, Operation};

pub(super) struct OwnerReferencesPermissionEnforcement {
    pub(super) authorization: Authorization,
    pub(super) interfaces: Arc<dyn ObjectInterfaces>,
}

fn owners(object: Option<&Value>) -> &[Value] {
    object.map_or(&[], |object| object.list(&["metadata", "ownerReferences"]))
}

fn blocking(object: Option<&Value>) -> impl Iterator<Item = &Value> {
    owners(object).iter().filter(|owner| owner.flag(&["blockOwnerDeletion"]))
}

impl OwnerReferencesPermissionEnforcement {
    fn require(&self, attributes: &Attributes, query: &AccessQuery<'_>, message: &str) -> Result<(), Status> {
        let decision = self.authorization.decide(&attributes.user, query);
        if decision.is_allowed() {
            Ok(())
        } else {
            Err(forbid(attributes, format!("{message}: {}, <nil>", decision.reason)))
        }
    }

    fn may_block(&self, attributes: &Attributes, owner: &Value) -> Result<(), Status> {
        let any = AccessQuery {
            verb: "update",
            is_resource: true,
            group: "*",
            version: "*",
            resource: "*",
            subresource: "finalizers",
            name: "*",
            ..AccessQuery::default()
        };
        if self.authorization.decide(&attributes.user, &any).is_allowed() {
            return Ok(());
        }
        let (api_version, kind) = (owner.text(&["apiVersion"]), owner.text(&["kind"]));
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let wanted = GroupVersionKind {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            kind: kind.to_owned().into(),
        };
        let Some((mapping, is_namespaced)) = self.interfaces.resource_of(&wanted) else {
            let reason = format!("cannot find RESTMapping for APIVersion {api_version} Kind {kind}");
            return Err(forbid(attributes, format!("cannot set blockOwnerDeletion in this case because {reason}")));
        };
        let namespace = if is_namespaced { &attributes.namespace } else { "" };
        let query =
            AccessQuery { group, version, resource: &mapping.resource, namespace, name: owner.text(&["name"]), ..any };
        let message =
            "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on";
        self.require(attributes, &query, message)
    }
}

#[dyn_async]
impl Admission for OwnerReferencesPermissionEnforcement {
    fn name(&self) -> &'static str {
        "OwnerReferencesPermissionEnforcement"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        matches!(attributes.operation, Operation::Create | Operation::Update)
            && !attributes.is("", "pods/status")
            && owners(attributes.object.as_ref()) != owners(attributes.old.as_deref())
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        if attributes.operation == Operation::Update {
            let Attributes { group, version, resource, subresource, namespace, name, .. } = attributes;
            let query = AccessQuery {
                verb: "delete",
                is_resource: true,
                group,
                version,
                resource,
                subresource,
                namespace,
                name,
                ..AccessQuery::default()
            };
            self.require(attributes, &query, "cannot set an ownerRef on a resource you can't delete")?;
        }
        let before: HashSet<_> = blocking(attributes.old.as_deref()).map(|owner| &owner["uid"]).collect();
        let mut new = blocking(attributes.object.as_ref()).filter(|owner| !before.contains(&owner["uid"]));
        new.try_for_each(|owner| self.may_block(attributes, owner))
    }
}
