//! Tests that every change of a pod template starts a rollout, and that a change of the Kubernetes version starts none.

use api_machinery::ObjectExt;
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::fixture::{Api, Cluster};
use crate::selector;

const KINDS: [&str; 3] = ["deployments", "daemonsets", "statefulsets"];

/// Returns a pod's spec with the parts that Kubernetes 1.38 extends.
fn pod_spec() -> Value {
    let container = json!({"name": "c", "image": "i", "lifecycle": {"preStop": {"httpGet": {"port": 80}}},
        "readinessProbe": {"httpGet": {"port": 80}}, "livenessProbe": {"grpc": {"port": 81}}});
    let volumes = json!([{"name": "a", "emptyDir": {}}, {"name": "b", "secret": {"secretName": "s"}}]);
    json!({"os": {"name": "linux"}, "containers": [container], "volumes": volumes})
}

async fn create_workloads(api: &Api) {
    for kind in KINDS {
        let template = json!({"metadata": {"labels": {"app": kind}}, "spec": pod_spec()});
        let workload = json!({"metadata": {"name": kind}, "spec": {"selector": selector(kind), "template": template}});
        api.create(kind, workload).await.expect("created");
    }
}

/// Waits until each workload has one running pod that satisfies `holds`, and returns their UIDs.
async fn running(api: &Api, holds: impl Fn(&Value) -> bool) -> Vec<String> {
    let runs = |pod: &Value| pod["status"]["phase"] == "Running" && holds(pod);
    let pods =
        api.eventually("pods", |list| list.list(&["items"]).len() == 3 && list.list(&["items"]).iter().all(runs)).await;
    pods.list(&["items"]).iter().map(|pod| pod.text(&["metadata", "uid"]).to_owned()).collect()
}

#[tokio::test]
async fn a_change_of_only_a_new_field_rolls_out() {
    let cluster = Cluster::start().await;
    let (api, mut spec) = (cluster.api(), pod_spec());
    create_workloads(&api).await;
    running(&api, |_| true).await;
    for (holder, field, value) in [
        ("/containers/0/lifecycle", "stopSignal", json!("SIGUSR1")),
        ("/containers/0/readinessProbe/httpGet", "protocol", json!("HTTP2")),
        ("/containers/0/livenessProbe/grpc", "mode", json!("TLS")),
        ("/volumes/0/emptyDir", "mode", json!(0o1777)),
        ("/volumes/1/secret", "defaultUser", json!(1000)),
    ] {
        spec.pointer_mut(holder).expect("a part of the spec")[field] = value.clone();
        for kind in KINDS {
            api.merge(&format!("{kind}/{kind}"), json!({"spec": {"template": {"spec": spec}}})).await.expect("changed");
        }
        running(&api, |pod| pod.pointer(&format!("/spec{holder}/{field}")) == Some(&value)).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn raising_and_lowering_the_kubernetes_version_replaces_no_pod() {
    let [old, new] = [KubernetesVersion::V1_37, KubernetesVersion::V1_38].map(Features::of);
    for (first, second) in [(old, new), (new, old)] {
        let mut cluster = Cluster::start_with(|options| options.features = first).await;
        create_workloads(&cluster.api()).await;
        let pods = running(&cluster.api(), |_| true).await;
        for (limit, features) in [(1, second), (2, first)] {
            cluster = cluster.restart_with(features).await;
            let api = cluster.api();
            for target in KINDS.map(|kind| format!("{kind}/{kind}")) {
                // A write gives the workload the defaults of this version, and its status shows that the controller has seen it.
                let written =
                    api.merge(&target, json!({"spec": {"revisionHistoryLimit": limit}})).await.expect("changed");
                api.eventually(&target, |now| now["status"]["observedGeneration"] == written["metadata"]["generation"])
                    .await;
            }
            assert_eq!(api.list("replicasets").await.expect("a list").len(), 1);
            assert_eq!(api.list("controllerrevisions").await.expect("a list").len(), 2);
            assert_eq!(running(&api, |_| true).await, pods);
        }
        cluster.stop().await;
    }
}
