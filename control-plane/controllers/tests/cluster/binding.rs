//! Tests the binding and release of claims and volumes. The test acts as an external provisioner.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::agent::NODE;
use crate::faults::{Faulty, cluster_without};
use crate::fixture::Cluster;
use api_client::{Backend, Call, Verb, WatchStream};
use api_machinery::Status;
use bytes::Bytes;
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

const PROVISIONER: &str = "disk.example.com";

fn volume(name: &str, spec: Value) -> Value {
    let mut all =
        json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/data"}});
    json_patch::merge(&mut all, &spec);
    json!({"metadata": {"name": name}, "spec": all})
}

fn claim(name: &str, spec: Value) -> Value {
    let mut all = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    json_patch::merge(&mut all, &spec);
    json!({"metadata": {"name": name}, "spec": all})
}

fn claim_phase(phase: &'static str) -> impl Fn(&PersistentVolumeClaim) -> bool {
    move |claim| claim.status.as_ref().and_then(|s| s.phase.as_deref()) == Some(phase)
}

fn volume_phase(phase: &'static str) -> impl Fn(&PersistentVolume) -> bool {
    move |volume| volume.status.as_ref().and_then(|s| s.phase.as_deref()) == Some(phase)
}

/// Waits for an event with that reason.
async fn wait_for_event(cluster: &Cluster, reason: &str) {
    let is_it = |event: &Event| event.reason.as_deref() == Some(reason);
    cluster.eventually_list::<Event>("default", |all| all.iter().any(is_it)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_is_never_bound_to_two_claims() {
    let cluster = Cluster::start().await;
    for n in 0..8 {
        let named = claim(&format!("data-{n}"), json!({"storageClassName": ""}));
        cluster.create_in::<PersistentVolumeClaim>("default", named).await;
    }
    wait_for_event(&cluster, "FailedBinding").await;
    for n in 0..5 {
        let disk = volume(&format!("disk-{n}"), json!({}));
        cluster.create::<PersistentVolume>(disk).await;
    }
    let bound = |all: &[PersistentVolumeClaim]| all.iter().filter(|c| claim_phase("Bound")(c)).count() == 5;
    cluster.eventually_list::<PersistentVolumeClaim>("default", bound).await;
    let claims = cluster.list::<PersistentVolumeClaim>("default").await;
    let named = |c: &PersistentVolumeClaim| c.spec.as_ref()?.volume_name.clone();
    let volumes: BTreeSet<String> = claims.iter().filter_map(named).collect();
    assert_eq!(volumes.len(), 5);
    let (claim, disk) = claims.iter().find_map(|c| Some((c.metadata.name.clone()?, named(c)?))).expect("a bound claim");
    cluster.eventually::<PersistentVolume>("", &disk, volume_phase("Bound")).await;
    cluster.delete::<PersistentVolumeClaim>("default", &claim, None).await;
    let released = cluster.eventually::<PersistentVolume>("", &disk, volume_phase("Released")).await;
    let reference = released.spec.and_then(|s| s.claim_ref).expect("the claim");
    assert_eq!(reference.name.as_deref(), Some(claim.as_str()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_concurrent_volume_binders_never_bind_a_volume_to_more_than_one_claim() {
    const VOLUMES: usize = 12;
    let cluster = Cluster::start().await;
    cluster.run_again("persistentvolume-binder-controller");
    for n in 0..VOLUMES + 4 {
        let named = claim(&format!("data-{n}"), json!({"storageClassName": ""}));
        cluster.create_in::<PersistentVolumeClaim>("default", named).await;
        if n < VOLUMES {
            let disk = volume(&format!("disk-{n}"), json!({}));
            cluster.create::<PersistentVolume>(disk).await;
        }
    }
    let bound = |all: &[PersistentVolume]| all.iter().filter(|v| volume_phase("Bound")(v)).count() == VOLUMES;
    cluster.eventually_list::<PersistentVolume>("", bound).await;
    let bound = |all: &[PersistentVolumeClaim]| all.iter().filter(|c| claim_phase("Bound")(c)).count() == VOLUMES;
    cluster.eventually_list::<PersistentVolumeClaim>("default", bound).await;
    // Both sides of every binding name each other.
    let pair = |claim: &Option<String>, volume: &Option<String>| (claim.clone(), volume.clone());
    let claims = cluster.list::<PersistentVolumeClaim>("default").await;
    let claims: BTreeSet<_> = claims
        .iter()
        .filter(|claim| claim_phase("Bound")(claim))
        .map(|c| {
            let volume = c.spec.as_ref().and_then(|s| s.volume_name.clone());
            pair(&c.metadata.name, &volume)
        })
        .collect();
    let volumes = cluster.list::<PersistentVolume>("").await;
    let volumes: BTreeSet<_> = volumes
        .iter()
        .map(|v| {
            let claim = v.spec.as_ref().and_then(|s| s.claim_ref.as_ref());
            pair(&claim.and_then(|c| c.name.clone()), &v.metadata.name)
        })
        .collect();
    assert_eq!(claims, volumes);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provisioner_is_told_which_volume_to_create_and_on_which_node() {
    let cluster = Cluster::start().await;
    cluster.create_in::<PersistentVolumeClaim>("default", claim("data", json!({}))).await;
    wait_for_event(&cluster, "FailedBinding").await;
    // The default class comes late.
    let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    cluster
        .create::<StorageClass>(
            json!({"metadata": {"name": "late", "annotations": annotations}, "provisioner": PROVISIONER,
            "volumeBindingMode": "WaitForFirstConsumer"}),
        )
        .await;
    wait_for_event(&cluster, "WaitForFirstConsumer").await;
    // A pod with a node has not been seen by the scheduler, which would have waited for the volume.
    let pod = json!({"metadata": {"name": "user"}, "spec": {"nodeName": NODE, "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}});
    cluster.create_in::<Pod>("default", pod).await;
    let asked = |claim: &PersistentVolumeClaim| {
        let annotations = claim.metadata.annotations.clone().unwrap_or_default();
        let has = |name: &str, value: &str| annotations.get(name).is_some_and(|v| v == value);
        has("volume.kubernetes.io/selected-node", NODE)
            && has("volume.kubernetes.io/storage-provisioner", PROVISIONER)
            && has("volume.beta.kubernetes.io/storage-provisioner", PROVISIONER)
    };
    let waiting = cluster.eventually::<PersistentVolumeClaim>("default", "data", asked).await;
    wait_for_event(&cluster, "ExternalProvisioning").await;
    let reference = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "default", "name": "data",
        "uid": waiting.metadata.uid});
    let spec = json!({"claimRef": reference, "storageClassName": "late", "persistentVolumeReclaimPolicy": "Delete",
        "capacity": {"storage": "2Gi"}, "hostPath": null, "csi": {"driver": PROVISIONER, "volumeHandle": "h"}});
    let mut made = volume("pvc-1", spec);
    made["metadata"]["annotations"] = json!({"pv.kubernetes.io/provisioned-by": PROVISIONER});
    cluster.create::<PersistentVolume>(made).await;
    let bound = cluster.eventually::<PersistentVolumeClaim>("default", "data", claim_phase("Bound")).await;
    let capacity = bound.status.and_then(|s| s.capacity).expect("a capacity");
    assert_eq!(capacity["storage"].0, "2Gi");
    assert_eq!(bound.spec.and_then(|s| s.volume_name).as_deref(), Some("pvc-1"));
    cluster.eventually::<PersistentVolume>("", "pvc-1", volume_phase("Bound")).await;
    cluster.delete::<Pod>("default", "user", None).await;
    cluster.delete::<PersistentVolumeClaim>("default", "data", None).await;
    // From here on it is the provisioner's.
    cluster.eventually::<PersistentVolume>("", "pvc-1", volume_phase("Released")).await;
    cluster.stop().await;
}

/// Tests that a claim keeps its selected node when provisioning fails, if its pod is already scheduled to that node. The scheduler never
/// sees such a pod, so it would not select another node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claim_keeps_the_selected_node_of_its_pod_when_provisioning_fails() {
    let cluster = Cluster::start().await;
    let class = json!({"metadata": {"name": "here"}, "provisioner": "local.xebec.io",
        "volumeBindingMode": "WaitForFirstConsumer"});
    cluster.create::<StorageClass>(class).await;
    let pod = json!({"metadata": {"name": "user"}, "spec": {"nodeName": "lost", "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}});
    cluster.create_in::<Pod>("default", pod).await;
    let data = claim("data", json!({"storageClassName": "here"}));
    cluster.create_in::<PersistentVolumeClaim>("default", data).await;
    // The Node registers only after the binder has looked for it.
    let waits = |all: &[Event]| all.iter().any(|event| event.reason.as_deref() == Some("WaitForFirstConsumer"));
    cluster.eventually_list::<Event>("default", waits).await;
    cluster.create::<Node>(json!({"metadata": {"name": "lost"}})).await;
    let refused = |times: i32| {
        move |all: &[Event]| {
            let mut messages = all.iter().filter(|event| event.count >= Some(times));
            messages.any(|event| {
                let message = event.message.as_deref().unwrap_or_default();
                message.starts_with("failed to provision volume")
            })
        }
    };
    let version = async || {
        let now = cluster.eventually::<PersistentVolumeClaim>("default", "data", |_| true);
        now.await.metadata.resource_version
    };
    cluster.eventually_list::<Event>("default", refused(1)).await;
    let before = version().await;
    cluster.eventually_list::<Event>("default", refused(2)).await;
    assert_eq!(version().await, before, "nobody writes it again and again");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_may_pre_bind_a_volume_and_a_claim_by_setting_claim_ref_or_volume_name() {
    let cluster = Cluster::start().await;
    let kept = json!({"claimRef": {"namespace": "default", "name": "wished"}, "capacity": {"storage": "9Gi"}});
    for disk in
        [volume("kept", kept), volume("small", json!({})), volume("tiny", json!({"capacity": {"storage": "1Mi"}}))]
    {
        cluster.create::<PersistentVolume>(disk).await;
    }
    for (name, spec) in [
        ("wished", json!({"storageClassName": ""})),
        ("named", json!({"storageClassName": "", "volumeName": "small"})),
        ("greedy", json!({"storageClassName": "", "volumeName": "tiny"})),
    ] {
        cluster.create_in::<PersistentVolumeClaim>("default", claim(name, spec)).await;
    }
    for (name, expect) in [("wished", "kept"), ("named", "small")] {
        let bound = cluster.eventually::<PersistentVolumeClaim>("default", name, claim_phase("Bound")).await;
        assert_eq!(bound.spec.and_then(|s| s.volume_name).as_deref(), Some(expect));
    }
    wait_for_event(&cluster, "VolumeMismatch").await;
    // Data that goes under a claim is lost, and the claim says so.
    cluster.delete::<PersistentVolume>("", "small", None).await;
    cluster.merge::<PersistentVolume>("", "small", json!({"metadata": {"finalizers": null}})).await;
    cluster.eventually::<PersistentVolumeClaim>("default", "named", claim_phase("Lost")).await;
    wait_for_event(&cluster, "ClaimLost").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recycled_volume_becomes_available_to_other_claims() {
    let cluster = Cluster::start().await;
    let disk = volume("disk", json!({"persistentVolumeReclaimPolicy": "Recycle"}));
    cluster.create::<PersistentVolume>(disk).await;
    let none = || json!({"storageClassName": ""});
    cluster.create_in::<PersistentVolumeClaim>("default", claim("first", none())).await;
    cluster.eventually::<PersistentVolumeClaim>("default", "first", claim_phase("Bound")).await;
    cluster.delete::<PersistentVolumeClaim>("default", "first", None).await;
    let runs = |pod: &Pod| pod.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Running");
    cluster.eventually::<Pod>("default", "recycler-for-disk", runs).await;
    let fault = cluster.fail(Verb::Delete, "pods/recycler-for-disk");
    let done = api_client::Patch::Merge(json!({"status": {"phase": "Succeeded"}}));
    cluster.client.patch::<Pod>(Some("default"), "recycler-for-disk", "status", &done).await.expect("done");
    // The volume stays released until its recycler pod has been deleted.
    fault.has_failed(2).await;
    cluster.eventually::<PersistentVolume>("", "disk", volume_phase("Released")).await;
    drop(fault);
    cluster.eventually_gone::<Pod>("default", "recycler-for-disk").await;
    cluster.eventually::<PersistentVolume>("", "disk", volume_phase("Available")).await;
    cluster.create_in::<PersistentVolumeClaim>("default", claim("second", none())).await;
    cluster.eventually::<PersistentVolumeClaim>("default", "second", claim_phase("Bound")).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_released_local_volume_is_deleted_if_its_node_is_gone() {
    let cluster = Cluster::without_nodes().await;
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["gone"]}]});
    let spec = json!({"claimRef": {"namespace": "default", "name": "deleted", "uid": "u"}, "persistentVolumeReclaimPolicy": "Delete",
        "hostPath": null, "csi": {"driver": "local.xebec.io", "volumeHandle": "h"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
    let mut disk = volume("disk", spec);
    disk["metadata"]["annotations"] = json!({"pv.kubernetes.io/provisioned-by": "local.xebec.io"});
    disk["metadata"]["finalizers"] = json!(["external-provisioner.volume.kubernetes.io/finalizer"]);
    cluster.create::<PersistentVolume>(disk).await;
    cluster.eventually_gone::<PersistentVolume>("", "disk").await;
    cluster.stop().await;
}

/// An API backend that never responds to an update of the claim `slow`.
struct SlowClaim(Arc<dyn Backend>);

#[dyn_async]
impl Backend for SlowClaim {
    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        if call.verb == Verb::Put && call.path.contains("persistentvolumeclaims/slow") {
            std::future::pending::<()>().await;
        }
        self.0.call(call).await
    }

    fn watch(&self, group: &str, plural: &str) -> Result<WatchStream, Status> {
        self.0.watch(group, plural)
    }
}

#[tokio::test]
async fn a_volume_whose_reservation_was_removed_is_bound_while_an_update_of_its_former_claim_hangs() {
    const BINDER: &str = "persistentvolume-binder-controller";
    let cluster = cluster_without(BINDER).await;
    let _binder = Faulty::new(Arc::new(SlowClaim(cluster.client.backend().clone())), &[]).run(BINDER);
    let disk = volume("disk", json!({"claimRef": {"namespace": "default", "name": "slow"}}));
    cluster.create::<PersistentVolume>(disk).await;
    cluster.eventually::<PersistentVolume>("", "disk", volume_phase("Available")).await;
    let none = || json!({"storageClassName": ""});
    cluster.create_in::<PersistentVolumeClaim>("default", claim("slow", none())).await;
    cluster.eventually::<PersistentVolume>("", "disk", volume_phase("Bound")).await;

    cluster.merge::<PersistentVolume>("", "disk", json!({"spec": {"claimRef": null}})).await;
    cluster.create_in::<PersistentVolumeClaim>("default", claim("other", none())).await;
    cluster.eventually::<PersistentVolumeClaim>("default", "other", claim_phase("Bound")).await;
    cluster.stop().await;
}
