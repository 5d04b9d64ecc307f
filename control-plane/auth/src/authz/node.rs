//! The node authorizer: a node may read the objects that its pods refer to, and write its own objects.
//!
//! Relations are computed from the watch caches on demand. Permissions that apply to all objects of a kind are in the role `system:node`.
//! The finer rules (which object a node may change) belong to the NodeRestriction admission plugin.
//!
//! Upstream: `plugin/pkg/auth/authorizer/node`.

use std::sync::Arc;

use api_client::{AdminKind, ObjectReader};
use api_machinery::{FieldSelector, Referent};
use api_machinery::{is_mirror, pod_names, volume_names_secret};
use features::{Features, Gate};
use serde_json::Value;

use super::AccessQuery;
use crate::identity::{Decision, UserInfo};
use crate::rbac::{PolicyRule, bootstrap_objects};

const USER_PREFIX: &str = "system:node:";
const GROUP: &str = "system:nodes";
const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The relation between a node and an object that allows the node to read that object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    /// A pod on the node refers to the object.
    Named(Referent),
    /// The node may access a PersistentVolume because it is bound to a claim that a pod on the node uses.
    Volume,
    /// The node may access the object because the object's spec names that node. The fields are the API group and the plural of the
    /// object's resource.
    OnNode(&'static str, &'static str),
}

const SECRET: Relation = Relation::Named(Referent::Secret);
const CONFIG_MAP: Relation = Relation::Named(Referent::ConfigMap);
const CLAIM: Relation = Relation::Named(Referent::PersistentVolumeClaim);
const SERVICE_ACCOUNT: Relation = Relation::Named(Referent::ServiceAccount);
const RESOURCE_CLAIM: Relation = Relation::Named(Referent::ResourceClaim);
const POD: Relation = Relation::OnNode("", "pods");
const ATTACHMENT: Relation = Relation::OnNode("storage.k8s.io", "volumeattachments");
const RESOURCE_SLICE: Relation = Relation::OnNode("resource.k8s.io", "resourceslices");
const CERTIFICATE_REQUEST: Relation = Relation::OnNode("certificates.k8s.io", "podcertificaterequests");

/// Returns the node's name if the user is a node, and `None` otherwise.
pub fn node_name(user: &UserInfo) -> Option<&str> {
    user.name.strip_prefix(USER_PREFIX).filter(|_| user.is_in_group(GROUP))
}

pub(super) struct NodeAuthorizer {
    reader: Arc<dyn ObjectReader>,
    /// The RBAC rules of the ClusterRole `system:node`.
    rules: Vec<PolicyRule>,
    features: Features,
}

fn refuse(reason: impl Into<String>) -> Decision {
    Decision::no_opinion(reason)
}

fn allow() -> Decision {
    Decision::allow("")
}

impl NodeAuthorizer {
    pub(super) fn new(reader: Arc<dyn ObjectReader>, features: Features) -> Self {
        let role =
            bootstrap_objects(features).into_iter().find(|o| o.resource == "clusterroles" && o.name == "system:node");
        let rules = role.and_then(|mut role| serde_json::from_value(role.object["rules"].take()).ok());
        Self { reader, rules: rules.expect("the bootstrap policy has the role of nodes"), features }
    }

    pub(super) fn decide(&self, user: &UserInfo, query: &AccessQuery<'_>) -> Decision {
        let Some(node) = node_name(user) else {
            return refuse("");
        };
        if node.is_empty() {
            return refuse(format!("unknown node for user {:?}", user.name));
        }
        if query.is_resource {
            match (query.group, query.resource) {
                ("", "secrets") => return self.read(node, query, SECRET),
                ("", "configmaps") => return self.read(node, query, CONFIG_MAP),
                ("", "persistentvolumeclaims") if query.subresource == "status" => {
                    return match query.verb {
                        "update" | "patch" => self.related(node, query, CLAIM),
                        _ => refuse("can only get/update/patch this type"),
                    };
                }
                ("", "persistentvolumeclaims") => return self.claim(node, query),
                ("", "persistentvolumes") => return self.get(node, query, Relation::Volume),
                ("resource.k8s.io", "resourceclaims") => {
                    return self.get(node, query, RESOURCE_CLAIM);
                }
                ("storage.k8s.io", "volumeattachments") => {
                    return self.get(node, query, ATTACHMENT);
                }
                ("", "serviceaccounts") => return self.service_account(node, query),
                ("coordination.k8s.io", "leases") => return lease(node, query),
                ("storage.k8s.io", "csinodes") => return csi_node(node, query),
                ("resource.k8s.io", "resourceslices") => return self.resource_slice(node, query),
                ("certificates.k8s.io", "podcertificaterequests")
                    if self.features.enabled(Gate::PodCertificateRequest) =>
                {
                    return self.certificate_request(node, query);
                }
                ("", "nodes") => return own_node(node, query),
                ("", "pods") => return self.pod(node, query),
                _ => {}
            }
        }
        if self.rules.iter().any(|rule| rule.allows(query)) { allow() } else { refuse("") }
    }

