//! The Service `kube-system/kube-dns`: how tools and pods find the cluster's DNS, which every node agent serves itself.
//!
//! Upstream: `cmd/kubeadm/app/phases/addons/dns`.

use std::time::Duration;

use api_client::{Client, DeleteOptions, ObjectKey, Pacer, Patch, RawEvent};
use api_machinery::{PartialObject, Status};
use cluster_settings::ClusterSettings;
use futures::StreamExt;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;

use crate::config::ControlPlaneConfig;

const RETRY: Duration = Duration::from_secs(5);
const NAMESPACE: &str = "kube-system";
const NAME: &str = "kube-dns";
/// The label that makes other service proxies ignore the DNS Service. They would otherwise reject traffic to its address, because the
/// Service has no endpoints.
const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
const OWN_PROXY: &str = "xebec-dns";
const DUAL_STACK: &str = "RequireDualStack";

/// Runs [`ensure`] after each change of the Service `kube-system/kube-dns`. That is needed when the Service loses its selector, because a
/// third-party service proxy must then stop sending queries to its former endpoints. A deleted Service is not created again here, because
/// somebody may be about to replace it.
pub async fn follow(client: &Client, config: &ControlPlaneConfig) {
    let Ok(mut events) = client.backend().watch("", "services") else {
        return;
    };
    let pacer = Pacer::start(&config.health, "hot-loop-dns-service");
    while let Some(event) = events.next().await {
        let RawEvent::Applied { json } = event else {
            continue;
        };
        let is_it = PartialObject::from_json(&json)
            .is_ok_and(|service| (&*service.metadata.namespace, &*service.metadata.name) == (NAMESPACE, NAME));
        if is_it && config.settings().dns {
            while let Err(status) = pacer.run(ObjectKey::new(NAMESPACE, NAME), ensure(client, &config.settings())).await
            {
                tracing::warn!(%status, "failed to label the Service kube-system/kube-dns; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// Returns whether validation has rejected a write. An admission policy uses the same code, but names no field.
fn has_invalid_field(status: &Status) -> bool {
    status.code == 422 && status.details.iter().flat_map(|details| &details.causes).any(|cause| !cause.field.is_empty())
}

/// Reconciles the cluster DNS Service: creates it, adds its second IP family, or removes it if `--disable coredns` is set. The Service has
/// no selector, because no pod backs it. An existing Service with a selector, or with other labels or ports, belongs to the user and is
/// left alone.
///
/// # Errors
///
/// Returns the error of a rejected write.
pub async fn ensure(client: &Client, settings: &ClusterSettings) -> Result<(), Status> {
    let addresses: Vec<String> = settings.cluster_dns.iter().map(|a| a.to_string()).collect();
    let mut held = match client.get::<Service>(Some(NAMESPACE), NAME).await {
        Err(status) if status.is_not_found() => Service::default(),
        response => response?,
    };
    let mut own = service(addresses.clone());
    let labels = held.metadata.labels.get_or_insert_default();
    let has_label = labels.get(PROXY_NAME).is_some_and(|name| name == OWN_PROXY);
    labels.retain(|key, _| !has_label || key != PROXY_NAME);
    let ports = |service: &Service| service.spec.as_ref().and_then(|spec| spec.ports.clone());
    let is_own = held.metadata.labels == own.metadata.labels && ports(&held) == ports(&own);
    let selector = held.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let has_selector = selector.is_some_and(|map| !map.is_empty());
    // While kube-proxy is being retired, both proxies run.
    let kube_proxy = client.list_one::<DaemonSet>(Some(NAMESPACE), "kube-proxy");
    let has_other_proxy = !settings.service_proxy || kube_proxy.await?.is_some();
    let label = (settings.dns && has_other_proxy && !has_selector).then_some(OWN_PROXY);
    own.metadata.labels.get_or_insert_default().extend(label.map(|name| (PROXY_NAME.into(), name.into())));
    if held.spec.is_some() && has_label != label.is_some() {
        let patch = Patch::Merge(json!({"metadata": {"labels": {PROXY_NAME: label}}}));
        match client.patch::<Service>(Some(NAMESPACE), NAME, "", &patch).await {
            Err(status) if !status.is_not_found() => return Err(status),
            _ => {}
        }
    }
    let written = match held.spec {
        None if !settings.dns => Ok(()),
        None => client.create(Some(NAMESPACE), &own).await.map(drop),
        Some(_) if !is_own || has_selector => Ok(()),
        Some(_) if !settings.dns => {
            let options = DeleteOptions::default();
            client.delete::<Service>(Some(NAMESPACE), NAME, &options).await
        }
        Some(spec) if addresses.len() > spec.cluster_ips.as_ref().map_or(1, Vec::len) => {
            let spec = json!({"ipFamilyPolicy": DUAL_STACK, "clusterIPs": addresses});
            let patch = Patch::Merge(json!({"spec": spec}));
            let patched = client.patch::<Service>(Some(NAMESPACE), NAME, "", &patch);
            patched.await.map(drop)
        }
        Some(_) => Ok(()),
    };
    match written {
        // Another master was faster.
        Err(status) if status.is_already_exists() || status.is_not_found() => Ok(()),
        // Such as when another Service has the address, which must not keep a master from starting.
        Err(status) if has_invalid_field(&status) => {
            tracing::warn!(%status, "cannot write the Service kube-system/kube-dns");
            Ok(())
        }
        written => written,
    }
}

fn service(addresses: Vec<String>) -> Service {
    let port = |name: &str, protocol: &str| ServicePort {
        name: Some(name.into()),
        port: 53,
        protocol: Some(protocol.into()),
        target_port: Some(IntOrString::Int(53)),
        ..ServicePort::default()
    };
    let labels = [("k8s-app", NAME), ("kubernetes.io/cluster-service", "true"), ("kubernetes.io/name", "CoreDNS")];
    Service {
        metadata: ObjectMeta {
            name: Some(NAME.into()),
            namespace: Some(NAMESPACE.into()),
            labels: Some(labels.map(|(k, v)| (k.into(), v.into())).into()),
            ..ObjectMeta::default()
        },
        spec: Some(ServiceSpec {
            cluster_ip: addresses.first().cloned(),
            ip_family_policy: (addresses.len() > 1).then(|| DUAL_STACK.into()),
            cluster_ips: Some(addresses),
            ports: Some(vec![port("dns", "UDP"), port("dns-tcp", "TCP")]),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}
