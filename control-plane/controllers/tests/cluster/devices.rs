//! Tests the ResourceClaims of a pod from its creation to its end, and the eviction of pods from tainted devices. The tests themselves play
//! the role of the scheduler.

use std::time::Duration;

use api_client::devices::{FINALIZER, allocation, claim_names, consumers};
use k8s_openapi::api::core::v1::{Event, Pod};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate, ResourceSlice};
use serde_json::{Value, json};

use crate::agent::NODE;
use crate::fixture::Cluster;

const NS: &str = "default";

fn spec() -> Value {
    json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}})
}

async fn create_pod(cluster: &Cluster, name: &str, claims: Value) {
    let spec = json!({"nodeName": NODE, "containers": [{"name": "c", "image": "i"}], "resourceClaims": claims});
    cluster.create_in::<Pod>(NS, json!({"metadata": {"name": name}, "spec": spec})).await;
}

async fn allocate(cluster: &Cluster, claim: &str, device: &str) {
    let finalizers = json!({"metadata": {"finalizers": [FINALIZER]}});
    cluster.merge::<ResourceClaim>(NS, claim, finalizers).await;
    let result = json!({"request": "r", "driver": "example.com", "pool": "p", "device": device});
    let status = json!({"status": {"allocation": {"devices": {"results": [result]}}}});
    cluster.merge_into::<ResourceClaim>(NS, claim, "status", status).await;
}

async fn has_consumers(cluster: &Cluster, claim: &str, count: usize) -> ResourceClaim {
    cluster.eventually(NS, claim, |claim| consumers(claim).len() == count).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resource_claim_generated_from_a_template_exists_only_as_long_as_its_pod_runs() {
    let cluster = Cluster::start().await;
    let entries = ["a", "b"].map(|name| json!({"name": name, "resourceClaimTemplateName": "t"}));
    create_pod(&cluster, "p", json!(entries)).await;
    let template = json!({"metadata": {"name": "t"}, "spec": {"metadata": {"labels": {"x": "y"}}, "spec": spec()}});
    cluster.create_in::<ResourceClaimTemplate>(NS, template).await;
    let runs = |pod: &Pod| {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        claim_names(pod).count() == 2 && phase == Some("Running")
    };
    let pod = cluster.eventually(NS, "p", runs).await;
    let name = claim_names(&pod).next().expect("two");
    allocate(&cluster, name, "d0").await;
    let claim = has_consumers(&cluster, name, 1).await;
    assert!(name.starts_with("p-a-") && claim.metadata.labels.is_some(), "{claim:?}");
    assert_eq!(cluster.list::<ResourceClaim>(NS).await.len(), 2);

    let ended = json!({"status": {"phase": "Succeeded"}});
    cluster.merge_into::<Pod>(NS, "p", "status", ended).await;
    cluster.eventually_count::<ResourceClaim>(NS, 0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_resource_claim_is_deallocated_after_a_device_taint_evicts_its_last_pod() {
    let cluster = Cluster::start().await;
    for (claim, device) in [("shared", "d0"), ("other", "d1")] {
        cluster.create_in::<ResourceClaim>(NS, json!({"metadata": {"name": claim}, "spec": spec()})).await;
        allocate(&cluster, claim, device).await;
    }
    for (pod, claim) in [("one", "shared"), ("two", "shared"), ("three", "other")] {
        create_pod(&cluster, pod, json!([{"name": "a", "resourceClaimName": claim}])).await;
    }
    has_consumers(&cluster, "shared", 2).await;
    has_consumers(&cluster, "other", 1).await;
    cluster.delete::<Pod>(NS, "one", None).await;
    assert!(allocation(&has_consumers(&cluster, "shared", 1).await).is_some());

    let devices = [("d0", "NoExecute"), ("d1", "NoSchedule")];
    let devices = devices.map(|(name, effect)| json!({"name": name, "taints": [{"key": "hot", "effect": effect}]}));
    let pool = json!({"name": "p", "generation": 1, "resourceSliceCount": 1});
    let slice = json!({"driver": "example.com", "allNodes": true, "pool": pool, "devices": devices});
    cluster.create::<ResourceSlice>(json!({"metadata": {"name": "s"}, "spec": slice})).await;
    cluster.eventually_gone::<Pod>(NS, "two").await;
    let is_free = |claim: &ResourceClaim| allocation(claim).is_none() && claim.metadata.finalizers.is_none();
    cluster.eventually(NS, "shared", is_free).await;

    cluster.delete::<ResourceClaim>(NS, "other", None).await;
    has_consumers(&cluster, "other", 1).await;
    cluster.delete::<Pod>(NS, "three", None).await;
    cluster.eventually_gone::<ResourceClaim>(NS, "other").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_device_taint_cancels_the_pending_eviction_of_a_pod() {
    let cluster = Cluster::start().await;
    let tolerations = json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3600}]);
    let claim = json!({"metadata": {"name": "c"}, "spec": spec()});
    cluster.create_in::<ResourceClaim>(NS, claim).await;
    let result =
        json!({"request": "r", "driver": "example.com", "pool": "p", "device": "d", "tolerations": tolerations});
    let status = json!({"status": {"allocation": {"devices": {"results": [result]}}}});
    cluster.merge_into::<ResourceClaim>(NS, "c", "status", status).await;
    create_pod(&cluster, "p", json!([{"name": "a", "resourceClaimName": "c"}])).await;
    has_consumers(&cluster, "c", 1).await;
    let pool = json!({"name": "p", "generation": 1, "resourceSliceCount": 1});
    let devices = json!([{"name": "d", "taints": [{"key": "hot", "effect": "NoExecute"}]}]);
    let spec = json!({"driver": "example.com", "allNodes": true, "pool": pool, "devices": devices});
    let is_cancelled = |event: &Event| event.message.as_deref() == Some("Cancelling deletion");
    // Nothing shows that an eviction is scheduled, so the taint comes and goes until the controller has seen both.
    let toggling = async {
        while !cluster.list::<Event>(NS).await.iter().any(is_cancelled) {
            let slice = json!({"metadata": {"name": "s"}, "spec": spec});
            cluster.create::<ResourceSlice>(slice).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
            cluster.delete::<ResourceSlice>("", "s", None).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let cancelled = tokio::time::timeout(Duration::from_secs(30), toggling);
    cancelled.await.expect("an Event");
    cluster.stop().await;
}