    fn read(&self, node: &str, query: &AccessQuery<'_>, relation: Relation) -> Decision {
        if !matches!(query.verb, "get" | "list" | "watch") {
            return refuse("can only read resources of this type");
        }
        if !query.subresource.is_empty() {
            return refuse("cannot read subresource");
        }
        if query.namespace.is_empty() {
            return refuse("can only read namespaced object of this type");
        }
        self.related(node, query, relation)
    }

    /// Authorizes access to a PersistentVolumeClaim. Upstream's kubelet only gets claims. Nodes here may also watch a single claim, so that
    /// they need not poll to learn that it is bound or resized.
    fn claim(&self, node: &str, query: &AccessQuery<'_>) -> Decision {
        let is_single = !query.name.is_empty() && query.subresource.is_empty();
        if is_single && matches!(query.verb, "list" | "watch") {
            return self.related(node, query, CLAIM);
        }
        self.get(node, query, CLAIM)
    }

    fn get(&self, node: &str, query: &AccessQuery<'_>, relation: Relation) -> Decision {
        if query.verb != "get" {
            return refuse("can only get individual resources of this type");
        }
        if !query.subresource.is_empty() {
            return refuse("cannot get subresource");
        }
        self.related(node, query, relation)
    }

    fn service_account(&self, node: &str, query: &AccessQuery<'_>) -> Decision {
        if query.verb == "get" && query.subresource.is_empty() {
            return self.read(node, query, SERVICE_ACCOUNT);
        }
        if query.verb != "create" || query.name.is_empty() {
            return refuse("can only create tokens for individual service accounts");
        }
        if query.subresource != "token" {
            return refuse("can only create token subresource of serviceaccount");
        }
        self.related(node, query, SERVICE_ACCOUNT)
    }

    fn resource_slice(&self, node: &str, query: &AccessQuery<'_>) -> Decision {
        if !query.subresource.is_empty() {
            return refuse("cannot authorize ResourceSlice subresources");
        }
        match query.verb {
            "create" => allow(),
            "get" | "update" | "patch" | "delete" => self.related(node, query, RESOURCE_SLICE),
            "watch" | "list" | "deletecollection" if selects(query.field_selector, "spec.nodeName", node) => allow(),
            "watch" | "list" | "deletecollection" => {
                refuse("can only list/watch/deletecollection resourceslices with nodeName field selector")
            }
            _ => refuse(
                "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, \
                 delete, deletecollection",
            ),
        }
    }

    fn certificate_request(&self, node: &str, query: &AccessQuery<'_>) -> Decision {
        if !query.subresource.is_empty() {
            return refuse("nodes may not access the status subresource of PodCertificateRequests");
        }
        match query.verb {
            // NodeRestriction checks the pod that the request is for.
            "create" => allow(),
            "get" => self.related(node, query, CERTIFICATE_REQUEST),
            "list" | "watch" if selects(query.field_selector, "spec.nodeName", node) => allow(),
            "list" | "watch" => refuse("can only list/watch podcertificaterequests with nodeName field selector"),
            verb => refuse(format!("nodes may not {verb} podcertificaterequests")),
        }
    }

    fn pod(&self, node: &str, query: &AccessQuery<'_>) -> Decision {
        match (query.subresource, query.verb) {
            ("", "get") => self.get(node, query, POD),
            ("", "list" | "watch") if selects(query.field_selector, "spec.nodeName", node) => allow(),
            ("", "list" | "watch") if !query.name.is_empty() => self.related(node, query, POD),
            ("", "list" | "watch") => refuse("can only list/watch pods with spec.nodeName field selector"),
            // Which pods is NodeRestriction's matter.
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => allow(),
            _ => refuse(""),
        }
    }

