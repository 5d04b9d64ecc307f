//! Maps IP addresses to the pods that have them. It does no I/O.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use network_policy::Pod;

use super::cluster::Cluster;
use super::sandboxes::Sandbox;

/// A pod of this node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LocalPod {
    pub(super) uid: String,
    pub(super) namespace: String,
    /// The Pod as the masters' NetworkPolicy stream describes it or, until the stream has it, as the agent itself knows it. It is `None` if
    /// only the container runtime knows the pod.
    pub(super) pod: Option<Pod>,
}

/// The pods of this node, keyed by address.
pub(super) type LocalPods = BTreeMap<IpAddr, LocalPod>;

/// Returns this node's pods by IP address. If the sources disagree about an address, the container runtime's `sandboxes` take precedence,
/// then the pods that the agent runs (`own`, the newest last), and then the pods in the API.
pub(super) fn local_pods(cluster: &Cluster, own: &[Arc<Pod>], sandboxes: &[Sandbox]) -> LocalPods {
    let own = || own.iter().map(Arc::as_ref);
    let pods = own().chain(cluster.local_pods());
    let pods: HashMap<&str, &Pod> = pods.map(|pod| (pod.uid.as_str(), pod)).collect();
    let seen = own().map(|pod| (&pod.uid, &pod.key.namespace, &pod.ips));
    let recorded = (sandboxes.iter()).map(|one| (&one.uid, &one.namespace, &one.ips));
    let seen: Vec<_> = seen.chain(recorded).collect();
    let told = cluster.local_pods();
    let told = told.filter(|pod| seen.iter().all(|(uid, ..)| **uid != pod.uid));
    let told = told.map(|pod| (&pod.uid, &pod.key.namespace, &pod.ips));
    let mut local = LocalPods::new();
    for (uid, namespace, ips) in told.chain(seen.iter().copied()) {
        let pod = || LocalPod {
            uid: uid.clone(),
            namespace: namespace.clone(),
            pod: pods.get(uid.as_str()).map(|pod| (*pod).clone()),
        };
        local.extend(ips.iter().map(|ip| (*ip, pod())));
    }
    local
}

/// A lookup from addresses to the pods of the whole cluster. An address of a local pod is never attributed to another node's pod.
#[derive(Clone, Copy)]
pub(super) struct Owners<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) local: &'a LocalPods,
}

impl<'a> Owners<'a> {
    pub(super) fn pod(self, ip: IpAddr) -> Option<&'a Pod> {
        match self.local.get(&ip) {
            Some(local) => local.pod.as_ref(),
            None => self.cluster.remote_pod(ip),
        }
    }

    pub(super) fn uid(self, ip: IpAddr) -> Option<&'a str> {
        let local = self.local.get(&ip).map(|local| local.uid.as_str());
        local.or_else(|| Some(&self.cluster.remote_pod(ip)?.uid))
    }

    /// Returns the IP addresses of all known pods, on this node and on others. An address may appear twice, and may have no Pod object.
    pub(super) fn addresses(self) -> impl Iterator<Item = IpAddr> {
        (self.local.keys().copied()).chain(self.cluster.remote_addresses())
    }
}
