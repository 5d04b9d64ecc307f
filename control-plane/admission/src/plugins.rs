//! The admission plugins that every cluster has, in upstream's order: one file and one row each.
//!
//! They read the watch caches and decide. ResourceQuota has what it counts written along with the object.
//! They know neither HTTP nor the store. Kinds that are not theirs pass them untouched.
//!
//! Upstream: `pkg/kubeapiserver/options/plugins.go`.

mod activation;
mod certificates;
mod claim_resize;
mod default_ingress_class;
mod default_storage_class;
mod default_tolerations;
mod device_permissions;
mod exempt;
mod expression;
mod limit_ranger;
mod matching;
mod namespace_lifecycle;
mod node_restriction;
mod param_permissions;
mod pod_resize;
mod pod_security;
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

use crate::interfaces::{Admission, Attributes, ObjectInterfaces};
use crate::metrics::AdmissionMetrics;
use crate::webhook::WebhookServers;

pub use default_tolerations::DefaultTolerations;
pub use node_restriction::is_forbidden_node_label;
pub use node_restriction::mirror_pod::api_reference as pod_api_reference;
pub use resource_quota::run_quota_controller;

/// What plugins are made from.
#[derive(Clone)]
pub struct AdmissionContext {
    pub reader: Arc<dyn ObjectReader>,
    pub authorization: Authorization,
    pub default_tolerations: DefaultTolerations,
    pub interfaces: Arc<dyn ObjectInterfaces>,
    pub webhook_servers: Arc<WebhookServers>,
    pub metrics: AdmissionMetrics,
}

type Row = fn(&AdmissionContext) -> Arc<dyn Admission>;

/// In the order in which they run.
const PLUGINS: [Row; 28] = [
    |c| {
        Arc::new(namespace_lifecycle::NamespaceLifecycle::new(
            c.reader.clone(),
        ))
    },
    |c| {
        Arc::new(limit_ranger::LimitRanger {
            reader: c.reader.clone(),
        })
    },
    |c| {
        Arc::new(service_account::ServiceAccount {
            reader: c.reader.clone(),
        })
    },
    |c| {
        Arc::new(node_restriction::NodeRestriction {
            reader: c.reader.clone(),
            authorization: c.authorization.clone(),
        })
    },
    |_| Arc::new(taint_nodes::TaintNodesByCondition),
    |c| {
        Arc::new(pod_security::PodSecurity {
            reader: c.reader.clone(),
        })
    },
    |c| {
        Arc::new(priority::Priority {
            reader: c.reader.clone(),
        })
    },
    |c| {
        let defaults = c.default_tolerations;
        Arc::new(default_tolerations::DefaultTolerationSeconds(defaults))
    },
    |c| {
        Arc::new(default_storage_class::DefaultStorageClass {
            reader: c.reader.clone(),
        })
    },
    |_| Arc::new(storage_protection::StorageObjectInUseProtection),
    |c| {
        Arc::new(claim_resize::PersistentVolumeClaimResize {
            reader: c.reader.clone(),
        })
    },
    |c| {
        Arc::new(runtime_class::RuntimeClass {
            reader: c.reader.clone(),
        })
    },
    |c| {
        Arc::new(certificates::CertificateApproval {
            authorization: c.authorization.clone(),
        })
    },
    |c| {
        Arc::new(certificates::CertificateSigning {
            authorization: c.authorization.clone(),
        })
    },
    |c| {
        Arc::new(certificates::ClusterTrustBundleAttest {
            authorization: c.authorization.clone(),
        })
    },
    |_| Arc::new(certificates::CertificateSubjectRestriction),
    |c| {
        Arc::new(default_ingress_class::DefaultIngressClass {
            reader: c.reader.clone(),
        })
    },
    |c| {
        Arc::new(pod_topology_labels::PodTopologyLabels {
            reader: c.reader.clone(),
        })
    },
    |c| {
        Arc::new(pod_resize::PodResizeValidator {
            reader: c.reader.clone(),
        })
    },
    |c| Arc::new(policies::MutatingPolicies::new(c)),
    |c| Arc::new(webhooks::MutatingWebhooks::new(c)),
    // Who asks is what the server knows, whatever a webhook made of it.
    |_| Arc::new(certificates::CertificateRequester),
    |c| Arc::new(policies::ValidatingPolicies::new(c)),
    |c| Arc::new(webhooks::ValidatingWebhooks::new(c)),
    |c| {
        let (authorization, rbac) = (c.authorization.clone(), c.authorization.rbac().clone());
        Arc::new(rbac_escalation::RbacEscalation {
            authorization,
            rbac,
        })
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
    |c| resource_quota(c.reader.clone()),
];

/// ResourceQuota alone, over whatever is to be counted.
pub fn resource_quota(reader: Arc<dyn ObjectReader>) -> Arc<dyn Admission> {
    Arc::new(resource_quota::ResourceQuota::new(reader))
}

/// All plugins, in order.
pub fn admission_plugins(context: &AdmissionContext) -> Vec<Arc<dyn Admission>> {
    PLUGINS.iter().map(|row| row(context)).collect()
}

/// The 403 of a plugin, about the object that the request is about.
fn forbid(attributes: &Attributes, reason: impl std::fmt::Display) -> Status {
    let object = attributes.object.as_ref();
    let text = |path: &[&str]| {
        object
            .map(|o| o.text(path).to_owned())
            .filter(|t| !t.is_empty())
    };
    let name = Some(attributes.name.clone())
        .filter(|n| !n.is_empty())
        .or_else(|| text(&["metadata", "generateName"]))
        .or_else(|| text(&["metadata", "name"]))
        .unwrap_or_else(|| "Unknown".into());
    Status::forbidden(&attributes.group, &attributes.resource, &name, reason)
}

/// Appends to a list that may not be there yet.
fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = json!([item]),
    }
}

/// Several errors as one, as upstream joins them.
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
