//! Tracks the other users of ports on the nodes: pods with a `hostPort`, and Services with a `nodePort` or `externalIPs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_client::{Change, Informer};
use k8s_openapi::api::core::v1::{Pod, Service};

use super::assign::{Port, Request, Supply};
use super::inputs::port;
use crate::context::Context;
use crate::support::{Meta, is_terminal};

/// The name of the index, in both the pod and the Service informer, of the ports that an object uses on nodes.
const INDEX: &str = "ports of nodes";

/// The Services that use a given port, keyed by the address in their `externalIPs` at which they use it. The key `None` stands for the
/// address of any node. Each list keeps at most two Services, from different namespaces, because a lookup only needs to find one Service
/// outside the requester's namespace.
type ByAddress = BTreeMap<Option<String>, Vec<Arc<Service>>>;

/// A cache of the Services that use each port at their external IPs. It lasts for one reconciliation, so that they are read once per port,
/// and not once for each Service that wants the port.
#[derive(Default)]
pub(super) struct ExternalUsers(BTreeMap<Port, ByAddress>);

pub(super) struct NodePorts {
    pods: Informer<Pod>,
    services: Informer<Service>,
}

impl NodePorts {
    /// Starts tracking the ports used on nodes. `wake` is called when a port is taken or freed.
    pub fn start(context: &Context, wake: impl Fn() + Clone + Send + Sync + 'static) -> Self {
        let (pods, services) = (context.informer::<Pod>(), context.informer::<Service>());
        pods.add_index(INDEX, host_ports);
        services.add_index(INDEX, node_ports);
        pods.on_change(on_change(host_ports, wake.clone()));
        services.on_change(on_change(node_ports, wake));
        Self { pods, services }
    }

    /// Returns the pods that use `port` as a host port, except those that the requesting Service selects. Those are no conflict, because
    /// ingress controllers often have both a host port and a Service for the same port. Nor are pods on nodes that the Service's
    /// node selector leaves out.
    pub fn pods(&self, request: &Request, port: &Port, supply: &Supply) -> Vec<Arc<Pod>> {
        let is_selected = |pod: &Pod| request.selector.iter().all(|(key, value)| pod.labels().get(key) == Some(value));
        let mut pods = self.pods.by_index(INDEX, &key(port));
        pods.retain(|pod| pod.namespace() != request.namespace || request.selector.is_empty() || !is_selected(pod));
        let node_of = |pod: &Pod| supply.nodes.get(pod.spec.as_ref()?.node_name.as_ref()?);
        pods.retain(|pod| node_of(pod).is_none_or(|node| request.selects(node)));
        pods
    }

    /// Checks whether a pod or another Service already uses `port` on the nodes, and would lose it if the LoadBalancer Service in `request`
    /// got it. Returns a description of that pod or Service, or `None` if there is none.
    pub fn user(
        &self,
        request: &Request,
        port: &Port,
        supply: &Supply,
        external: &mut ExternalUsers,
    ) -> Option<String> {
        if let Some(pod) = self.pods(request, port, supply).first() {
            return Some(format!("pod {}/{} as a hostPort", pod.namespace(), pod.name()));
        }
        let users = external
            .0
            .entry(port.clone())
            .or_insert_with(|| by_address(&self.services.by_index(INDEX, &external_key(port)), supply));
        let any_node = request.requested.is_empty().then_some(None::<String>);
        let wanted = request.requested.iter().cloned().map(Some).chain(any_node);
        let mut others = wanted.filter_map(|address| users.get(&address)).flatten();
        if let Some(other) = others.find(|other| other.namespace() != request.namespace) {
            return Some(format!("Service {}/{} at its externalIPs", other.namespace(), other.name()));
        }
        let mut services = self.services.by_index(INDEX, &key(port)).into_iter();
        let other = services.find(|other| other.namespace() != request.namespace || other.name() != request.name)?;
        Some(format!("Service {}/{} as a nodePort", other.namespace(), other.name()))
    }
}

fn by_address(services: &[Arc<Service>], supply: &Supply) -> ByAddress {
    let is_of_node = |text: &String| text.parse().is_ok_and(|ip| supply.nodes.values().any(|node| node.has(&ip)));
    let mut all = ByAddress::new();
    for service in services {
        let addresses = external_ips(service);
        let any_node = addresses.iter().any(is_of_node).then_some(None::<String>);
        for address in addresses.iter().cloned().map(Some).chain(any_node) {
            let users = all.entry(address).or_default();
            if users.len() < 2 && users.iter().all(|user| user.namespace() != service.namespace()) {
                users.push(service.clone());
            }
        }
    }
    all
}

/// Returns an informer callback that calls `wake` when the index keys of an object, as computed by `keys`, change.
pub(super) fn on_change<K>(keys: fn(&K) -> Vec<String>, wake: impl Fn()) -> impl Fn(&Change<K>) {
    move |change| {
        let before = match change {
            Change::Applied { old: Some(old), .. } => keys(old),
            _ => Vec::new(),
        };
        if before != keys(change.object()) {
            wake();
        }
    }
}

fn key((protocol, number): &Port) -> String {
    format!("{number}/{protocol}")
}

fn external_key(port: &Port) -> String {
    format!("external {}", key(port))
}

fn external_ips(service: &Service) -> &[String] {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.external_ips.as_deref()).unwrap_or_default()
}

/// Returns the host ports that a pod uses. The result is empty before the pod is scheduled and after it has finished.
fn host_ports(pod: &Pod) -> Vec<String> {
    let spec = pod.spec.iter().filter(|spec| spec.node_name.is_some() && !is_terminal(pod));
    spec.flat_map(corev1_helpers::host_ports).map(|(number, one)| key(&port(one.protocol.as_deref(), number))).collect()
}

fn node_ports(service: &Service) -> Vec<String> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let addresses = external_ips(service);
    let external = ports.clone().filter(|_| !addresses.is_empty());
    let external = external.map(|one| external_key(&port(one.protocol.as_deref(), one.port)));
    // Nobody looks the addresses up, but a change of them may free a port.
    let external = external.chain(addresses.iter().cloned());
    let ports = ports.filter_map(|one| Some(port(one.protocol.as_deref(), one.node_port?)));
    let health_check = service.spec.iter().filter_map(|spec| Some(port(None, spec.health_check_node_port?)));
    ports.chain(health_check).map(|port| key(&port)).chain(external).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn index_of_external_ips_keeps_services_of_at_most_two_namespaces_for_each_address() {
        let service = |namespace: &str| -> Arc<Service> {
            let service = json!({"metadata": {"namespace": namespace}, "spec": {"externalIPs": ["192.0.2.1"]}});
            Arc::new(serde_json::from_value(service).unwrap())
        };
        let all = by_address(&["a", "a", "b", "c"].map(service), &Supply::default());
        let users = all[&Some("192.0.2.1".to_owned())].iter();
        assert_eq!(Vec::from_iter(users.map(|user| user.namespace())), ["a", "b"]);
        assert_eq!(all.len(), 1, "no node has the address");
    }

    #[test]
    fn host_ports_of_init_containers_count_as_in_use_only_for_sidecars() {
        let ports = |port: i32| json!([{"containerPort": port, "hostPort": port}]);
        let init = json!([{"ports": ports(80)}, {"ports": ports(81), "restartPolicy": "Always"}]);
        let pod = json!({"spec": {"nodeName": "a", "initContainers": init}});
        assert_eq!(host_ports(&serde_json::from_value(pod).unwrap()), ["81/TCP"]);
    }
}
