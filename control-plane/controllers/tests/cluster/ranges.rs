//! Tests additional ServiceCIDRs: they become ready, are used, and are removed only when no address is left in them.

use crate::fixture::Cluster;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use serde_json::json;

fn says(status: &'static str, reason: &'static str) -> impl Fn(&ServiceCIDR) -> bool {
    move |range| {
        let conditions = range.status.as_ref().and_then(|s| s.conditions.as_ref());
        let mut ready = conditions.into_iter().flatten().filter(|c| c.type_ == "Ready");
        ready.any(|c| c.status == status && c.reason == reason)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_additional_service_cidr_allocates_addresses_until_it_is_deleted() {
    let cluster = Cluster::start().await;
    cluster.eventually::<ServiceCIDR>("", "kubernetes", says("True", "")).await;
    cluster.create::<ServiceCIDR>(json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.99.0.0/24"]}})).await;
    cluster.eventually::<ServiceCIDR>("", "more", says("True", "")).await;
    let spec = json!({"clusterIP": "10.99.0.7", "ports": [{"port": 80}]});
    cluster.create_in::<Service>("default", json!({"metadata": {"name": "web"}, "spec": spec})).await;
    cluster.delete::<ServiceCIDR>("", "more", None).await;
    cluster.eventually::<ServiceCIDR>("", "more", says("False", "Terminating")).await;
    cluster.delete::<Service>("default", "web", None).await;
    cluster.eventually_gone::<ServiceCIDR>("", "more").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_get_a_ttl_annotation_and_pods_get_their_ephemeral_claims() {
    let cluster = Cluster::start().await;
    let has_ttl = |node: &Node| {
        let annotations = node.metadata.annotations.as_ref();
        annotations.is_some_and(|a| a.get("node.alpha.kubernetes.io/ttl").is_some_and(|t| t == "0"))
    };
    cluster.eventually::<Node>("", crate::agent::NODE, has_ttl).await;
    let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let volume = json!({"name": "scratch", "ephemeral": {"volumeClaimTemplate": claim}});
    cluster
        .create_in::<Pod>(
            "default",
            json!({"metadata": {"name": "p"},
            "spec": {"containers": [{"name": "c", "image": "i"}], "volumes": [volume]}}),
        )
        .await;
    let own = |claim: &PersistentVolumeClaim| {
        let owners = claim.metadata.owner_references.iter().flatten();
        owners.filter(|o| o.kind == "Pod" && o.name == "p").count() == 1
    };
    cluster.eventually::<PersistentVolumeClaim>("default", "p-scratch", own).await;
    cluster.delete::<Pod>("default", "p", None).await;
    cluster.eventually_gone::<PersistentVolumeClaim>("default", "p-scratch").await;
    cluster.stop().await;
}
