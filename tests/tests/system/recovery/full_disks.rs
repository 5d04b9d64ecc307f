//! Masters on small ext4 file systems that run out of bytes or inodes.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::{
    Host, Kubectl, Machine, Network, RELEASES, binary, contains, etcd_3_4, eventually, output, provide_images,
    ready_nodes, released, released_at, run, token, xebec,
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const OUT_OF_SPACE: &str = "the store is out of space";

/// The manifest of a Deployment whose pod keeps filling all free disk space for as long as it runs. The pod has a critical priority, so it
/// is not evicted.
const HOG: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: hog}
spec:
  selector: {matchLabels: {app: hog}}
  template:
    metadata: {labels: {app: hog}}
    spec:
      terminationGracePeriodSeconds: 3
      priorityClassName: system-cluster-critical
      containers:
      - name: hog
        image: xebec-example:1
        command: [sh, -c, 'until [ -e /scratch/go ]; do sleep 0.2; done; while :; do cat /dev/zero >>/scratch/zeros; sleep 0.2; done 2>/dev/null']
        volumeMounts: [{name: scratch, mountPath: /scratch}]
      volumes: [{name: scratch, emptyDir: {}}]
"#;

/// A master whose data directory is a file system of its own.
struct SmallMaster {
    machine: Machine,
    disk: Disk,
}

struct Disk {
    path: PathBuf,
    /// A temporary directory that holds the image file of the master's small test disk, and the master's log. It is not on that disk
    /// itself.
    _outside: tempfile::TempDir,
}

impl SmallMaster {
    fn start(program: PathBuf, host: Host, name: &str, flags: &[String]) -> Result<Self> {
        Self::on_disk_of("400M", program, host, name, flags)
    }

    fn on_disk_of(size: &str, program: PathBuf, host: Host, name: &str, flags: &[String]) -> Result<Self> {
        let mut machine = Machine::start_program("true".into(), host, "server", name, flags)?;
        let (path, outside) = (machine.data_dir().to_owned(), tempfile::tempdir()?);
        let script = r#"truncate -s "$3" "$2/image" && mkfs.ext4 -q -m 0 -N 4000 "$2/image" && rm -r "$1"/* &&
            mount -o loop "$2/image" "$1" && ln -s "$2/log" "$1/log""#;
        let mut mount = Command::new("sh");
        mount.args(["-c", script, "sh"]).arg(&path).arg(outside.path()).arg(size);
        run(&mut mount, "")?.ok()?;
        provide_images(&path)?;
        let disk = Disk { path, _outside: outside };
        machine.program = program;
        machine.spawn()?;
        Ok(Self { machine, disk })
    }

    /// Fills the disk with one file, so that only `mebibytes` are left.
    fn leave_free(&self, mebibytes: u64) -> Result<()> {
        let script = r#"sync -f . && fallocate -l "$(($(df -m --output=avail . | tail -n 1) - $1))M" other-files"#;
        output(Command::new("sh").args(["-c", script, "sh", &mebibytes.to_string()]).current_dir(&self.disk.path))
            .map(drop)
    }

    /// Compacts the store now, as the API server does within ten minutes.
    fn compact(&self) -> Result<()> {
        let etcdctl = |arguments: &[&str]| {
            let mut command = Command::new(etcd_3_4("etcdctl")?);
            command.current_dir(self.disk.path.join("server/tls/etcd"));
            command.arg(format!("--endpoints=https://{}:2379", self.machine.host.address));
            output(command.args(["--cacert=server-ca.crt", "--cert=client.crt", "--key=client.key"]).args(arguments))
        };
        let status: serde_json::Value = serde_json::from_str(&etcdctl(&["endpoint", "status", "-w", "json"])?)?;
        let revision = status[0]["Status"]["header"]["revision"].to_string();
        etcdctl(&["--command-timeout=60s", "compaction", "--physical", &revision]).map(drop)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.path).status();
        let _ = fs::remove_dir(&self.path);
    }
}

