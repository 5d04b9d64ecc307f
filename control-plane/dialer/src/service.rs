//! Resolves a Service to one of its ready endpoints, chosen at random.
//!
//! Webhooks and aggregated APIs are reached this way. Only an administrator configures them, and their server must present a certificate,
//! so their Services may lead to other machines as well as to pods. Proxy requests are more restricted.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/proxy/proxy.go`.

use std::sync::Arc;

use api_machinery::{LabelSelector, ObjectExt, Status, go_quote};
use serde_json::{Value, json};

use super::{Dialer, Target};
use crate::AllowedAddress;

const DISCOVERY: &str = "discovery.k8s.io";
const SLICES: &str = "endpointslices";
/// The label on an EndpointSlice that names the Service to which it belongs.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

impl Dialer {
    /// Returns the external DNS name of a Service of type `ExternalName`, or `None` for any other Service.
    pub fn external_name(&self, namespace: &str, name: &str) -> Option<String> {
        let service = self.reader.get("", "services", namespace, name)?;
        let host = service.text(&["spec", "externalName"]);
        (service.text(&["spec", "type"]) == "ExternalName").then(|| host.to_owned())
    }

    /// Resolves a port of a Service to a target that currently serves it.
    ///
    /// # Errors
    ///
    /// Returns 404 if the Service does not exist, and 503 if it has no such port or no ready endpoint.
    pub fn service(&self, namespace: &str, name: &str, port: u16) -> Result<Target, Status> {
        let service = self.reader.get("", "services", namespace, name);
        let service = service.ok_or_else(|| Status::not_found("", "service", name))?;
        let mut ports = service.list(&["spec", "ports"]).iter();
        let found = ports.find(|p| p.number(&["port"]) == Some(port.into()));
        let found = found.ok_or_else(|| {
            let name = go_quote(name);
            Status::service_unavailable(format!("no service port {port} found for service {name}"))
        })?;
        let port_name = found.text(&["name"]);
        let mut slices = self.slices(namespace, name);
        // Random order, but the Service's primary IP family first.
        let first = random_index(slices.len());
        slices.rotate_left(first);
        let family = service.list(&["spec", "ipFamilies"]).first();
        let family = family.and_then(Value::as_str).unwrap_or_default();
        slices.sort_by_key(|slice| slice.text(&["addressType"]) != family);
        let target = slices.iter().find_map(|slice| self.ready_endpoint(slice, port_name));
        target.ok_or_else(|| {
            let name = go_quote(name);
            Status::service_unavailable(format!("no endpoints available for service {name}"))
        })
    }

    /// The EndpointSlices of a Service.
    pub fn slices(&self, namespace: &str, name: &str) -> Vec<Arc<Value>> {
        // No EndpointSlice has a name as its label that is not a valid value of a label.
        let selector = LabelSelector::from_map(json!({SERVICE_NAME: name}).as_object());
        let selector = selector.unwrap_or_else(|_| LabelSelector::nothing());
        let names = self.reader.names(DISCOVERY, SLICES, namespace, &selector);
        names.iter().filter_map(|name| self.reader.get(DISCOVERY, SLICES, namespace, name)).collect()
    }

    fn ready_endpoint(&self, slice: &Value, port: &str) -> Option<Target> {
        let mut ports = slice.list(&["ports"]).iter();
        let port = ports.find(|p| p.text(&["name"]) == port)?.number(&["port"])?;
        let port = u16::try_from(port).ok()?;
        let endpoints = slice.list(&["endpoints"]);
        let first = random_index(endpoints.len());
        let rotated = endpoints[first..].iter().chain(&endpoints[..first]);
        let ready = rotated.filter(|e| e["conditions"]["ready"].as_bool().unwrap_or(true));
        ready
            .filter_map(|endpoint| {
                let address = endpoint.list(&["addresses"]).first()?.as_str()?;
                Some(Target {
                    node: self.node_of(endpoint, address)?,
                    host: AllowedAddress::for_proxy(address).ok()?,
                    port,
                })
            })
            .next()
    }

    /// Returns the node of the pod that an endpoint refers to, or an empty string if it refers to no pod. Returns `None` if the pod is
    /// missing or does not have `address`.
    fn node_of(&self, endpoint: &Value, address: &str) -> Option<String> {
        let target = &endpoint["targetRef"];
        if target.text(&["kind"]) != "Pod" {
            return Some(String::new());
        }
        let (namespace, name) = (target.text(&["namespace"]), target.text(&["name"]));
        let pod = self.reader.get("", "pods", namespace, name)?;
        is_address_of(&pod, address).then(|| pod.text(&["spec", "nodeName"]).to_owned())
    }
}

/// Returns whether `address` is one of the IP addresses in the pod's status.
pub fn is_address_of(pod: &Value, address: &str) -> bool {
    let mut all = pod.list(&["status", "podIPs"]).iter();
    pod.text(&["status", "podIP"]) == address || all.any(|own| own.text(&["ip"]) == address)
}

fn random_index(count: usize) -> usize {
    rand::random_range(0..count.max(1))
}
