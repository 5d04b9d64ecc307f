//! What all pods of the node share: access to the API, the runtime and the kernel. Built once, in `agent`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use node_network::{LocalNode, PolicyGate};
use tokio::sync::watch;

use crate::admission::Admitter;
use crate::config::AgentConfig;
use crate::cri::Cri;
use crate::cri::runtime_features;
use crate::events::Recorder;
use crate::images::node_credentials::NodeCredentials;
use crate::images::pull::PullRecords;
use crate::kuberuntime::container_resources::Kernel;
use crate::kuberuntime::fieldref::NodeFields;
use crate::kuberuntime::resolv::ClusterDns;
use crate::kuberuntime::user_ids::UserIds;
use crate::objects::SourceCache;
use crate::pod::host_ports::HostPorts;
use crate::pod::observed::Sandbox;
use crate::pod::spec;
use crate::pod::status::NodeFacts;
use crate::resources::allocation::Allocations;
use crate::resources::cgroups::Cgroups;
use crate::self_fence::Contact;
use crate::tunnel::TunnelTargets;
use crate::volumes::{ImageVolumes, LocalVolumes, SharedVolumes};

/// Everything that pods' workers use.
pub(crate) struct Shared {
    pub(crate) config: AgentConfig,
    pub(crate) client: kube::Client,
    pub(crate) cri: Cri,
    pub(crate) recorder: Recorder,
    pub(crate) volumes: SharedVolumes,
    pub(crate) image_volumes: ImageVolumes,
    /// The built-in driver of node-local volumes.
    pub(crate) local_volumes: LocalVolumes,
    pub(crate) sources: SourceCache,
    pub(crate) admitter: Admitter,
    pub(crate) allocations: Allocations,
    pub(crate) cgroups: Cgroups,
    pub(crate) dns: ClusterDns,
    /// What others decide about this node; changes only with that.
    pub(crate) own_node: watch::Receiver<LocalNode>,
    pub(crate) facts: NodeFacts,
    /// The node's part of the downward API; pods add their own addresses.
    pub(crate) node_fields: NodeFields,
    pub(crate) kernel: Kernel,
    /// The node's object, as it was last seen.
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) runtime_features: runtime_features::SharedFeatures,
    pub(crate) user_ids: UserIds,
    pub(crate) pull_records: PullRecords,
    pub(crate) node_credentials: NodeCredentials,
    pub(crate) devices: Arc<crate::devices::Devices>,
    pub(crate) host_ports: Arc<HostPorts>,
    /// Where pods wait for the rules of NetworkPolicies.
    pub(crate) policy_gate: Arc<PolicyGate>,
    /// Where masters may be connected with pods.
    pub(crate) tunnel_targets: TunnelTargets,
    /// What ends pods while no master can be reached; none unless self-fencing is configured.
    pub(crate) self_fence: Option<Contact>,
}

impl Shared {
    /// Updates the CPU weights of the QoS cgroups from the current requests of their pods.
    pub(crate) fn update_qos_cgroups(&self) {
        self.cgroups.update_qos_cgroups();
    }

    /// The downward API's view of the node for a pod with these addresses.
    pub(crate) fn fields(&self, pod: &Pod, sandbox: Option<&Sandbox>) -> NodeFields {
        let pod_ips = match sandbox {
            _ if spec::host_network(pod) => self.facts.host_ips.clone(),
            Some(sandbox) => sandbox.ips.clone(),
            None => Vec::new(),
        };
        NodeFields {
            pod_ips,
            ..self.node_fields.clone()
        }
    }
}