fn writes(kubectl: &Kubectl, name: &str) -> Result<()> {
    eventually("it takes writes", WAIT_TIMEOUT, || kubectl.run(&format!("create configmap {name}")).map(drop))
}

fn refuses_writes(kubectl: &Kubectl) -> Result<()> {
    let object = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "c"}}"#;
    eventually("it refuses writes", WAIT_TIMEOUT, || contains(&kubectl.fail("create -f -", object)?, OUT_OF_SPACE))
}

/// Waits until the master's `/readyz` fails with a response that contains `words`, which come from its health check `disk`.
fn reports(kubectl: &Kubectl, words: &str) -> Result<()> {
    eventually("its health says so", WAIT_TIMEOUT, || contains(&kubectl.fail("get --raw /readyz", "")?, words))
}

/// Waits until the master says that the store is out of space, and is ready all the same.
fn is_ready_without_space(kubectl: &Kubectl) -> Result<()> {
    let warns = || contains(&kubectl.run("get --raw /readyz?verbose")?, "[!]store-space warning");
    eventually("it is ready, and says that space is lacking", WAIT_TIMEOUT, warns)
}

#[test]
fn a_single_master_on_a_full_disk_starts_and_deletes_the_pod_that_filled_it() -> Result<()> {
    let network = Network::new()?;
    let mut master = SmallMaster::start(binary()?, network.host(10)?, "master", &[])?;
    let kubectl = master.machine.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    // `fill_disk` needs this directory, for which the pod will leave no block.
    std::fs::create_dir(master.disk.path.join("filler"))?;
    kubectl.run_with("apply -f -", HOG)?;
    eventually("the pod begins", WAIT_TIMEOUT, || kubectl.run("exec deployment/hog -- touch /scratch/go"))?;
    refuses_writes(&kubectl)?;
    master.machine.kill()?;
    tests::fill_disk::inodes(&master.disk.path)?;
    master.machine.spawn()?;
    is_ready_without_space(&kubectl)?;
    refuses_writes(&kubectl)?;
    tests::fill_disk::undo(&master.disk.path)?;
    kubectl.run("scale deployment hog --replicas=0")?;
    eventually("the pod is gone", WAIT_TIMEOUT, || {
        let pods = kubectl.run("get pods -o name")?;
        ensure!(pods.trim().is_empty(), "{pods}");
        Ok(())
    })?;
    writes(&kubectl, "after")
}

#[test]
fn a_master_evicts_the_pod_that_fills_its_disk_and_no_other() -> Result<()> {
    let network = Network::new()?;
    let mut master = SmallMaster::start(binary()?, network.host(10)?, "master", &[])?;
    let kubectl = master.machine.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    kubectl.run("create deployment idle --image=xebec-example:1")?;
    kubectl.run("rollout status deployment idle --timeout=120s")?;
    kubectl.run_with("apply -f -", &HOG.replace("system-cluster-critical", "''"))?;
    eventually("the pod is evicted", WAIT_TIMEOUT, || {
        // It may be killed before the command has returned.
        let _ = kubectl.run("exec deployment/hog -- touch /scratch/go");
        let messages = kubectl.run("get pods -l app=hog -o jsonpath={..status.message}")?;
        contains(&messages, "The node was low on resource: ephemeral-storage")
    })?;
    writes(&kubectl, "after")?;
    let idle = kubectl.run("get pods -l app=idle -o jsonpath={..phase}/{..restartCount}")?;
    ensure!(idle == "Running/0", "{idle}");
    ready_nodes(&kubectl, 1)
}