    fn related(&self, node: &str, query: &AccessQuery<'_>, relation: Relation) -> Decision {
        if query.name.is_empty() {
            return refuse("No Object name found");
        }
        if self.is_related(node, relation, query.namespace, query.name) {
            allow()
        } else {
            refuse(format!("no relationship found between node '{node}' and this object"))
        }
    }

    fn is_related(&self, node: &str, relation: Relation, namespace: &str, name: &str) -> bool {
        match relation {
            Relation::OnNode(group, plural) => {
                let object = self.reader.get(group, plural, namespace, name);
                object.is_some_and(|o| o["spec"]["nodeName"] == node)
            }
            Relation::Volume => {
                let volume = self.reader.get("", "persistentvolumes", "", name);
                volume.is_some_and(|volume| self.mounts(node, &volume))
            }
            Relation::Named(referent) => {
                self.some_pod(node, referent, namespace, name)
                    || (referent == Referent::Secret && self.some_volume(node, namespace, name))
            }
        }
    }

    fn some_pod(&self, node: &str, referent: Referent, namespace: &str, name: &str) -> bool {
        let names = |pod: &Value| !is_mirror(pod) && pod_names(pod, referent, name);
        self.reader.any_pod_on(node, namespace, name, &names)
    }

    /// Returns whether a pod on `node` uses the PersistentVolumeClaim to which `volume` is bound.
    fn mounts(&self, node: &str, volume: &Value) -> bool {
        let claim = &volume["spec"]["claimRef"];
        let (namespace, name) = (claim["namespace"].as_str(), claim["name"].as_str());
        namespace
            .zip(name)
            .is_some_and(|(namespace, name)| self.some_pod(node, Referent::PersistentVolumeClaim, namespace, name))
    }

    /// Returns whether a PersistentVolume that one of the pods on `node` uses refers to the Secret `namespace/name`.
    fn some_volume(&self, node: &str, namespace: &str, name: &str) -> bool {
        let volumes = self.reader.list_naming(AdminKind::PERSISTENT_VOLUMES, name);
        volumes.iter().any(|v| volume_names_secret(v, namespace, name) && self.mounts(node, v))
    }
}

fn lease(node: &str, query: &AccessQuery<'_>) -> Decision {
    if !matches!(query.verb, "get" | "create" | "update" | "patch" | "delete") {
        return refuse("can only get, create, update, patch, or delete a node lease");
    }
    if query.namespace != LEASE_NAMESPACE {
        return refuse(format!("can only access leases in the {LEASE_NAMESPACE:?} system namespace"));
    }
    if query.verb != "create" && query.name != node {
        return refuse("can only access node lease with the same name as the requesting node");
    }
    allow()
}

fn csi_node(node: &str, query: &AccessQuery<'_>) -> Decision {
    if !matches!(query.verb, "get" | "create" | "update" | "patch" | "delete") {
        return refuse("can only get, create, update, patch, or delete a CSINode");
    }
    if !query.subresource.is_empty() {
        return refuse("cannot authorize CSINode subresources");
    }
    if query.verb != "create" && query.name != node {
        return refuse("can only access CSINode with the same name as the requesting node");
    }
    allow()
}

fn own_node(node: &str, query: &AccessQuery<'_>) -> Decision {
    match (query.subresource, query.verb) {
        // Which node is NodeRestriction's matter.
        ("", "create" | "update" | "patch") | ("status", "update" | "patch") => allow(),
        ("", "get" | "list" | "watch") if query.name == node => allow(),
        ("", "get" | "list" | "watch") if query.name.is_empty() => {
            refuse(format!("node '{node}' cannot read all nodes, only its own Node object"))
        }
        ("", "get" | "list" | "watch") => {
            refuse(format!("node '{node}' cannot read '{}', only its own Node object", query.name))
        }
        _ => refuse(""),
    }
}

fn selects(selector: &str, field: &str, value: &str) -> bool {
    FieldSelector::parse(selector).is_ok_and(|s| s.required_value(field) == Some(value))
}

#[cfg(test)]
mod tests;
