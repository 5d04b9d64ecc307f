//! Tests that Services of type LoadBalancer get and release addresses, and that those of other controllers are left alone.

use crate::fixture::Cluster;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use serde_json::{Value, json};

async fn with_pool(service_lb: bool) -> Cluster {
    Cluster::start_with(|options| {
        options.service_lb = service_lb;
        options.load_balancer_pool = vec![[192, 0, 2, 1].into()..=[192, 0, 2, 2].into()];
    })
    .await
}

async fn create(cluster: &Cluster, name: &str, class: Option<&str>) {
    let spec = json!({"type": "LoadBalancer", "loadBalancerClass": class, "ports": [{"port": 80}]});
    cluster.create_in::<Service>("default", json!({"metadata": {"name": name}, "spec": spec})).await;
}

/// Waits until the Service's state, formatted as `ADDRESS REASON FINALIZERS`, equals `expect`.
async fn shows(cluster: &Cluster, name: &str, expect: &str) {
    let holds = |service: &Service| {
        let status = json!(service.status);
        let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
        let (ip, reason) = (&status["loadBalancer"]["ingress"][0]["ip"], &status["conditions"][0]["reason"]);
        let finalizers = service.metadata.finalizers.as_ref().map_or(0, Vec::len);
        format!("{} {} {finalizers}", text(ip), text(reason)) == expect
    };
    cluster.eventually::<Service>("default", name, holds).await;
}

