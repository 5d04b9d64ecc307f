//! Tests that a mount that hangs harms nothing but the volume that it is on. Needs root and FUSE.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, HungMount, Kubectl, contains, eventually, hang_empty_dirs};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Creates a pod that mounts each of its volumes at `/NAME`, runs `script`, and keeps running.
fn create(kubectl: &Kubectl, name: &str, script: &str, volumes: &[Value]) -> Result<()> {
    let mount = |volume: &Value| {
        let name = volume["name"].as_str().unwrap_or_default();
        json!({"name": name, "mountPath": format!("/{name}")})
    };
    let container = json!({"name": "c", "image": "xebec-example:1",
        "command": ["sh", "-c", format!("{script}; exec sleep 3600")],
        "volumeMounts": volumes.iter().map(mount).collect::<Vec<_>>()});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes}});
    eventually("the pod is created", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()).map(drop))
}

fn secret_volume_follows(kubectl: &Kubectl, pod_dir: &Path) -> Result<()> {
    for value in ["second", "third"] {
        kubectl.run(&format!("patch secret password -p '{}'", json!({"stringData": {"value": value}})))?;
        eventually("the Secret's volume follows", TIMEOUT, || {
            contains(&std::fs::read_to_string(pod_dir.join("volumes/kubernetes.io~secret/password/value"))?, value)
        })?;
    }
    Ok(())
}

#[test]
fn hung_mounts_stop_neither_statistics_nor_eviction_nor_other_volumes_nor_the_exit() -> Result<()> {
    let mut cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let share = tempfile::tempdir()?;
    let limited = json!({"name": "scratch", "emptyDir": {"sizeLimit": "1Mi"}});
    kubectl.run("create secret generic password --from-literal=value=first")?;
    let volumes = [
        limited.clone(),
        json!({"name": "share", "hostPath": {"path": share.path(), "type": "Directory"}}),
        json!({"name": "password", "secret": {"secretName": "password"}}),
    ];
    create(&kubectl, "uploader", "true", &volumes)?;
    kubectl.run("wait --for=condition=Ready pod/uploader --timeout=90s")?;
    let uid = kubectl.run("get pod uploader -o jsonpath={.metadata.uid}")?;
    let pod_dir = cluster.data_dir().join("agent/kubelet/pods").join(uid);
    let _bucket = hang_empty_dirs(cluster.data_dir())?;
    let _share = HungMount::at(share.path())?;
    create(&kubectl, "writer", "head -c 2000000 /dev/zero >/scratch/file", &[limited])?;

    for page in ["stats/summary", "metrics"] {
        let read = kubectl.run(&format!("get --request-timeout=60s --raw /api/v1/nodes/node-1/proxy/{page}"))?;
        contains(&read, if page == "metrics" { "volume_manager_total_volumes" } else { "uploader" })?;
    }
    secret_volume_follows(&kubectl, &pod_dir)?;
    eventually("the writer is evicted", TIMEOUT, || {
        contains(&kubectl.run("get pod writer -o jsonpath={.status.reason}")?, "Evicted")
    })?;
    ensure!(kubectl.run("get pod uploader -o jsonpath={.status.phase}")? == "Running");
    cluster.stop()
}

#[test]
fn pod_whose_next_container_waits_for_a_hung_subpath_can_be_deleted() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let share = tempfile::tempdir()?;
    let _hung = HungMount::at(share.path())?;
    let container = |name: &str| json!({"name": name, "image": "xebec-example:1", "command": ["sleep", "3600"]});
    let mut stuck = container("stuck");
    stuck["volumeMounts"] = json!([{"name": "share", "mountPath": "/data", "subPath": "data"}]);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "app"}, "spec": {
        "terminationGracePeriodSeconds": 1, "containers": [container("first"), stuck],
        "volumes": [{"name": "share", "hostPath": {"path": share.path()}}]}});
    eventually("the pod is created", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))?;
    eventually("the second container is being prepared", TIMEOUT, || {
        contains(&kubectl.run("get events --field-selector=reason=Pulled -o jsonpath={..fieldPath}")?, "stuck")
    })?;
    kubectl.run("delete pod app --timeout=90s").map(drop)
}
