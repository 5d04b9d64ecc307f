//! Tests that nodes of the last release keep working while their cluster is upgraded. One node is upgraded before the master, and one after
//! it. Also tests that stopped nodes of every release start with this version.
//!
//! The tests need root, and the binaries of the releases next to the project's directory. Without those binaries they test nothing.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{
    Kubectl, Machine, Network, RELEASES, WEB, across_nodes, binary, contains, eventually, ready_nodes, released,
    released_at, run, short_or_long,
};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const NODES: [&str; 3] = ["master-1", "worker-1", "worker-2"];

fn containers(kubectl: &Kubectl) -> Result<String> {
    let path = "jsonpath={.items[*].status.containerStatuses[0].containerID}";
    kubectl.run(&format!("get pods -l app=web -o {path}"))
}

/// Starts a master and two workers with the binary `old`, each with a pod.
fn cluster_of(old: PathBuf, network: &Network) -> Result<(Kubectl, [Machine; 3])> {
    let first = network.host(10)?;
    let server = format!("https://{}:6443", first.address);
    let advertise = [format!("--advertise-address={}", first.address)];
    let mut master = Machine::start_program(old.clone(), first, "server", NODES[0], &advertise)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let mut create = Command::new(&old);
    create.args(["token", "create"]);
    create.arg(format!("--kubeconfig={}", master.kubeconfig().display()));
    let secret = run(&mut create, "")?.ok()?;
    let join = [format!("--server={server}"), format!("--token={}", secret.trim())];
    let one = Machine::start_program(old.clone(), network.host(11)?, "agent", NODES[1], &join)?;
    let two = Machine::start_program(old, network.host(12)?, "agent", NODES[2], &join)?;
    ready_nodes(&kubectl, NODES.len())?;
    kubectl.run_with("apply -f -", WEB)?;
    across_nodes(&kubectl, &NODES)?;
    Ok((kubectl, [master, one, two]))
}

#[test]
fn stopped_nodes_of_every_release_start_with_this_version() -> Result<()> {
    let [oldest, .., newest] = RELEASES;
    for &release in short_or_long(&[oldest, newest][..], &RELEASES[..]) {
        let directory = tempfile::tempdir()?;
        let Some(old) = released_at(release, &directory)? else {
            continue;
        };
        let network = Network::new()?;
        let (kubectl, mut machines) = cluster_of(old, &network)?;
        let before = containers(&kubectl)?;
        for machine in &mut machines {
            machine.process.take().context("not running")?.stop()?;
        }
        for machine in &mut machines {
            machine.program = binary()?;
            machine.spawn()?;
            // The master first, as the docs say.
            eventually("the API is back", WAIT_TIMEOUT, || kubectl.run("get nodes"))?;
        }
        goes_on(&kubectl, &before).context(release)?;
    }
    Ok(())
}

#[test]
fn nodes_of_the_last_release_keep_running_through_an_upgrade_and_a_rollback() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    let network = Network::new()?;
    let (kubectl, [mut master, mut late, mut early]) = cluster_of(old.clone(), &network)?;
    let before = containers(&kubectl)?;

    early.upgrade(binary()?)?;
    goes_on(&kubectl, &before)?;
    master.upgrade(binary()?)?;
    goes_on(&kubectl, &before)?;
    // The old agent runs what the new master gives it.
    kubectl.run("rollout restart daemonset/web")?;
    across_nodes(&kubectl, &NODES)?;
    let before = containers(&kubectl)?;

    late.upgrade(binary()?)?;
    goes_on(&kubectl, &before)?;

    for machine in [&mut late, &mut early, &mut master] {
        machine.upgrade(old.clone())?;
    }
    goes_on(&kubectl, &before)
}

/// Checks that all test pods respond again and that all nodes are Ready. Also checks that no container was restarted or replaced, by
/// comparing the list of containers with `before`.
fn goes_on(kubectl: &Kubectl, before: &str) -> Result<()> {
    eventually("every pod answers again", WAIT_TIMEOUT, || {
        let pods = kubectl.run("get pods -l app=web -o name")?;
        ensure!(pods.lines().count() == NODES.len(), "{pods}");
        for pod in pods.lines() {
            contains(&kubectl.run(&format!("exec {pod} -- echo back"))?, "back")?;
        }
        Ok(())
    })?;
    ready_nodes(kubectl, NODES.len())?;
    across_nodes(kubectl, &NODES)?;
    let after = containers(kubectl)?;
    ensure!(before == after, "before: {before}\nafter: {after}");
    Ok(())
}

/// The manifests of pods that wait for their volumes: a StatefulSet with volume claim templates, and a pod whose claim is for a
/// PersistentVolume that an administrator has created.
const WAITING: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: c, image: 'xebec-example:1', command: [sleep, '86400'], volumeMounts: [{name: data, mountPath: /data}]}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: old}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], storageClassName: manual, hostPath: {path: $HOST_PATH}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: old}
spec: {accessModes: [ReadWriteOnce], storageClassName: manual, resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: old}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: c, image: 'xebec-example:1', command: [sleep, '86400'], volumeMounts: [{name: data, mountPath: /data}]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: old}}]
"#;

/// Checks that pods get their volumes after an upgrade from the first release, which bound pods to nodes but gave their claims no volumes.
#[test]
fn pods_that_waited_for_volumes_under_the_first_release_get_them_after_the_upgrade() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released_at(RELEASES[0], &directory)? else {
        return Ok(());
    };
    let network = Network::new()?;
    let host = network.host(10)?;
    let advertise = [format!("--advertise-address={}", host.address)];
    let mut master = Machine::start_program(old, host, "server", NODES[0], &advertise)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let host_path = directory.path().join("old");
    std::fs::create_dir(&host_path)?;
    std::fs::write(host_path.join("kept"), "since then")?;
    let host_path = host_path.display().to_string();
    kubectl.run_with("apply -f -", &WAITING.replace("$HOST_PATH", &host_path))?;
    eventually("both wait for their volumes", WAIT_TIMEOUT, || {
        let events = kubectl.run("get events --field-selector=reason=FailedMount")?;
        contains(&events, "pod/db-0")?;
        contains(&events, "pod/old")
    })?;

    master.upgrade(binary()?)?;
    eventually("the master is back", WAIT_TIMEOUT, || kubectl.run("get nodes").map(drop))?;
    kubectl.run("rollout status statefulset/db --timeout=90s")?;
    kubectl.run("wait --for=condition=Ready pod/old --timeout=90s")?;
    contains(&kubectl.run("exec old -- cat /data/kept")?, "since then")
}
