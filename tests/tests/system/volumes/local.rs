//! Tests local volumes on a new cluster with nothing installed: a volume that is full affects only its own pod, and a volume can grow while
//! it is in use and is deleted with its claim. This file also has a short run of `chaos run --level nodes`. Needs root.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Kubectl, binary, contains, eventually};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const MIB: u64 = 1 << 20;

/// Two pods with a volume each, and one with a raw device.
const PODS: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: greedy}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 320Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: modest}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: raw}
spec: {accessModes: [ReadWriteOnce], volumeMode: Block, resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: c, image: 'xebec-example:1', command: [sleep, '86400'], volumeMounts: [{name: data, mountPath: /data}]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: greedy}}]
---
apiVersion: v1
kind: Pod
metadata: {name: modest}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: c, image: 'xebec-example:1', command: [sleep, '86400'], volumeMounts: [{name: data, mountPath: /data}]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: modest}}]
---
apiVersion: v1
kind: Pod
metadata: {name: raw}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: c, image: 'xebec-example:1', command: [sleep, '86400'], volumeDevices: [{name: data, devicePath: /dev/data}]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: raw}}]
"#;

#[test]
fn local_volume_enforces_its_size_expands_and_is_deleted_with_its_claim() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let start = Instant::now();
    kubectl.run_with("apply -f -", PODS)?;
    kubectl.run("wait --for=condition=Ready pod --all --timeout=90s")?;
    println!("three volumes are in use after {:.1?}", start.elapsed());
    full(&kubectl)?;
    grows(&kubectl)?;
    raw(&kubectl)?;
    kubectl.run("delete pod,pvc --all --timeout=90s")?;
    eventually("the volumes are gone", WAIT_TIMEOUT, || {
        let left = kubectl.run("get pv --no-headers")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}

/// Returns the number of bytes that a pod has written into its file.
fn written(kubectl: &Kubectl, pod: &str) -> Result<u64> {
    let size = kubectl.run(&format!("exec {pod} -- stat -c %s /data/file"))?;
    Ok(size.trim().parse()?)
}

/// The start of a shell command that appends zeros to `/data/file`, as far as there is free space. The caller completes it with the number
/// of MiB.
const APPEND: &str = "dd if=/dev/zero bs=1M oflag=append conv=notrunc,fsync of=/data/file count=";

fn full(kubectl: &Kubectl) -> Result<()> {
    let printed = kubectl.fail(&format!("exec greedy -- {APPEND}400"), "")?;
    contains(&printed, "No space left on device")?;
    let size = written(kubectl, "greedy")?;
    // A file system keeps a part for itself.
    ensure!((160 * MIB..=320 * MIB).contains(&size), "{size}");
    kubectl.run(&format!("exec modest -- {APPEND}30"))?;
    ensure!(written(kubectl, "modest")? == 30 * MIB);
    let pressure = ".status.conditions[?(@.type==\"DiskPressure\")].status";
    let pressure = kubectl.run(&format!("get nodes -o jsonpath={{.items[0]{pressure}}}"))?;
    ensure!(pressure == "False", "DiskPressure: {pressure}");
    Ok(())
}

/// Checks that the volume can be expanded while its container keeps running, without being mounted again.
fn grows(kubectl: &Kubectl) -> Result<()> {
    let start = Instant::now();
    let patch = r#"{"spec":{"resources":{"requests":{"storage":"512Mi"}}}}"#;
    kubectl.run(&format!("patch pvc greedy -p {patch}"))?;
    eventually("there is room again", WAIT_TIMEOUT, || kubectl.run(&format!("exec greedy -- {APPEND}100")).map(drop))?;
    println!("the volume has grown after {:.1?}", start.elapsed());
    eventually("the claim says so", WAIT_TIMEOUT, || {
        contains(&kubectl.run("get pvc greedy --no-headers")?, " 512Mi ")
    })?;
    let restarts = "get pod greedy -o jsonpath={.status.containerStatuses[0].restartCount}";
    ensure!(kubectl.run(restarts)? == "0");
    Ok(())
}

fn raw(kubectl: &Kubectl) -> Result<()> {
    let device = "exec raw -- sh -c 'echo afloat > /dev/data && head -c 6 /dev/data && blockdev --getsize64 /dev/data'";
    let printed = kubectl.run(device)?;
    let size = printed.strip_prefix("afloat").context("what was written")?;
    let size: u64 = size.trim().parse()?;
    ensure!(size == 64 * MIB, "{size}");
    Ok(())
}

/// Checks that databases in pods keep every write that they have acknowledged while agents, whole nodes and leading masters are killed.
#[test]
#[ignore = "slow"]
fn databases_outlive_faults() -> Result<()> {
    let program = binary()?.with_file_name("chaos");
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(program);
    command.args(["run", "--level=nodes", "--minutes=1.25", "--seed=2"]);
    command.arg("--faults=kill,agent,containers,reboot,provision,drain");
    command.arg("--data-dir").arg(directory.path().join("chaos"));
    let output = command.output().context("chaos run")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{printed}\n{why}");
    contains(&printed, "volumes        holds")
}
