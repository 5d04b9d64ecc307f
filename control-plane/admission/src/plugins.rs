//! The admission plugins in upstream's order. Each plugin has its own file, and one row in the table `PLUGINS`.
//!
//! Plugins read the cluster's state from the watch caches. The quota usage that ResourceQuota computes is committed together with the
//! admitted object. Plugins know neither HTTP nor the store, and pass the kinds that they do not handle unchanged.
//!
//! Upstream: `pkg/kubeapiserver/options/plugins.go`.

mod activation;
mod always_pull_images;
mod anti_affinity;
mod certificates;
mod claim_resize;
mod default_ingress_class;
mod default_storage_class;
mod default_tolerations;
mod device_permissions;
mod event_rate_limit;
mod exempt;
mod expression;
mod extended_resource_toleration;
mod external_ips;
mod image_policy;
mod limit_ranger;
mod manifests;
mod matching;
mod namespace_lifecycle;
mod node_restriction;
mod options;
mod owner_references;
mod param_permissions;
mod pod_node_selector;
mod pod_resize;
mod pod_security;
mod pod_toleration_restriction;
mod pod_topology_labels;
mod policies;
mod priority;
mod rbac_escalation;
mod resource_quota;
mod runtime_class;
mod service_account;
mod storage_protection;
mod taint_nodes;
mod versioned_attributes;
mod webhooks;

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Status};
use auth::Authorization;
use serde_json::{Value, json};

use crate::interfaces::{Admission, Attributes, ObjectInterfaces, Operation};
use crate::webhook::WebhookServers;

pub use default_tolerations::DefaultTolerations;
pub use node_restriction::is_forbidden_node_label;
pub use node_restriction::mirror_pod::api_reference as pod_api_reference;
pub use options::AdmissionOptions;
pub use resource_quota::run_quota_controller;

/// The dependencies from which the admission plugins are constructed.
#[derive(Clone)]
pub struct AdmissionContext {
    pub reader: Arc<dyn ObjectReader>,
    pub authorization: Authorization,
    pub default_tolerations: DefaultTolerations,
    pub options: AdmissionOptions,
    pub interfaces: Arc<dyn ObjectInterfaces>,
    pub webhook_servers: Arc<WebhookServers>,
}

type Row = fn(&AdmissionContext) -> Arc<dyn Admission>;

/// All admission plugins, in the order in which they run.
const PLUGINS: [Row; 38] = [
    |c| Arc::new(namespace_lifecycle::NamespaceLifecycle::new(c.reader.clone())),
    |_| Arc::new(anti_affinity::LimitPodHardAntiAffinityTopology),
    |c| Arc::new(limit_ranger::LimitRanger { reader: c.reader.clone() }),
    |c| Arc::new(service_account::ServiceAccount { reader: c.reader.clone() }),
    |c| {
        Arc::new(node_restriction::NodeRestriction { reader: c.reader.clone(), authorization: c.authorization.clone() })
    },
    |_| Arc::new(taint_nodes::TaintNodesByCondition),
    |_| Arc::new(always_pull_images::AlwaysPullImages),
    |c| Arc::new(image_policy::ImagePolicyWebhook::new(c.options.image_policy.clone())),
    |c| Arc::new(pod_security::PodSecurity { configuration: c.options.pod_security.clone(), reader: c.reader.clone() }),
    |c| {
        Arc::new(pod_node_selector::PodNodeSelector {
            reader: c.reader.clone(),
            configuration: c.options.node_selectors.clone(),
        })
    },
    |c| Arc::new(priority::Priority { reader: c.reader.clone() }),
    |c| {
        let defaults = c.default_tolerations;
        Arc::new(default_tolerations::DefaultTolerationSeconds(defaults))
    },
    |c| {
        Arc::new(pod_toleration_restriction::PodTolerationRestriction {
            reader: c.reader.clone(),
            configuration: c.options.tolerations.clone(),
        })
    },
    |c| Arc::new(event_rate_limit::EventRateLimit::new(&c.options.event_limits)),
    |_| Arc::new(extended_resource_toleration::ExtendedResourceToleration),
    |c| Arc::new(default_storage_class::DefaultStorageClass { reader: c.reader.clone() }),
    |_| Arc::new(storage_protection::StorageObjectInUseProtection),
    |c| {
        Arc::new(owner_references::OwnerReferencesPermissionEnforcement {
            authorization: c.authorization.clone(),
            interfaces: c.interfaces.clone(),
        })
    },
    |c| Arc::new(claim_resize::PersistentVolumeClaimResize { reader: c.reader.clone() }),
    |c| Arc::new(runtime_class::RuntimeClass { reader: c.reader.clone() }),
    |c| Arc::new(certificates::CertificateApproval { authorization: c.authorization.clone() }),
    |c| Arc::new(certificates::CertificateSigning { authorization: c.authorization.clone() }),
    |c| Arc::new(certificates::ClusterTrustBundleAttest { authorization: c.authorization.clone() }),
    |_| Arc::new(certificates::CertificateSubjectRestriction),
    |c| Arc::new(default_ingress_class::DefaultIngressClass { reader: c.reader.clone() }),
    |_| Arc::new(external_ips::DenyServiceExternalIps),
    |c| Arc::new(pod_topology_labels::PodTopologyLabels { reader: c.reader.clone() }),
    |c| Arc::new(pod_resize::PodResizeValidator { reader: c.reader.clone() }),
    |c| Arc::new(policies::MutatingPolicies::new(c)),
    |c| Arc::new(webhooks::MutatingWebhooks::new(c)),
    // Who asks is what the server knows, whatever a webhook made of it.
    |_| Arc::new(certificates::CertificateRequester),
    |c| Arc::new(certificates::PodCertificateSigning { authorization: c.authorization.clone() }),
    |c| Arc::new(policies::ValidatingPolicies::new(c)),
    |c| Arc::new(webhooks::ValidatingWebhooks::new(c)),
    |c| {
        let (authorization, rbac) = (c.authorization.clone(), c.authorization.rbac().clone());
        Arc::new(rbac_escalation::RbacEscalation { authorization, rbac })
    },
    |c| {
        Arc::new(param_permissions::ParamPermissions {
            reader: c.reader.clone(),
            authorization: c.authorization.clone(),
            interfaces: c.interfaces.clone(),
        })
    },
    |c| {
        Arc::new(device_permissions::DevicePermissions {
            reader: c.reader.clone(),
            authorization: c.authorization.clone(),
        })
    },
    |c| {
        Arc::new(resource_quota::ResourceQuota::new(c.reader.clone()).with_limited(c.options.limited_resources.clone()))
    },
];

