//! Checks that the kernel accepts the rules and devices of this node's network, and that the cluster's addresses are free on this machine.

use node::PreflightFailure;
use node_network::Preflight;

use super::Options;

pub async fn check(options: &Options) -> Vec<PreflightFailure> {
    let Some((node, settings)) = options.role.node.as_ref().zip(options.expected_settings()) else {
        return Vec::new();
    };
    let preflight = Preflight {
        settings,
        proxy_mode: node.proxy_mode,
        interface: node.network_interface.clone(),
        has_own_runtime: node.kubelet.container_runtime_endpoint.is_none(),
        is_new: !options.role.data_dir.join("agent/network").exists(),
    };
    let problems = preflight.run().await.into_iter();
    problems
        .map(|problem| PreflightFailure {
            is_fatal: problem.is_fatal,
            what: problem.cause,
            fix: problem.fix,
            kind: None,
        })
        .collect()
}
