//! `/configz`: how this node is set up, in the words of the kubelet's configuration file. Keys that mean nothing here are left out.
//!
//! Upstream: `staging/src/k8s.io/component-base/configz`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use component_helpers::format_duration;
use jiff::SignedDuration;
use k8s_openapi::jiff;
use serde_json::{Map, Value, json};

use super::{Context, auth};
use crate::config::{AgentConfig, Pem};
use crate::kuberuntime::log_rotation;
use crate::resources::cgroups::Driver;
use crate::{cri, node};

/// Handles `GET /configz`.
pub(super) async fn handle(State(context): State<Context>) -> Json<Value> {
    let shared = &context.shared;
    let node = shared.own_node.borrow().clone();
    let driver = shared.cgroups.driver();
    Json(
        json!({"kubeletconfig": describe(&shared.config, driver, node.pod_cidr_text().as_deref())}),
    )
}

fn time(duration: Duration) -> String {
    format_duration(SignedDuration::try_from(duration).unwrap_or_default())
}

fn describe(config: &AgentConfig, driver: Driver, pod_cidr: Option<&str>) -> Value {
    let mut shown = endpoints(config);
    for (key, value) in pods(config, driver) {
        shown[key] = value;
    }
    let taints = config.node_taints.iter();
    let taints = taints.map(|t| json!({"key": t.key, "value": t.value, "effect": t.effect}));
    // As in Go, what is 0 or empty is not shown.
    if config.read_only_port != 0 {
        shown["readOnlyPort"] = config.read_only_port.into();
    }
    if let Some(cidr) = pod_cidr {
        shown["podCIDR"] = cidr.into();
    }
    if !config.node_taints.is_empty() {
        shown["registerWithTaints"] = taints.collect();
    }
    if let Pem::Path(path) = &config.client_ca {
        let file = path.display().to_string();
        shown["authentication"]["x509"]["clientCAFile"] = file.into();
    }
    shown
}

/// Where the node is asked, and by whom.
fn endpoints(config: &AgentConfig) -> Value {
    let any = match config.node_ip.is_ipv6() {
        true => "::",
        false => "0.0.0.0",
    };
    json!({
        "kind": "KubeletConfiguration",
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "enableServer": true,
        "address": any,
        "port": config.kubelet_port,
        "healthzPort": config.healthz_port,
        "healthzBindAddress": "127.0.0.1",
        "authentication": {
            "x509": {},
            "webhook": {"enabled": true, "cacheTTL": time(auth::TOKEN_REVIEW_TTL)},
            "anonymous": {"enabled": false},
        },
        "authorization": {"mode": "Webhook", "webhook": {
            "cacheAuthorizedTTL": time(auth::AUTHORIZED_TTL),
            "cacheUnauthorizedTTL": time(auth::UNAUTHORIZED_TTL),
        }},
        "rotateCertificates": true,
    })
}

/// How it looks after itself and its pods.
fn pods(config: &AgentConfig, driver: Driver) -> Vec<(&'static str, Value)> {
    let thresholds = config.eviction_hard.to_string();
    let thresholds = thresholds.split(',').filter_map(|t| t.split_once('<'));
    let thresholds: Map<String, Value> = thresholds
        .map(|(signal, least)| (signal.to_owned(), least.into()))
        .collect();
    let driver_name = match driver {
        Driver::Cgroupfs => "cgroupfs",
        Driver::Systemd => "systemd",
    };
    vec![
        ("enableDebuggingHandlers", json!(true)),
        ("clusterDomain", json!(config.cluster_domain)),
        (
            "clusterDNS",
            json!(
                config
                    .cluster_dns
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
            ),
        ),
        (
            "nodeStatusUpdateFrequency",
            json!(time(node::STATUS_UPDATE_PERIOD)),
        ),
        (
            "nodeStatusReportFrequency",
            json!(format_duration(node::REPORT_PERIOD)),
        ),
        ("nodeLeaseDurationSeconds", json!(node::DURATION_SECONDS)),
        ("cgroupsPerQOS", json!(true)),
        ("cgroupDriver", json!(driver_name)),
        ("runtimeRequestTimeout", json!(time(cri::REQUEST_TIMEOUT))),
        ("hairpinMode", json!("hairpin-veth")),
        ("maxPods", json!(config.max_pods)),
        ("resolvConf", json!("/etc/resolv.conf")),
        ("evictionHard", json!(thresholds)),
        (
            "containerLogMaxSize",
            json!(format!("{}Mi", log_rotation::MAX_SIZE >> 20)),
        ),
        ("containerLogMaxFiles", json!(log_rotation::MAX_FILES)),
        (
            "containerLogMonitorInterval",
            json!(time(log_rotation::PERIOD)),
        ),
        ("registerNode", json!(true)),
        (
            "containerRuntimeEndpoint",
            json!(
                config
                    .container_runtime_endpoint
                    .as_deref()
                    .unwrap_or_default()
            ),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Identity;

    #[test]
    fn the_configuration_speaks_the_kubelets_language() {
        let pem = || Pem::Path("/ca.crt".into());
        let identity = || Identity {
            cert: pem(),
            key: Pem::Inline("secret".into()),
        };
        let ip = std::net::IpAddr::from([192, 0, 2, 1]);
        let mut config =
            AgentConfig::new("https://a", pem(), identity(), identity(), "n", ip, "/data");
        config.read_only_port = 10255;
        let shown = describe(&config, Driver::Cgroupfs, Some("10.42.1.0/24"));
        for (path, expect) in [
            ("/kind", json!("KubeletConfiguration")),
            ("/port", json!(10250)),
            ("/readOnlyPort", json!(10255)),
            ("/podCIDR", json!("10.42.1.0/24")),
            ("/evictionHard/memory.available", json!("104857600")),
            ("/nodeStatusReportFrequency", json!("5m0s")),
            ("/containerLogMaxSize", json!("10Mi")),
            ("/authentication/x509/clientCAFile", json!("/ca.crt")),
        ] {
            assert_eq!(shown.pointer(path), Some(&expect), "{path} in {shown}");
        }
        assert!(!shown.to_string().contains("secret"));
    }
}
