//! The addresses of this node's pods, according to the runtime. A tunnel may connect only to these and to the agent's own port. The pod
//! addresses in the API are not trusted, since clients other than this node can write them.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::Pod;
use node_core::config::AgentConfig;
use node_core::spec;
use parking_lot::Mutex;

use crate::observed::Sandbox;

/// A permitted tunnel destination of one pod: its own address, or a port on the node's address.
#[derive(Debug, PartialEq, Eq)]
enum Target {
    Own(IpAddr),
    HostPort(u16),
}

/// The addresses and host ports to which a master may connect through this node's tunnel, keyed by the uid of the pod that they belong to.
#[derive(Default)]
pub struct TunnelTargets(Mutex<HashMap<String, Vec<Target>>>);

impl TunnelTargets {
    /// Sets the addresses of this pod that a master may connect to through the node's tunnel. A pod without a ready sandbox has none.
    pub fn set(&self, pod: &Pod, sandbox: Option<&Sandbox>) {
        let targets: Vec<Target> = match sandbox.filter(|sandbox| sandbox.ready) {
            None => Vec::new(),
            Some(sandbox) if sandbox.host_network => declared_ports(pod).collect(),
            Some(sandbox) => {
                let addresses = sandbox.ips.iter().filter_map(|ip| ip.parse().ok());
                addresses.map(Target::Own).collect()
            }
        };
        let mut all = self.0.lock();
        if targets.is_empty() {
            all.remove(spec::uid(pod));
        } else if all.get(spec::uid(pod)) != Some(&targets) {
            all.insert(spec::uid(pod).to_owned(), targets);
        }
    }

    /// Removes the tunnel destinations of a pod that is gone.
    pub fn remove(&self, uid: &str) {
        self.0.lock().remove(uid);
    }

    /// Returns whether a master may open a tunnel to this address.
    pub fn allows(&self, address: SocketAddr, config: &AgentConfig) -> bool {
        let on_node = config.node_ips.contains(&address.ip());
        if on_node && address.port() == config.kubelet_port {
            return true;
        }
        let all = self.0.lock();
        let mut targets = all.values().flatten();
        targets.any(|target| match target {
            Target::Own(ip) => *ip == address.ip() && !on_node,
            Target::HostPort(port) => on_node && *port == address.port(),
        })
    }
}

/// Returns the TCP ports that the containers of a `hostNetwork` pod declare, as tunnel targets.
fn declared_ports(pod: &Pod) -> impl Iterator<Item = Target> {
    let ports = spec::all_containers(pod).flat_map(|c| c.ports.iter().flatten());
    let tcp = ports.filter(|port| matches!(port.protocol.as_deref(), None | Some("TCP")));
    tcp.filter_map(|port| u16::try_from(port.container_port).ok().map(Target::HostPort))
}

#[cfg(test)]
mod tests {
    use node_core::config::{Identity, Pem};
    use serde_json::json;

    use super::*;

    fn sandbox(host_network: bool, ready: bool) -> Sandbox {
        Sandbox {
            id: "s".into(),
            attempt: 0,
            ready,
            host_network,
            ips: vec!["10.42.1.7".into(), "fd00::7".into()],
            created_at: 0,
        }
    }

    #[test]
    fn master_can_reach_only_this_nodes_own_pods_through_the_node_tunnel() {
        let pem = || Pem::Inline(String::new());
        let identity = || Identity { cert: pem(), key: pem() };
        let node = [192, 0, 2, 5].into();
        let config = AgentConfig::new("", pem(), identity(), identity(), "n", node, "");
        let pod = json!({
            "metadata": {"uid": "u"},
            "spec": {"containers": [{"name": "c", "ports": [{"containerPort": 80}, {"containerPort": 53, "protocol": "UDP"}]}]},
            // Whoever may write a pod's status may write this.
            "status": {"podIP": "192.0.2.9", "podIPs": [{"ip": "192.0.2.9"}]},
        });
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let targets = TunnelTargets::default();
        let reached = |expect: &[&str]| {
            let all = [
                "10.42.1.7:80",
                "10.42.1.7:8080",
                "[fd00::7]:1",
                "10.42.1.8:80",
                "192.0.2.5:10250",
                "192.0.2.5:80",
                "192.0.2.5:53",
                "192.0.2.5:22",
                "192.0.2.9:80",
                "192.0.2.9:10250",
                "127.0.0.1:10250",
                "169.254.169.254:80",
            ];
            let may = |text: &&&str| targets.allows(text.parse().expect("an address"), &config);
            let found: Vec<&str> = all.iter().filter(may).copied().collect();
            assert_eq!(found, expect);
        };
        let agent = "192.0.2.5:10250";
        reached(&[agent]);
        targets.set(&pod, Some(&sandbox(false, true)));
        reached(&["10.42.1.7:80", "10.42.1.7:8080", "[fd00::7]:1", agent]);
        targets.set(&pod, Some(&sandbox(true, true)));
        reached(&[agent, "192.0.2.5:80"]);
        targets.set(&pod, Some(&sandbox(false, false)));
        reached(&[agent]);
        targets.set(&pod, Some(&sandbox(false, true)));
        targets.remove("u");
        reached(&[agent]);
    }
}