#[test]
fn master_with_a_full_disk_leaves_the_api_endpoints_and_later_rejoins_them() -> Result<()> {
    let network = Network::new()?;
    let mut flags = vec!["--disable-agent".to_owned()];
    // The founder leads.
    let mut full = SmallMaster::start(binary()?, network.host(11)?, "full", &flags)?;
    let at_full = full.machine.kubectl()?;
    let secret = token(&full.machine.kubeconfig(), &["create", "--role=server"])?;
    flags.extend([format!("--join=https://{}:6443", full.machine.host.address), format!("--token={}", secret.trim())]);
    let mut second = Machine::start(network.host(12)?, "server", "second", &flags)?;
    let kubectl = second.kubectl()?;
    let _third = Machine::start(network.host(13)?, "server", "third", &flags)?;
    let endpoints_are = |count: usize| {
        eventually("the endpoints follow", WAIT_TIMEOUT, || {
            let listed = kubectl.run("get endpoints kubernetes -o jsonpath={..ip}")?;
            ensure!(listed.split_whitespace().count() == count, "{listed}");
            Ok(())
        })
    };
    endpoints_are(3)?;

    tests::fill_disk::bytes(&full.disk.path)?;
    reports(&at_full, "has stepped down")?;
    endpoints_are(2)?;
    kubectl.run("create configmap while-full")?;
    kubectl.run("get --raw /readyz")?;
    full.machine.kill()?;
    tests::fill_disk::bytes(&full.disk.path)?;
    full.machine.spawn()?;
    reports(&at_full, "has stepped down")?;
    kubectl.run("create configmap after-its-restart")?;

    tests::fill_disk::undo(&full.disk.path)?;
    endpoints_are(3)?;
    at_full.run("get configmap while-full after-its-restart")?;
    eventually("it is healthy", WAIT_TIMEOUT, || {
        xebec(&full.machine.kubeconfig(), &["status", "--check=api"]).map(drop)
    })
}

#[test]
fn nospace_alarm_that_xebec_0_2_raised_on_a_full_disk_is_cleared_after_an_upgrade() -> Result<()> {
    upgrade_on_a_full_disk(RELEASES[1])
}

#[test]
fn previous_release_can_be_upgraded_while_the_disk_is_full_and_rolled_back_afterwards() -> Result<()> {
    upgrade_on_a_full_disk(RELEASES[RELEASES.len() - 1])
}

fn upgrade_on_a_full_disk(release: &str) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released_at(release, &directory)? else {
        return Ok(());
    };
    let network = Network::new()?;
    let flags = ["--disable-agent".to_owned()];
    let mut master = SmallMaster::start(old.clone(), network.host(10)?, "master", &flags)?;
    let kubectl = master.machine.kubectl()?;
    writes(&kubectl, "before")?;
    kubectl.run("create deployment web --image=xebec-example:1")?;
    tests::fill_disk::bytes(&master.disk.path)?;
    refuses_writes(&kubectl)?;
    master.machine.kill()?;
    master.machine.program = binary()?;
    master.machine.spawn()?;
    eventually("a Deployment is scaled down", WAIT_TIMEOUT, || kubectl.run("scale deployment web --replicas=0"))?;
    tests::fill_disk::undo(&master.disk.path)?;
    writes(&kubectl, "after")?;
    if RELEASES.last() != Some(&release) {
        return Ok(());
    }
    // With the reserve as this version keeps it.
    master.machine.upgrade(old)?;
    writes(&kubectl, "back").context("on the way back")
}

/// Creates a ConfigMap of 900 KB that does not compress.
fn create_large(kubectl: &Kubectl) -> Result<()> {
    let data = output(Command::new("sh").args(["-c", "head -c 675000 /dev/urandom | base64 -w0"]))?;
    let object =
        serde_json::json!({"metadata": {"generateName": "large-", "labels": {"size": "large"}}, "data": {"a": data}});
    kubectl.run_with("create --raw /api/v1/namespaces/default/configmaps -f -", &object.to_string()).map(drop)
}

fn delete_large(kubectl: &Kubectl) -> Result<()> {
    kubectl.run("delete --raw /api/v1/namespaces/default/configmaps?labelSelector=size=large").map(drop)
}

