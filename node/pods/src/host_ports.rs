//! The `hostPort`s of running pods, published to the service proxy.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use node_core::spec;
use node_network::{HostPort, Protocol};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::observed::Sandbox;

/// The host ports of pods, by pod; the service proxy watches them.
pub struct HostPorts {
    by_pod: Mutex<BTreeMap<String, Vec<HostPort>>>,
    sender: watch::Sender<Vec<HostPort>>,
    /// The ports that pods with `hostNetwork` have declared since the agent's start.
    on_host: watch::Sender<BTreeSet<i32>>,
}

impl HostPorts {
    /// Returns an empty set of host ports, and a receiver that watches it.
    pub fn new() -> (HostPorts, watch::Receiver<Vec<HostPort>>) {
        let (sender, receiver) = watch::channel(Vec::new());
        (HostPorts { by_pod: Mutex::default(), on_host: watch::Sender::default(), sender }, receiver)
    }

    /// Sets the host ports of a pod. A pod without an address has none.
    pub fn set(&self, pod: &Pod, sandbox: Option<&Sandbox>) {
        let ips = sandbox.filter(|s| s.ready && !s.host_network).map(|s| s.ips.as_slice()).unwrap_or_default();
        let ports = ips.iter().filter_map(|ip| ip.parse().ok()).flat_map(|ip| host_ports(pod, ip)).collect();
        self.replace(spec::uid(pod), ports);
    }

    /// Notes the ports on which a pod with `hostNetwork` is going to listen.
    pub fn declare(&self, pod: &Pod) {
        if pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true) {
            for port in spec::all_containers(pod).flat_map(|c| c.ports.iter().flatten()) {
                self.on_host.send_if_modified(|all| all.insert(port.container_port));
            }
        }
    }

    /// Returns once a pod with `hostNetwork` has declared this port.
    pub async fn declared_on_host(&self, port: u16) {
        let mut declared = self.on_host.subscribe();
        let _ = declared.wait_for(|all| all.contains(&i32::from(port))).await;
    }

    /// Removes the host ports of a pod that is gone.
    pub fn remove(&self, uid: &str) {
        self.replace(uid, Vec::new());
    }

    /// Sets the host ports of a service that is built into the node agent, such as the cluster DNS. `name` identifies that service.
    pub fn set_for_service(&self, name: &str, ports: Vec<HostPort>) {
        self.replace(name, ports);
    }

    fn replace(&self, uid: &str, ports: Vec<HostPort>) {
        let mut by_pod = self.by_pod.lock();
        let before = if ports.is_empty() { by_pod.remove(uid) } else { by_pod.insert(uid.to_string(), ports.clone()) };
        if before.unwrap_or_default() != ports {
            self.sender.send_replace(by_pod.values().flatten().cloned().collect());
        }
    }
}

fn host_ports(pod: &Pod, pod_ip: std::net::IpAddr) -> Vec<HostPort> {
    let ports = spec::all_containers(pod).flat_map(|c| c.ports.iter().flatten());
    ports
        .filter_map(|port| {
            let host_ip: Option<std::net::IpAddr> = port.host_ip.as_deref().and_then(|ip| ip.parse().ok());
            if host_ip.is_some_and(|ip| ip.is_ipv6() != pod_ip.is_ipv6()) {
                return None;
            }
            Some(HostPort {
                host_ip: host_ip.filter(|ip| !ip.is_unspecified()),
                host_port: u16::try_from(port.host_port?).ok().filter(|p| *p > 0)?,
                protocol: match port.protocol.as_deref() {
                    Some("UDP") => Protocol::Udp,
                    Some("SCTP") => Protocol::Sctp,
                    _ => Protocol::Tcp,
                },
                pod_ip,
                container_port: u16::try_from(port.container_port).ok()?,
            })
        })
        .collect()
}
