//! The ConfigMaps `kubeadm-config` and `kubelet-config` of `kube-system`, which `kubeadm join` reads once it trusts the cluster, in the
//! form that `kubeadm init` gives them. The bootstrap policy says who may read them.
//!
//! Upstream: `cmd/kubeadm/app/phases/uploadconfig`.

use api_client::{Client, ObjectReader};
use api_machinery::Status;
use cluster_settings::{ClusterSettings, joined};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::config::ControlPlaneConfig;

const NAMESPACE: &str = "kube-system";

/// Creates kubeadm's ConfigMaps if they are missing. Existing ones are left unchanged, because users edit their kubelets' settings there.
///
/// # Errors
///
/// Returns the error of a rejected write.
pub async fn ensure(
    client: &Client,
    reader: &dyn ObjectReader,
    config: &ControlPlaneConfig,
    server_url: &str,
) -> Result<(), Status> {
    for (name, key, text) in config_maps(config, server_url) {
        // Admission would reject the creation before the store finds that the object exists.
        if reader.get("", "configmaps", NAMESPACE, name).is_some() {
            continue;
        }
        let object = ConfigMap {
            metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
            data: Some([(key.to_owned(), text)].into()),
            ..ConfigMap::default()
        };
        match client.create(Some(NAMESPACE), &object).await {
            Err(status) if !status.is_already_exists() => return Err(status),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the name, data key and content of each of kubeadm's two ConfigMaps.
fn config_maps(config: &ControlPlaneConfig, server_url: &str) -> [(&'static str, &'static str, String); 2] {
    [
        ("kubeadm-config", "ClusterConfiguration", cluster_configuration(config, server_url)),
        ("kubelet-config", "kubelet", kubelet_configuration(&config.settings())),
    ]
}

fn cluster_configuration(config: &ControlPlaneConfig, server_url: &str) -> String {
    let settings = config.settings();
    let endpoint = server_url.trim_start_matches("https://");
    // kubeadm compares this with its own version, and knows no other build of it than Kubernetes'.
    let version = config.features.version().git_version();
    let version = version.split('+').next().unwrap_or_default();
    format!(
        "apiVersion: kubeadm.k8s.io/v1beta4
certificatesDir: /etc/kubernetes/pki
clusterName: kubernetes
controlPlaneEndpoint: {endpoint}
dns:
  disabled: true
kind: ClusterConfiguration
kubernetesVersion: {version}
networking:
  dnsDomain: {domain}
  podSubnet: {pods}
  serviceSubnet: {services}
proxy:
  disabled: true
",
        domain = settings.cluster_domain,
        pods = joined(&settings.cluster_cidrs),
        services = joined(&settings.service_cidrs),
    )
}

/// Returns the kubelet settings that all kubelets must share; kubeadm adds its defaults for the rest. Kubelets request serving certificates
/// from the cluster's CA, because the API server trusts no others.
fn kubelet_configuration(settings: &ClusterSettings) -> String {
    let servers = settings.cluster_dns.iter().map(|a| format!("- {a}\n"));
    let (cluster_dns, cluster_domain) = (servers.collect::<String>(), &settings.cluster_domain);
    format!(
        "apiVersion: kubelet.config.k8s.io/v1beta1
authentication:
  anonymous:
    enabled: false
  webhook:
    enabled: true
  x509:
    clientCAFile: /etc/kubernetes/pki/ca.crt
authorization:
  mode: Webhook
clusterDNS:
{cluster_dns}clusterDomain: {cluster_domain}
healthzBindAddress: 127.0.0.1
healthzPort: 10248
kind: KubeletConfiguration
rotateCertificates: true
serverTLSBootstrap: true
staticPodPath: /etc/kubernetes/manifests
"
    )
}
