//! `/metrics`: the agent's own metrics: pods, volumes and its process.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1;
use nix::unistd::{SysconfVar, sysconf};

use super::claims;
use super::text::{Kind, Text, count};
use crate::config::Identity;
use crate::pod::spec;
use crate::server::Context;
use crate::{metrics, node, tls, volumes};

use Kind::{Counter, Gauge};

/// The whole page.
pub(super) async fn page(context: &Context) -> Result<String, tonic::Status> {
    let cri = &context.shared.cri;
    let (containers, sandboxes) =
        tokio::try_join!(cri.list_containers(&[]), cri.list_sandboxes(&[]))?;
    let pods = context.pods.list();
    let mut text = Text::default();
    let mut one = |name: &str, help: &str, labels: &[(&str, &str)], value: f64| {
        text.family(name, Gauge, help);
        text.series(name, labels, value, None);
    };
    let config = &context.shared.config;
    let running = sandboxes.iter().filter(|s| s.state == 0).count();
    one(
        "kubelet_desired_pods",
        "Pods that the node is asked to run",
        &[],
        count(pods.len() as u64),
    );
    one(
        "kubelet_running_pods",
        "Pods that have a running sandbox",
        &[],
        count(running as u64),
    );
    one(
        "kubelet_node_name",
        "The node's name; always 1",
        &[("node", config.node_name.as_str())],
        1.0,
    );
    let build = [
        ("git_version", node::KUBELET_VERSION),
        ("major", "1"),
        ("minor", "36"),
    ];
    one(
        "kubernetes_build_info",
        "The version that is running; always 1",
        &build,
        1.0,
    );
    let name = "kubelet_running_containers";
    text.family(name, Gauge, "Containers by state");
    for (state, word) in ["created", "running", "exited", "unknown"]
        .into_iter()
        .enumerate()
    {
        let found = containers
            .iter()
            .filter(|c| usize::try_from(c.state) == Ok(state));
        let value = count(found.count() as u64);
        text.series(name, &[("container_state", word)], value, None);
    }
    certificate(&mut text, "client", &config.client_identity);
    certificate(&mut text, "server", &config.serving_identity);
    managed_volumes(&mut text, context, &pods);
    claims::write(&mut text, context, &pods).await;
    denied_packets(&mut text, context).await;
    process(&mut text);
    Ok(text.finish() + &metrics::text())
}

async fn denied_packets(text: &mut Text, context: &Context) {
    let name = "xebec_network_policy_denied_packets_total";
    let help = "Packets dropped for pods that a NetworkPolicy isolates";
    text.family(name, Counter, help);
    for denied in context.shared.policy_gate.denied().await {
        let direction = denied.direction.to_string();
        let labels = [
            ("direction", direction.as_str()),
            ("namespace", &denied.policy.namespace),
            ("policy", &denied.policy.name),
        ];
        text.series(name, &labels, count(denied.packets), None);
    }
}

/// How long a certificate is still good: alerts watch it.
fn certificate(text: &mut Text, of: &str, identity: &Identity) {
    if let Some(seconds) = tls::seconds_left(&identity.cert) {
        let name = format!("kubelet_certificate_manager_{of}_ttl_seconds");
        text.family(&name, Gauge, "Seconds until the certificate expires");
        text.series(&name, &[], seconds, None);
    }
}

/// Volumes that pods ask for, and those that are there.
fn managed_volumes(text: &mut Text, context: &Context, pods: &[std::sync::Arc<v1::Pod>]) {
    let mut counts: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for pod in pods {
        let directory = context
            .shared
            .volumes
            .pod_dir(spec::uid(pod))
            .join("volumes");
        for volume in spec::volumes(pod) {
            let Some(plugin) = volumes::plugin_name(volume) else {
                continue;
            };
            let path = directory
                .join(format!("kubernetes.io~{plugin}"))
                .join(&volume.name);
            *counts
                .entry((plugin, "desired_state_of_world"))
                .or_default() += 1;
            let is_there = match plugin {
                "host-path" => true,
                "csi" => context.shared.volumes.has(spec::uid(pod), &volume.name),
                _ => path.is_dir(),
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
        text.series(
            name,
            &[("plugin_name", &plugin), ("state", state)],
            count(value),
            None,
        );
    }
}

/// The process, as every client library of Prometheus shows it.
fn process(text: &mut Text) {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let stat = read("/proc/self/stat");
    // The name in parentheses may hold anything; the third field follows.
    let fields: Vec<&str> = stat
        .rsplit_once(") ")
        .map_or_else(Vec::new, |(_, rest)| rest.split(' ').collect());
    let field = |number: usize| -> f64 {
        let found = fields.get(number - 3).and_then(|f| f.parse().ok());
        found.unwrap_or(0.0)
    };
    // Times are in hundredths of a second, memory in pages.
    let boot = crate::stats::host::boot_time().map_or(0, |at| at.as_second());
    let files = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let limits = read("/proc/self/limits");
    let limit = limits
        .lines()
        .find_map(|l| l.strip_prefix("Max open files"));
    let limit = limit.and_then(|l| l.split_whitespace().next()?.parse().ok());
    let page_bytes = sysconf(SysconfVar::PAGE_SIZE)
        .ok()
        .flatten()
        .unwrap_or(4096);
    let start = count(boot.unsigned_abs()) + field(22) / 100.0;
    for (name, kind, help, value) in [
        (
            "process_cpu_seconds_total",
            Counter,
            "CPU time of the process",
            (field(14) + field(15)) / 100.0,
        ),
        (
            "process_start_time_seconds",
            Gauge,
            "Start of the process since 1970",
            start,
        ),
        (
            "process_virtual_memory_bytes",
            Gauge,
            "Virtual memory of the process",
            field(23),
        ),
        (
            "process_resident_memory_bytes",
            Gauge,
            "Resident memory of the process",
            field(24) * count(page_bytes.unsigned_abs()),
        ),
        ("process_open_fds", Gauge, "Open files", count(files as u64)),
        (
            "process_max_fds",
            Gauge,
            "Most files that may be open",
            limit.unwrap_or(0.0),
        ),
    ] {
        text.family(name, kind, help);
        text.series(name, &[], value, None);
    }
}
