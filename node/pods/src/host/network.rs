//! Implements the pod workers' `Network` interface: the parts of the node's network that need the addresses of pods.

use std::sync::Arc;

use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::SignedDuration;
use node_core::spec;
use node_network::{Backend, PolicyGate};

use crate::host_ports::HostPorts;
use crate::interfaces::{Network, StartError};
use crate::observed::Sandbox;
use crate::tunnel_targets::TunnelTargets;

pub struct HostNetwork {
    pub backend: Backend,
    pub host_ports: Arc<HostPorts>,
    pub tunnel_targets: Arc<TunnelTargets>,
    pub policy_gate: Arc<PolicyGate>,
}

#[dyn_async]
impl Network for HostNetwork {
    fn publish(&self, pod: &Pod, sandbox: Option<&Sandbox>) {
        self.host_ports.declare(pod);
        // Another provider's chain of CNI plugins maps the ports itself.
        if self.backend != Backend::None {
            self.host_ports.set(pod, sandbox);
        }
        self.tunnel_targets.set(pod, sandbox);
        if let Some(sandbox) = sandbox.filter(|sandbox| !sandbox.host_network) {
            self.policy_gate.set(pod, &sandbox.id, &sandbox.ips);
        }
    }

    fn withdraw(&self, uid: &str) {
        self.host_ports.remove(uid);
        self.tunnel_targets.remove(uid);
        self.policy_gate.remove(uid);
    }

    async fn policies_enforced(&self, pod: &Pod, has_run: bool) -> Result<(), StartError> {
        let (gate, uid) = (&self.policy_gate, spec::uid(pod));
        // The kernel keeps the rules of a sandbox. A static pod waits for no master, and gets those last known.
        let enforced = if has_run {
            Ok(())
        } else if spec::is_static(pod) {
            gate.wait_for_last_known(uid).await
        } else {
            gate.wait(uid).await
        };
        enforced.map_err(|error| StartError {
            // The wait is the delay.
            delay: SignedDuration::ZERO,
            ..StartError::new("NetworkPolicyNotReady", error.to_string())
        })
    }
}