#[test]
fn full_disk_keeps_the_history_until_the_operator_purges_it() -> Result<()> {
    let network = Network::new()?;
    let flags = ["--disable-agent".to_owned()];
    // A smaller disk would pause the recording too early.
    let mut master = SmallMaster::on_disk_of("800M", binary()?, network.host(10)?, "master", &flags)?;
    let kubectl = master.machine.kubectl()?;
    let kubeconfig = master.machine.kubeconfig();
    writes(&kubectl, "before")?;
    (0..50).try_for_each(|_| create_large(&kubectl))?;
    delete_large(&kubectl)?;
    master.compact()?;
    let history = || xebec(&kubeconfig, &["history", "--limit=0"]).map(|listed| listed.matches("large-").count());
    let recorded = history()?;
    master.leave_free(55)?;
    refuses_writes(&kubectl)?;
    // A critical quota shrinks the history after 15 s.
    let end = Instant::now() + Duration::from_secs(20);
    while Instant::now() < end {
        ensure!(history()? == recorded, "the history has lost changes");
        std::thread::park_timeout(Duration::from_secs(2));
    }
    contains(&kubectl.fail("get --raw /readyz/history", "")?, "`xebec history -A --purge` frees up to 4")?;
    xebec(&kubeconfig, &["history", "-A", "--purge", "--yes"])?;
    master.compact()?;
    writes(&kubectl, "after")
}

#[test]
fn alarm_of_the_quota_ends_although_the_disk_is_low() -> Result<()> {
    let network = Network::new()?;
    let flags = ["--disable-agent", "--quota-backend-bytes=10000000", "--history-retention=0"].map(str::to_owned);
    let mut master = SmallMaster::start(binary()?, network.host(10)?, "master", &flags)?;
    let kubectl = master.machine.kubectl()?;
    writes(&kubectl, "before")?;
    ensure!((0..20).any(|_| create_large(&kubectl).is_err()), "the quota is not reached");
    master.leave_free(40)?;
    eventually("the disk is low", WAIT_TIMEOUT, || {
        contains(&kubectl.run("get --raw /metrics?component=store")?, "xebec_store_disk_low 1")
    })?;
    delete_large(&kubectl)?;
    let lease = r#"{"metadata": {"generateName": "lease-"}}"#;
    let create = || kubectl.run_with("create --raw /apis/coordination.k8s.io/v1/namespaces/default/leases -f -", lease);
    eventually("a Lease is written", WAIT_TIMEOUT, create).map(drop)
}

/// Fills the disks of the second and the third of three masters, and waits until all refuse writes. Then it frees them.
fn two_full_disks_stop_writes(programs: [PathBuf; 3]) -> Result<()> {
    let network = Network::new()?;
    // The newest version that the last release has.
    let mut flags = vec!["--disable-agent".to_owned(), "--kubernetes-version=1.37".to_owned()];
    let mut masters = Vec::new();
    for (number, program) in (1..).zip(programs) {
        let mut master = SmallMaster::start(program, network.host(10 + number)?, &format!("master-{number}"), &flags)?;
        let kubectl = master.machine.kubectl()?;
        writes(&kubectl, &format!("before-{number}"))?;
        if masters.is_empty() {
            let secret = token(&master.machine.kubeconfig(), &["create", "--role=server"])?;
            let address = master.machine.host.address;
            flags.extend([format!("--join=https://{address}:6443"), format!("--token={}", secret.trim())]);
        }
        masters.push((master, kubectl));
    }
    eventually("all vote", WAIT_TIMEOUT, || {
        contains(&xebec(&masters[0].0.machine.kubeconfig(), &["status"])?, "one master may fail")
    })?;
    masters[1..].iter().try_for_each(|(master, _)| master.leave_free(40))?;
    for (master, kubectl) in &masters {
        refuses_writes(kubectl)?;
        if master.machine.program == binary()? {
            is_ready_without_space(kubectl)?;
        }
    }
    fs::remove_file(masters[1].0.disk.path.join("other-files"))?;
    masters.iter().zip(1..).try_for_each(|((_, kubectl), number)| writes(kubectl, &format!("after-{number}")))
}

#[test]
fn two_full_disks_stop_writes_under_a_leader_of_the_last_release() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    two_full_disks_stop_writes([old, binary()?, binary()?])
}

#[test]
fn two_full_disks_stop_writes_beside_a_follower_of_the_last_release() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    two_full_disks_stop_writes([binary()?, binary()?, old])
}
