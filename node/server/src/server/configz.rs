//! Serves `/configz`: this node's configuration, with the field names of the kubelet's configuration file. Fields that do not apply to
//! Xebec are left out.
//!
//! Upstream: `staging/src/k8s.io/component-base/configz`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use component_helpers::{Quantity, QuantityFormat, format_duration};
use jiff::SignedDuration;
use k8s_openapi::jiff;
use node_core::config::{AgentConfig, Pem, Reserved, fixed};
use node_resources::cgroups::Driver;
use node_resources::cgroups::reserved::Reserve;
use node_runtime::cri;
use serde_json::{Value, json};

use super::{Context, auth};

/// Handles `GET /configz`.
pub(super) async fn handle(State(context): State<Context>) -> Json<Value> {
    let deps = &context.deps;
    let node = deps.own_node.borrow().clone();
    let mut shown = describe(&deps.config, node.pod_cidr_text().as_deref());
    // These defaults depend on the machine.
    let settings = deps.cgroups.settings();
    shown["systemReserved"] = resources(settings.reservations.system, &deps.config.kubelet.system_reserved);
    shown["kubeReserved"] = resources(settings.reservations.kube, &deps.config.kubelet.kube_reserved);
    shown["podPidsLimit"] = settings.pod_pids.map_or(json!(-1), Value::from);
    shown["cgroupDriver"] = match deps.cgroups.driver() {
        Driver::Cgroupfs => "cgroupfs".into(),
        Driver::Systemd => "systemd".into(),
    };
    Json(json!({"kubeletconfig": shown}))
}

fn resources(reserve: Reserve, configured: &Reserved) -> Value {
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let bytes = |value| Quantity::from_integer(signed(value), QuantityFormat::BinarySi);
    let millis = |value| Quantity::from_milli(signed(value), QuantityFormat::DecimalSi);
    let count = |value| Quantity::from_integer(signed(value), QuantityFormat::DecimalSi);
    let all = [
        ("cpu", millis(reserve.cpu_millis)),
        ("memory", bytes(reserve.memory_bytes)),
        ("ephemeral-storage", bytes(reserve.ephemeral_storage_bytes)),
        ("pid", count(reserve.pids)),
    ];
    let huge_pages = configured.0.iter().filter(|(name, _)| name.starts_with("hugepages-"));
    let huge_pages = huge_pages.map(|(name, amount)| (name.as_str(), *amount));
    let some = all.into_iter().chain(huge_pages).filter(|(_, amount)| !amount.is_zero());
    some.map(|(name, amount)| (name, amount.to_string())).collect()
}

fn time(duration: Duration) -> String {
    format_duration(SignedDuration::try_from(duration).unwrap_or_default())
}

fn describe(config: &AgentConfig, pod_cidr: Option<&str>) -> Value {
    let mut shown = endpoints(config);
    for (key, value) in pods(config) {
        shown[key] = value;
    }
    for (key, value) in &config.configz {
        shown[key] = value.clone();
    }
    if config.kubelet.static_pod_path.is_none() {
        let folder = config.data_dir.join(fixed::STATIC_POD_FOLDER);
        shown["staticPodPath"] = folder.display().to_string().into();
    }
    if let Some(cidr) = pod_cidr {
        shown["podCIDR"] = cidr.into();
    }
    if let Pem::Path(path) = &config.client_ca {
        let file = path.display().to_string();
        shown["authentication"]["x509"]["clientCAFile"] = file.into();
    }
    shown
}

/// Returns the `/configz` settings about the node's endpoints and who may access them.
fn endpoints(config: &AgentConfig) -> Value {
    let any = if config.node_ip.is_ipv6() { "::" } else { "0.0.0.0" };
    json!({
        "kind": "KubeletConfiguration",
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "enableServer": true,
        "address": any,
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

/// Returns the `/configz` settings about how the node manages itself and its pods.
fn pods(config: &AgentConfig) -> Vec<(&'static str, Value)> {
    vec![
        ("enableDebuggingHandlers", json!(true)),
        ("clusterDomain", json!(config.cluster_domain)),
        ("clusterDNS", json!(config.cluster_dns.iter().map(ToString::to_string).collect::<Vec<_>>())),
        ("nodeStatusUpdateFrequency", json!(time(fixed::STATUS_UPDATE_PERIOD))),
        ("nodeStatusReportFrequency", json!(format_duration(fixed::REPORT_PERIOD))),
        ("nodeLeaseDurationSeconds", json!(fixed::LEASE_DURATION_SECONDS)),
        ("cgroupsPerQOS", json!(true)),
        ("runtimeRequestTimeout", json!(time(cri::REQUEST_TIMEOUT))),
        ("hairpinMode", json!("hairpin-veth")),
        ("resolvConf", json!("/etc/resolv.conf")),
        ("registerNode", json!(true)),
        ("containerRuntimeEndpoint", json!(config.container_runtime_endpoint.as_deref().unwrap_or_default())),
    ]
}

#[cfg(test)]
mod tests {
    use node_core::config::Identity;

    use super::*;

    #[test]
    fn configz_uses_the_field_names_of_the_kubelet_configuration() {
        let pem = || Pem::Path("/ca.crt".into());
        let identity = || Identity { cert: pem(), key: Pem::Inline("secret".into()) };
        let ip = std::net::IpAddr::from([192, 0, 2, 1]);
        let mut config = AgentConfig::new("https://a", pem(), identity(), identity(), "n", ip, "/data");
        config.configz.insert("resolvConf".into(), "/own".into());
        let shown = describe(&config, Some("10.42.1.0/24"));
        for (path, expect) in [
            ("/kind", json!("KubeletConfiguration")),
            ("/resolvConf", json!("/own")),
            ("/podCIDR", json!("10.42.1.0/24")),
            ("/nodeStatusReportFrequency", json!("5m0s")),
            ("/authentication/x509/clientCAFile", json!("/ca.crt")),
        ] {
            assert_eq!(shown.pointer(path), Some(&expect), "{path} in {shown}");
        }
        assert!(!shown.to_string().contains("secret"));
    }
}
