//! Defaulting and validation of Services. Addresses and ports are allocated elsewhere, after validation.
//!
//! Upstream: `pkg/registry/core/service`.

use api_machinery::{FieldPath, ObjectExt, ObjectMutExt};
use serde_json::{Value, json};

use super::RestStrategy;
use super::checks::Errors;
use super::ingress::entry_point_warnings;
use super::service_changes::{drop_unused, keep_allocated, mirror_cluster_ip};
use super::service_checks::{entry_points, traffic_change, validate};
use super::service_defaults::{entry_modes, spec_defaults};
use super::service_families::{address_change, address_errors, family_change};
use super::service_warnings::warnings;
use super::values::get_mut;

pub(super) struct Service;

impl RestStrategy for Service {
    fn default(&self, service: &mut Value) {
        if let Some(spec) = get_mut(service, &["spec"]) {
            spec_defaults(spec);
        }
        entry_modes(service);
    }

    fn prepare_create(&self, service: &mut Value) {
        service.set(&["status"], json!({"loadBalancer": {}}));
        mirror_cluster_ip(service, None);
        drop_internal_policy(service);
    }

    fn prepare_update(&self, service: &mut Value, old: &Value) {
        keep_allocated(service, old);
        mirror_cluster_ip(service, Some(old));
        drop_unused(service, old);
        drop_internal_policy(service);
    }

    /// Validates a new Service. If its cluster IPs are invalid, only those errors are reported, because upstream allocates them first.
    fn validate_create(&self, service: &Value, errors: &mut Errors) {
        if !address_errors(service, errors) {
            validate(service, errors);
        }
    }

    fn validate_update(&self, service: &Value, old: &Value, errors: &mut Errors) {
        if !address_errors(service, errors) {
            address_change(service, old, errors);
            family_change(service, old, errors);
            traffic_change(service, old, errors);
            validate(service, errors);
        }
    }

    fn validate_status_update(&self, service: &Value, _old: &Value, errors: &mut Errors) {
        let path = FieldPath::root("status.loadBalancer.ingress");
        entry_points(service, &path, errors);
    }

    fn warnings(&self, service: &Value, _old: Option<&Value>) -> Vec<String> {
        warnings(service)
    }

    fn status_warnings(&self, service: &Value) -> Vec<String> {
        entry_point_warnings(service)
    }
}

/// Removes the `internalTrafficPolicy` of an `ExternalName` Service, which upstream hides in responses. An invalid one is left to validation.
fn drop_internal_policy(service: &mut Value) {
    let path = ["spec", "internalTrafficPolicy"];
    if !has_address(service) && matches!(service.text(&path), "Cluster" | "Local") {
        service.remove_field(&path);
    }
}

pub(super) fn service_type(service: &Value) -> &str {
    service.text(&["spec", "type"])
}

/// Returns whether the Service has cluster IPs of its own, unlike an `ExternalName` Service.
pub(super) fn has_address(service: &Value) -> bool {
    service_type(service) != "ExternalName"
}

pub(super) fn is_headless(service: &Value) -> bool {
    let ips = service.list(&["spec", "clusterIPs"]);
    matches!(ips, [ip] if ip == "None")
}

/// Returns whether clients outside the cluster can reach the Service.
pub(super) fn is_external(service: &Value) -> bool {
    let has_ips = !service.list(&["spec", "externalIPs"]).is_empty();
    match service_type(service) {
        "LoadBalancer" | "NodePort" => true,
        kind => kind == "ClusterIP" && has_ips,
    }
}

pub(super) fn has_node_ports(service: &Value) -> bool {
    matches!(service_type(service), "NodePort" | "LoadBalancer")
}

/// Returns whether the Service needs a health check node port, by which load balancers find the nodes that have an endpoint.
pub(super) fn needs_health_check(service: &Value) -> bool {
    service_type(service) == "LoadBalancer" && service.text(&["spec", "externalTrafficPolicy"]) == "Local"
}

#[cfg(test)]
mod tests;
