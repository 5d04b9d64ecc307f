//! Tests that the condition `Unused` of a PersistentVolumeClaim changes as pods start and stop using the claim.

use std::time::Duration;

use anyhow::Result;
use tests::{Cluster, eventually};

const STORAGE: &str = r#"
apiVersion: v1
kind: PersistentVolume
metadata: {name: data}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"#;

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: user}
spec:
  containers: [{name: c, image: i}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"#;

#[test]
fn bound_claim_has_the_unused_condition_true_only_while_no_pod_refers_to_it() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    let is_unused =
        |status: bool| kubectl.run(&format!("wait pvc/data --for=condition=Unused={status} --timeout=120s"));
    kubectl.run_with("create -f -", STORAGE)?;
    is_unused(true)?;
    eventually("the pod is created", Duration::from_secs(120), || kubectl.run_with("create -f -", POD))?;
    is_unused(false)?;
    kubectl.run("delete pod user")?;
    is_unused(true).map(drop)
}
