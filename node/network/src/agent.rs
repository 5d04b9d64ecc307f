//! The interface that the node's network needs from the node agent that runs it.

use std::error::Error;
use std::net::IpAddr;

use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::ObjectReference;
use serde::{Deserialize, Serialize};

use crate::services::{Protocol, ServiceInfo};

/// A port of the node that leads to a pod (`hostPort`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostPort {
    /// The node address on which the host port is served, or `None` for all addresses of the node.
    pub host_ip: Option<IpAddr>,
    /// The port on the node.
    pub host_port: u16,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The address of the pod to which the host port is forwarded.
    pub pod_ip: IpAddr,
    /// The pod's port to which the host port is forwarded.
    pub container_port: u16,
}

/// The parts of the node agent that the network code uses: the container runtime, the host ports and the recording of Events.
#[dyn_async]
pub trait NodeAgent: Send + Sync {
    /// Passes the node's podCIDR to the container runtime (CRI's `UpdateRuntimeConfig`).
    async fn update_pod_cidr(&self, pod_cidr: &str) -> Result<(), Box<dyn Error + Send + Sync>>;

    /// Sets the port redirects of one of the network's components, such as those of the cluster DNS when another program uses port 53. The
    /// service proxy installs them together with the pods' host ports.
    fn set_redirects(&self, component: &str, redirects: Vec<HostPort>);

    /// Returns once a pod with `hostNetwork` has declared this port.
    async fn host_network_port_declared(&self, port: u16);

    /// Records a warning Event.
    fn record_warning(&self, about: ObjectReference, reason: &'static str, message: String);
}

/// Builds the reference by which an Event names an object of the core group. It includes the UID, because `kubectl describe` finds Events
/// by it.
pub(crate) fn reference(kind: &str, namespace: &str, name: &str, uid: &str) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some(kind.to_owned()),
        namespace: Some(namespace.to_owned()),
        name: Some(name.to_owned()),
        uid: Some(uid.to_owned()),
        ..ObjectReference::default()
    }
}

impl ServiceInfo {
    pub(crate) fn reference(&self) -> ObjectReference {
        reference("Service", &self.namespace, &self.name, &self.uid)
    }
}
