//! `/metrics`: the agent's own metrics: pods, volumes and its process.

use std::collections::BTreeMap;

use component_metrics::{Component, Kind, Page};
use k8s_openapi::api::core::v1;
use node_core::config::Identity;
use node_core::pod_set::PodSet;
use node_core::{metrics, spec, tls};
use node_resources::stats::volumes;

use super::claims;
use super::text::count;
use crate::server::Context;

use Kind::{Counter, Gauge};

/// Renders the whole `/metrics` page of the agent.
pub(super) async fn page(context: &Context) -> Result<String, tonic::Status> {
    let cri = &context.deps.cri;
    let (containers, sandboxes) = tokio::try_join!(cri.list_containers(&[]), cri.list_sandboxes(&[]))?;
    let pods = context.pods.list();
    metrics::register();
    let mut text = super::with_process(Component::Kubelet);
    let mut one = |name: &str, help: &str, labels: &[(&str, &str)], value: f64| {
        text.family(name, Gauge, help);
        text.series(name, labels, value, None);
    };
    let config = &context.deps.config;
    let running = sandboxes.iter().filter(|s| s.state == 0).count();
    one("kubelet_desired_pods", "Pods that the node is asked to run", &[], count(pods.len() as u64));
    one("kubelet_running_pods", "Pods that have a running sandbox", &[], count(running as u64));
    one("kubelet_node_name", "The node's name; always 1", &[("node", config.node_name.as_str())], 1.0);
    let version = context.deps.config.features.version();
    let (git_version, minor) = (version.git_version(), version.minor().to_string());
    let build = [("git_version", git_version.as_str()), ("major", "1"), ("minor", minor.as_str())];
    one("kubernetes_build_info", "The version that is running; always 1", &build, 1.0);
    let name = "kubelet_running_containers";
    text.family(name, Gauge, "Containers by state");
    for (state, word) in ["created", "running", "exited", "unknown"].into_iter().enumerate() {
        let found = containers.iter().filter(|c| usize::try_from(c.state) == Ok(state));
        let value = count(found.count() as u64);
        text.series(name, &[("container_state", word)], value, None);
    }
    certificate(&mut text, "client", &config.client_identity);
    certificate(&mut text, "server", &config.serving_identity);
    managed_volumes(&mut text, context, &pods);
    claims::write(&mut text, context, &pods).await;
    denied_packets(&mut text, context).await;
    Component::Proxy.write(&mut text);
    Ok(text.finish())
}

async fn denied_packets(text: &mut Page, context: &Context) {
    let name = "xebec_network_policy_denied_packets_total";
    let help = "Packets dropped for pods that a NetworkPolicy isolates";
    text.family(name, Counter, help);
    for denied in context.deps.policy_gate.denied().await {
        let direction = denied.direction.to_string();
        let labels = [
            ("direction", direction.as_str()),
            ("namespace", &denied.policy.namespace),
            ("policy", &denied.policy.name),
        ];
        text.series(name, &labels, count(denied.packets), None);
    }
}

/// Writes the metric for the number of seconds until a certificate expires, which alerting rules rely on. `of` is the part of the metric's
/// name that identifies the certificate.
fn certificate(text: &mut Page, of: &str, identity: &Identity) {
    if let Some(seconds) = tls::seconds_left(&identity.cert) {
        let name = format!("kubelet_certificate_manager_{of}_ttl_seconds");
        text.family(&name, Gauge, "Seconds until the certificate expires");
        text.series(&name, &[], seconds, None);
    }
}

/// Writes the metric `volume_manager_total_volumes`: for each volume plugin, the number of volumes that pods request and the number that
/// are set up.
fn managed_volumes(text: &mut Page, context: &Context, pods: &[std::sync::Arc<v1::Pod>]) {
    let mut counts: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for pod in pods {
        let present = volumes::list(pod, &context.deps.volumes.pod_dir(spec::uid(pod)));
        for volume in spec::volumes(pod) {
            let Some(plugin) = node_volumes::plugin_name(volume) else {
                continue;
            };
            *counts.entry((plugin, "desired_state_of_world")).or_default() += 1;
            let is_there = match plugin {
                "host-path" => true,
                "csi" => context.deps.volumes.has(spec::uid(pod), &volume.name),
                _ => present.iter().any(|found| found.name == volume.name),
            };
            if is_there {
                *counts.entry((plugin, "actual_state_of_world")).or_default() += 1;
            }
        }
    }
    let name = "volume_manager_total_volumes";
    text.family(name, Gauge, "Volumes by plugin and state");
    for ((plugin, state), value) in counts {
        let plugin = format!("kubernetes.io/{plugin}");
        text.series(name, &[("plugin_name", &plugin), ("state", state)], count(value), None);
    }
}
