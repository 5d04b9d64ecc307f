//! How long it takes until a node that fell silent is noticed, counted from its last heartbeat.

use std::time::Duration;

use crate::fixture::Cluster;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::json;

const GRACE: Duration = Duration::from_secs(5);
const NODES: &str = "kube-node-lease";

fn now() -> String {
    Timestamp::now()
        .strftime("%Y-%m-%dT%H:%M:%S%.6fZ")
        .to_string()
}

/// Waits until the node counts as silent; returns for how long it has been so.
async fn noticed(cluster: &Cluster, name: &str, last_sign: Timestamp) -> SignedDuration {
    let is_unknown = |node: &Node| {
        let conditions = node.status.as_ref().and_then(|s| s.conditions.as_ref());
        let mut ready = conditions
            .into_iter()
            .flatten()
            .filter(|c| c.type_ == "Ready");
        ready.any(|c| c.status == "Unknown")
    };
    cluster.eventually::<Node>("", name, is_unknown).await;
    Timestamp::now().duration_since(last_sign)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silence_is_noticed_when_its_time_is_over() {
    let cluster = Cluster::start_with(|options| {
        options.node_monitor_grace_period = GRACE;
        options.node_startup_grace_period = GRACE;
    })
    .await;
    for name in ["leased", "reporting", "unheard"] {
        let node = cluster
            .create::<Node>(json!({"metadata": {"name": name}}))
            .await;
        assert!(node.metadata.uid.is_some());
    }
    let created = Timestamp::now();
    let report = async |name: &str| {
        let ready = json!([{"type": "Ready", "status": "True", "reason": "KubeletReady", "message": "",
            "lastHeartbeatTime": now(), "lastTransitionTime": now()}]);
        let status = api_client::Patch::Merge(json!({"status": {"conditions": ready}}));
        let patched = cluster.client.patch::<Node>(None, name, "status", &status);
        patched.await.expect("reported");
    };
    report("leased").await;
    report("reporting").await;
    cluster
        .create_in::<Lease>(
            NODES,
            json!({"metadata": {"name": "leased"}, "spec": {"holderIdentity": "leased", "renewTime": now()}}),
        )
        .await;
    // Just after the controller's first look: what comes now must not wait for the second to count.
    tokio::time::sleep(GRACE / 5).await;
    let renewal = json!({"spec": {"renewTime": now()}});
    cluster.merge::<Lease>(NODES, "leased", renewal).await;
    report("reporting").await;
    let renewed = Timestamp::now();
    let (leased, reporting, unheard) = tokio::join!(
        noticed(&cluster, "leased", renewed),
        noticed(&cluster, "reporting", renewed),
        noticed(&cluster, "unheard", created),
    );
    let grace = SignedDuration::try_from(GRACE).expect("short");
    for (what, silence) in [
        ("leased", leased),
        ("reporting", reporting),
        ("unheard", unheard),
    ] {
        // Creation times have whole seconds.
        let early = grace - SignedDuration::from_millis(1100);
        assert!(
            silence > early && silence < grace + grace / 2,
            "{what}: {silence:#}"
        );
    }
    cluster.stop().await;
}
