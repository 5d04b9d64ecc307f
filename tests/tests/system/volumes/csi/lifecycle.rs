//! Tests every operation on CSI volumes, on a single node.

use anyhow::{Result, ensure};
use tests::{Cluster, Kubectl, contains, eventually};

use super::driver::{Driver, WAIT_TIMEOUT};
use super::{claim, pod, run_pods, say};

/// Pods with a raw block volume and with an ephemeral volume, which is created and deleted with its pod.
const OTHERS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: device}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: c, image: 'xebec-example:1', command: [sleep, '3600'], volumeDevices: [{name: disk, devicePath: /dev/disk}]}]
  volumes: [{name: disk, persistentVolumeClaim: {claimName: device}}]
---
apiVersion: v1
kind: Pod
metadata: {name: inline}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: c, image: 'xebec-example:1', command: [sleep, '3600'], volumeMounts: [{name: told, mountPath: /told}]}]
  volumes: [{name: told, csi: {driver: disks.example, volumeAttributes: {color: red}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: own}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: c, image: 'xebec-example:1', command: [sleep, '3600'], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes:
    - name: data
      ephemeral:
        volumeClaimTemplate:
          spec: {storageClassName: disks-later, accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
"#;

const SNAPSHOT: &str = "
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: before}
spec: {volumeSnapshotClassName: disks, source: {persistentVolumeClaimName: data}}
";

#[test]
fn csi_volume_works_through_its_lifecycle_from_claim_to_deletion() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let mut driver = Driver::start(&kubectl, &[("node-1", cluster.data_dir())])?;
    let block = claim("device", "disks", ", volumeMode: Block");
    let large = claim("large", "disks", "").replace("32Mi", "320Mi") + &pod("large", "large", "");
    let objects = claim("data", "disks", "") + &block + &large + &pod("user", "data", "") + OTHERS;
    kubectl.run_with("apply -f -", &objects)?;
    run_pods(&kubectl, &mut driver, &["user", "large", "device", "inline", "own"])?;

    say(&kubectl, "user", "echo first > /data/file")?;
    let group = say(&kubectl, "user", "stat -c %g /data /data/file")?;
    ensure!(group == "2000\n2000", "the group of the pod: {group}");
    say(&kubectl, "device", "echo raw > /dev/disk")?;
    let raw = say(&kubectl, "device", "head -c 3 /dev/disk")?;
    ensure!(raw == "raw", "{raw}");
    told(&kubectl)?;
    grow(&kubectl, &mut driver)?;
    copies(&kubectl, &mut driver)?;

    kubectl.run("delete pods --all --timeout=60s")?;
    kubectl.run("delete volumesnapshots,pvc --all --timeout=60s")?;
    eventually("nothing is left", WAIT_TIMEOUT, || driver.is_clean(&kubectl))
}

/// Checks that the driver receives the pod information that its CSIDriver object asks for.
fn told(kubectl: &Kubectl) -> Result<()> {
    let told = say(kubectl, "inline", "cd /told && grep . *")?;
    for part in [
        "color:red",
        "csi.storage.k8s.io_ephemeral:true",
        "csi.storage.k8s.io_pod.name:inline",
        "csi.storage.k8s.io_pod.namespace:default",
        "csi.storage.k8s.io_serviceAccount.name:default",
        "csi.storage.k8s.io_serviceAccount.tokens:{\"disks\":{\"token\":\"",
    ] {
        contains(&told, part)?;
    }
    Ok(())
}

/// Checks that a claim is expanded while its pod keeps running.
fn grow(kubectl: &Kubectl, driver: &mut Driver) -> Result<()> {
    say(kubectl, "large", "echo kept > /data/file")?;
    crate::volumes::csi::grow(kubectl, driver, "large")?;
    ensure!(say(kubectl, "large", "cat /data/file")? == "kept");
    Ok(())
}

/// Checks that a snapshot holds the volume's earlier data, and a clone its current data.
fn copies(kubectl: &Kubectl, driver: &mut Driver) -> Result<()> {
    kubectl.run_with("apply -f -", SNAPSHOT)?;
    driver.eventually("the snapshot is ready", || {
        let ready = kubectl.run("get volumesnapshot before -o jsonpath={.status.readyToUse}")?;
        ensure!(ready == "true", "{ready}");
        Ok(())
    })?;
    say(kubectl, "user", "echo second > /data/file")?;
    let from = |source: &str| format!(", dataSource: {{{source}}}");
    let of_snapshot = from("apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: before");
    let of_claim = from("kind: PersistentVolumeClaim, name: data");
    let objects = [("restored", of_snapshot), ("cloned", of_claim)]
        .map(|(name, more)| claim(name, "disks", &more) + &pod(name, name, ""));
    kubectl.run_with("apply -f -", &objects.concat())?;
    run_pods(kubectl, driver, &["restored", "cloned"])?;
    let restored = say(kubectl, "restored", "cat /data/file")?;
    let cloned = say(kubectl, "cloned", "cat /data/file")?;
    ensure!((&*restored, &*cloned) == ("first", "second"), "{restored} {cloned}");
    Ok(())
}