async fn set_ingress(cluster: &Cluster, name: &str, ingress: Value) {
    let patch = json!({"status": {"loadBalancer": {"ingress": ingress}}});
    cluster.merge_into::<Service>("default", name, "status", patch).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_load_balancer_address_goes_to_a_service_that_is_waiting_for_one() {
    let cluster = with_pool(true).await;
    for (name, expect) in
        [("a", "192.0.2.1 PoolAddress 1"), ("b", "192.0.2.2 PoolAddress 1"), ("c", "- PoolExhausted 0")]
    {
        create(&cluster, name, None).await;
        shows(&cluster, name, expect).await;
    }
    cluster.delete::<Service>("default", "a", None).await;
    cluster.eventually_gone::<Service>("default", "a").await;
    shows(&cluster, "c", "192.0.2.1 PoolAddress 1").await;
    cluster.merge::<Service>("default", "b", json!({"spec": {"type": "NodePort"}})).await;
    shows(&cluster, "b", "- - 0").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_of_another_load_balancer_controller_are_left_alone() {
    let cluster = with_pool(true).await;
    create(&cluster, "classed", Some("example.com/other")).await;
    create(&cluster, "taken", None).await;
    shows(&cluster, "taken", "192.0.2.1 PoolAddress 1").await;
    set_ingress(&cluster, "taken", json!([{"ip": "192.0.2.1"}, {"ip": "198.51.100.1"}])).await;
    shows(&cluster, "taken", "192.0.2.1 - 0").await;
    create(&cluster, "later", None).await;
    shows(&cluster, "later", "- OtherController 0").await;
    create(&cluster, "ours", Some("xebec.io/servicelb")).await;
    for _ in 0..3 {
        shows(&cluster, "ours", "192.0.2.2 PoolAddress 1").await;
        set_ingress(&cluster, "ours", Value::Null).await;
    }
    shows(&cluster, "ours", "- Contested 0").await;
    shows(&cluster, "classed", "- - 0").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disabled_load_balancer_controller_removes_its_addresses_and_finalizer_from_services() {
    let cluster = with_pool(false).await;
    create(&cluster, "a", None).await;
    let condition = json!({"type": "xebec.io/LoadBalancer", "status": "True", "reason": "PoolAddress",
        "message": "served at 192.0.2.1", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let patch = json!({"metadata": {"finalizers": ["service.kubernetes.io/load-balancer-cleanup"]},
        "status": {"conditions": [condition], "loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
    cluster.merge_into::<Service>("default", "a", "status", patch).await;
    shows(&cluster, "a", "- - 0").await;
    cluster.stop().await;
}

/// Starts a cluster in which MetalLB runs and serves the Service `old`. The built-in load balancer therefore leaves a second Service,
/// `new`, to MetalLB.
async fn with_metallb() -> Cluster {
    let cluster = with_pool(true).await;
    let binding = json!({"metadata": {"name": "metallb-controller"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "metallb-controller"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "default"}]});
    cluster.create::<ClusterRoleBinding>(binding).await;
    cluster.eventually::<k8s_openapi::api::core::v1::ServiceAccount>("default", "default", |_| true).await;
    let spec = json!({"containers": [{"name": "a", "image": "metallb/controller"}]});
    cluster.create_in::<Pod>("default", json!({"metadata": {"name": "controller"}, "spec": spec})).await;
    create(&cluster, "old", None).await;
    shows(&cluster, "old", "192.0.2.1 PoolAddress 1").await;
    let patch = json!({"metadata": {"annotations": {"metallb.io/ip-allocated-from-pool": "a"}}});
    cluster.merge::<Service>("default", "old", patch).await;
    set_ingress(&cluster, "old", json!([{"ip": "192.0.2.2"}])).await;
    create(&cluster, "new", None).await;
    shows(&cluster, "new", "- OtherController 0").await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn xebec_serves_load_balancers_itself_if_metallbs_pod_has_no_cluster_role_binding() {
    let cluster = with_metallb().await;
    let binding = "metallb-controller";
    cluster.delete::<ClusterRoleBinding>("", binding, None).await;
    shows(&cluster, "new", "192.0.2.1 PoolAddress 1").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn built_in_load_balancer_takes_new_services_and_keeps_old_addresses_once_metallb_has_no_pods() {
    let cluster = with_metallb().await;
    cluster.delete::<Pod>("default", "controller", None).await;
    shows(&cluster, "new", "192.0.2.1 PoolAddress 1").await;
    shows(&cluster, "old", "192.0.2.2 - 0").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pool_address_in_conflict_is_replaced_only_until_it_is_first_announced() {
    let cluster = with_pool(true).await;
    cluster.nodes.add("announcer").await;
    create(&cluster, "a", None).await;
    shows(&cluster, "a", "192.0.2.1 PoolAddress 1").await;
    for (announced, unusable, condition) in
        [("", "192.0.2.1", Some("False")), ("192.0.2.2", "", Some("True")), ("", "192.0.2.2", None)]
    {
        let annotations = json!({"xebec.io/announced-addresses": announced, "xebec.io/unusable-addresses": unusable});
        cluster.merge::<Node>("", "announcer", json!({"metadata": {"annotations": annotations}})).await;
        let has_condition = |service: &Service| json!(service.status)["conditions"][1]["status"].as_str() == condition;
        cluster.eventually::<Service>("default", "a", has_condition).await;
        shows(&cluster, "a", "192.0.2.2 PoolAddress 1").await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn labels_of_k3s_choose_the_nodes_of_a_service() {
    const ENABLED: &str = "svccontroller.k3s.cattle.io/enablelb";
    const POOL: &str = "svccontroller.k3s.cattle.io/lbpool";
    let cluster = Cluster::start_with(|options| options.service_lb = true).await;
    for (name, address) in [("a", "192.0.2.1"), ("b", "192.0.2.2")] {
        cluster.nodes.add(name).await;
        let status = json!({"status": {"addresses": [{"type": "InternalIP", "address": address}]}});
        cluster.merge_into::<Node>("", name, "status", status).await;
    }
    create(&cluster, "web", None).await;
    cluster.merge::<Service>("default", "web", json!({"metadata": {"labels": {POOL: "inside"}}})).await;
    let of_pool = format!("{POOL}=inside");
    let of_both = format!("{ENABLED}=true,{of_pool}");
    for (labels, addresses, selector) in [
        (json!({POOL: "inside"}), 1, Some(of_pool.as_str())),
        (json!({ENABLED: "true"}), 1, Some(of_both.as_str())),
        (json!({ENABLED: "false"}), 0, None),
        (json!({ENABLED: null, POOL: null, "lbpool.svccontroller.k3s.cattle.io/inside": "true"}), 1, Some(&of_pool)),
    ] {
        cluster.merge::<Node>("", "b", json!({"metadata": {"labels": labels}})).await;
        let holds = |service: &Service| {
            let status = json!(service.status);
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            let decision = conditions.find(|condition| condition["type"] == "xebec.io/NodeSelector");
            status["loadBalancer"]["ingress"].as_array().map_or(0, Vec::len) == addresses
                && decision.and_then(|condition| condition["message"].as_str()) == selector
        };
        cluster.eventually::<Service>("default", "web", holds).await;
    }

    // Services of two pools share a port only while no node is in both.
    let other = json!({"metadata": {"name": "other", "labels": {POOL: "outside"}},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}});
    cluster.merge::<Node>("", "b", json!({"metadata": {"labels": {POOL: "outside"}}})).await;
    cluster.create_in::<Service>("default", other).await;
    let has = |text: &'static str| move |service: &Service| json!(service.status).to_string().contains(text);
    cluster.eventually::<Service>("default", "other", has("PortUnavailable")).await;
    cluster.merge::<Node>("", "a", json!({"metadata": {"labels": {POOL: "outside"}}})).await;
    cluster.merge::<Node>("", "b", json!({"metadata": {"labels": {POOL: null}}})).await;
    cluster.eventually::<Service>("default", "other", has("192.0.2.1")).await;
    cluster.stop().await;
}