/// Creates the ResourceQuota admission plugin on its own. The plugin computes quota usage from the objects that `reader` provides.
pub fn resource_quota(reader: Arc<dyn ObjectReader>) -> Arc<dyn Admission> {
    Arc::new(resource_quota::ResourceQuota::new(reader))
}

/// The plugins that are enabled, in order.
pub fn admission_plugins(context: &AdmissionContext) -> Vec<Arc<dyn Admission>> {
    let all = PLUGINS.iter().map(|row| row(context));
    all.filter(|plugin| context.options.is_enabled(plugin.name())).collect()
}

/// Whether a request creates or updates this resource of the core group.
fn writes(attributes: &Attributes, resource: &str) -> bool {
    attributes.is("", resource) && matches!(attributes.operation, Operation::Create | Operation::Update)
}

const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    CONTAINER_LISTS.into_iter().flat_map(|list| pod.list(&["spec", list]))
}

/// Returns the request's Namespace object. On a cache miss it reads the latest state, in case the namespace was just created.
async fn namespace_of(reader: &dyn ObjectReader, attributes: &Attributes) -> Result<Arc<Value>, Status> {
    let name = &attributes.namespace;
    let found = match reader.get("", "namespaces", "", name) {
        None => reader.get_latest("", "namespaces", "", name).await?,
        cached => cached,
    };
    found.ok_or_else(|| Status::not_found("", "namespaces", name))
}

/// Builds a plugin's 403 Forbidden status for the request's object.
fn forbid(attributes: &Attributes, reason: impl std::fmt::Display) -> Status {
    let object = attributes.object.as_ref();
    let text = |path: &[&str]| object.map(|o| o.text(path).to_owned()).filter(|t| !t.is_empty());
    let name = Some(attributes.name.clone())
        .filter(|n| !n.is_empty())
        .or_else(|| text(&["metadata", "generateName"]))
        .or_else(|| text(&["metadata", "name"]))
        .unwrap_or_else(|| "Unknown".into());
    Status::forbidden(&attributes.group, &attributes.resource, &name, reason)
}

/// Appends an item to a JSON list, and creates the list if it is missing.
fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = json!([item]),
    }
}

/// Joins several error messages into one, as upstream does.
fn aggregate(mut errors: Vec<String>) -> Option<String> {
    let mut seen = std::collections::HashSet::new();
    errors.retain(|e| seen.insert(e.clone()));
    match errors.len() {
        0 => None,
        1 => errors.pop(),
        _ => Some(format!("[{}]", errors.join(", "))),
    }
}

#[cfg(test)]
mod tests;
