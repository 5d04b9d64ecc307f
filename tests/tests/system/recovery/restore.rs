//! Tests a restore and a reset of the cluster while its nodes and masters are running, and the manual's procedures for local volumes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Host, Kubectl, Machine, Network, binary, block, contains, eventually, ready_nodes, run, token, xebec};

use crate::masters::continuous_backup::prepare;

/// The timeout for one step on a busy machine.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

const DATABASE: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: db, image: 'xebec-example:1', command: [sleep, '3600'], volumeMounts: [{name: data, mountPath: /data}]}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
";

pub(super) fn master(host: Host, name: &str, flags: &[String]) -> Result<Machine> {
    master_of(&binary()?, host, name, flags)
}

fn master_of(program: &Path, host: Host, name: &str, flags: &[String]) -> Result<Machine> {
    let own = ["--disable-agent".to_owned(), format!("--advertise-address={}", host.address)];
    let machine = Machine::start_program(program.to_owned(), host, "server", name, &[&own, flags].concat())?;
    serves(&machine)?;
    Ok(machine)
}

/// Starts three masters. `flags` are those of the first.
pub(super) fn three_masters(network: &Network, flags: &[String]) -> Result<[Machine; 3]> {
    three_masters_of(&binary()?, network, flags)
}

pub(super) fn three_masters_of(program: &Path, network: &Network, flags: &[String]) -> Result<[Machine; 3]> {
    let start = |number: u8, flags: &[String]| {
        master_of(program, network.host(10 + number)?, &format!("master-{number}"), flags)
    };
    let first = start(1, flags)?;
    let join = [
        format!("--join=https://{}:6443", first.host.address),
        format!("--token={}", token(&first.kubeconfig(), &["create", "--role=server"])?.trim()),
    ];
    Ok([first, start(2, &join)?, start(3, &join)?])
}

/// Returns what `xebec status` prints when it finds a problem.
pub(super) fn problems(master: &Machine) -> Result<String> {
    let printed = run(master.host.command(binary()?).args(["status", "--kubeconfig"]).arg(master.kubeconfig()), "")?;
    ensure!(!printed.success, "there is no problem: {}", printed.stdout);
    Ok(printed.stdout)
}

pub(super) fn serves(master: &Machine) -> Result<()> {
    eventually("the master is ready", WAIT_TIMEOUT, || {
        xebec(&master.kubeconfig(), &["status", "--check=api"]).map(drop)
    })
}

pub(super) fn start(master: &mut Machine) -> Result<()> {
    master.spawn()?;
    serves(master)
}

/// Runs `xebec ARGUMENTS --data-dir …` on a machine, and returns its output.
pub(super) fn on(machine: &Machine, arguments: &[&str]) -> Result<String> {
    let mut command = machine.host.command(binary()?);
    command.args(arguments).arg("--data-dir").arg(machine.data_dir());
    Ok(run(&mut command, "")?.ok()?.trim().to_owned())
}

/// Writes an object called `name`, and returns the revision of that write.
pub(super) fn write(kubectl: &Kubectl, name: &str) -> Result<u64> {
    let create = format!("create configmap {name} -o jsonpath={{.metadata.resourceVersion}}");
    Ok(kubectl.run(&create)?.parse()?)
}

pub(super) fn stops_for_good(master: &mut Machine) -> Result<()> {
    let mut process = master.process.take().context("not started")?;
    let status = eventually("the master ends", WAIT_TIMEOUT, || process.ended()?.context("it runs"))?;
    ensure!(!status.success());
    let tail = process.tail();
    contains(tail.lines().last().unwrap_or_default(), "run `xebec cluster rejoin --data-dir")
}

/// A master that has lost the server token must get the cluster's back.
fn recovers_the_server_token(master: &mut Machine) -> Result<()> {
    master.kill()?;
    let file = master.data_dir().join("server/token");
    let before = std::fs::read(&file)?;
    std::fs::remove_file(&file)?;
    start(master)?;
    ensure!(std::fs::read(&file)? == before, "the master has made a new token");
    Ok(())
}

/// A master that has lost its CAs for the store and the front proxy must get the cluster's back.
fn recovers_its_internal_cas(master: &mut Machine) -> Result<()> {
    master.kill()?;
    let tls = master.data_dir().join("server/tls");
    let files = ["front-proxy-ca.crt", "front-proxy-ca.key", "etcd/server-ca.crt", "etcd/server-ca.key"]
        .map(|name| tls.join(name));
    let read = || files.iter().map(std::fs::read).collect::<Result<Vec<_>, _>>();
    let before = read()?;
    files.iter().try_for_each(std::fs::remove_file)?;
    start(master)?;
    ensure!(read()? == before, "the master has made new CAs");
    Ok(())
}

/// A reset that cannot recover the lost CAs must say so, and a restore must take them from the snapshot.
fn stops_the_other_without_its_store_and_cas(master: &mut Machine, other: &mut Machine) -> Result<()> {
    let (snapshot, server) = (on(master, &["snapshot", "save"])?, master.data_dir().join("server"));
    master.kill()?;
    std::fs::remove_dir_all(server.join("tls/etcd"))?;
    for name in ["token", "keys.json"] {
        std::fs::remove_file(server.join(name))?;
    }
    contains(&on(master, &["cluster", "reset"])?, "stop the other masters yourself")?;
    std::fs::copy(other.data_dir().join("server/token"), server.join("token"))?;
    std::fs::remove_dir_all(server.join("store"))?;
    on(master, &["cluster", "restore", "--replace", &snapshot])?;
    start(master)?;
    stops_for_good(other)
}

/// Checks that a master that was left out can neither be reset nor restored, also if its store no longer opens.
fn founds_no_second_cluster(master: &Machine, snapshot: &str) -> Result<()> {
    let is_refused =
        |arguments: &[&str]| contains(&format!("{:?}", on(master, arguments)), "restored or reset already");
    is_refused(&["cluster", "reset"])?;
    let mut damage = Command::new("find");
    damage.arg(master.data_dir().join("server/store")).args(["-name", "MANIFEST-*", "-delete"]);
    run(&mut damage, "")?.ok()?;
    is_refused(&["cluster", "restore", "--replace", snapshot])
}

#[test]
fn masters_left_out_of_a_restore_stop_until_they_rejoin() -> Result<()> {
    let network = Network::new()?;
    let [mut first, mut second, mut third] = three_masters(&network, &[])?;
    let leaked = token(&first.kubeconfig(), &["create", "--description=leaked"])?;
    let snapshot = on(&first, &["snapshot", "save"])?;
    recovers_the_server_token(&mut third)?;
    recovers_its_internal_cas(&mut third)?;

    // The other two are cut off, and go on as a majority.
    first.kill()?;
    let seen = eventually("they write", WAIT_TIMEOUT, || write(&second.kubectl()?, "lost"))?;
    xebec(&second.kubeconfig(), &["certificate", "rotate-service-account-key"])?;
    token(&second.kubeconfig(), &["delete", leaked.trim()])?;
    xebec(&second.kubeconfig(), &["certificate", "rotate-service-account-key", "--finish", "--force"])?;
    let signing_key = |master: &Machine| std::fs::read(master.data_dir().join("server/tls/sa.key"));
    let rotated = signing_key(&second)?;
    third.host.set_plugged(false)?;
    // The others accept the notice of the reset only with the CA that is lost here.
    std::fs::remove_dir_all(first.data_dir().join("server/tls/etcd"))?;
    contains(&on(&first, &["cluster", "reset"])?, "does not respond: it will be stopped as soon as it does")?;
    start(&mut first)?;
    let kubectl = first.kubectl()?;
    ensure!(write(&kubectl, "after-the-reset")? > seen);
    stops_for_good(&mut second)?;
    second.spawn()?;
    stops_for_good(&mut second)?;
    founds_no_second_cluster(&second, &snapshot)?;
    on(&second, &["cluster", "rejoin"])?;
    start(&mut second)?;
    let seen = write(&second.kubectl()?, "after-the-rejoin")?;
    eventually("the rejoin repeats the revocations that the first master has missed", WAIT_TIMEOUT, || {
        ensure!(signing_key(&first)? == rotated && !token(&first.kubeconfig(), &["list"])?.contains("leaked"));
        Ok(())
    })?;

    // The snapshot is of the cluster before the reset. The third master has heard of neither.
    first.kill()?;
    // The second has lost its log, and waits for a repair that no leader will order.
    second.kill()?;
    let mut delete = Command::new("find");
    delete.arg(second.data_dir().join("server/store"));
    run(delete.args(["-name", "*.log", "-delete"]), "")?.ok()?;
    second.spawn()?;
    on(&first, &["cluster", "restore", "--replace", &snapshot])?;
    start(&mut first)?;
    ensure!(write(&kubectl, "after-the-reset")? > seen);
    stops_for_good(&mut second)?;
    third.host.set_plugged(true)?;
    stops_for_good(&mut third)?;
    on(&third, &["cluster", "rejoin"])?;
    start(&mut third)?;

    // A test of the backup leaves the cluster alone.
    let mut copy = prepare(&network, 14, "test", &[])?;
    let secret = std::fs::read_to_string(first.data_dir().join("server/token"))?;
    // That holds whatever else precedes its first start.
    on(&copy, &["cluster", "restore", "--test-copy", &snapshot, "--token", secret.trim()])?;
    on(&copy, &["cluster", "restore", "--test-copy", &on(&first, &["snapshot", "save"])?, "--token", secret.trim()])?;
    on(&copy, &["cluster", "reset"])?;
    start(&mut copy)?;
    contains(&xebec(&copy.kubeconfig(), &["cluster", "settings"])?, "This cluster is a copy")?;
    // No service runs this master, so the check finds its port taken.
    contains(&format!("{:?}", on(&copy, &["check", "server"])), ":26443")?;
    ensure!(signing_key(&copy)? == rotated, "the copy has the key of the snapshot that was restored first");
    copy.kubectl()?.run("get configmap after-the-reset")?;
    write(&third.kubectl()?, "at-last")?;
    stops_the_other_without_its_store_and_cas(&mut first, &mut third)
}

/// Runs the procedures of `docs/volumes.md` on a test node. The node's process takes the place of the installed service that the procedures
/// refer to.
struct Volumes {
    node: Machine,
    kubectl: Kubectl,
    home: tempfile::TempDir,
    volume: String,
}

impl Volumes {
    fn follow(&mut self, heading: &str, number: usize) -> Result<String> {
        let mut lines = block("docs/volumes.md", heading, number)?;
        let restarts = lines[0] == "systemctl stop xebec-agent";
        if restarts {
            ensure!(lines.pop().as_deref() == Some("systemctl start xebec-agent"));
            lines.remove(0);
            self.node.process.take().context("not running")?.stop()?;
        }
        let text = |path: &Path| path.display().to_string();
        let script = lines
            .join("\n")
            .replace("kubectl", &text(self.kubectl.program()))
            .replace("/var/lib/xebec", &text(self.node.data_dir()))
            .replace("/mnt/disk", &text(self.home.path()))
            .replace("VOLUME", &self.volume)
            .replace("NODE", "node-1")
            .replace("1Gi", "16Mi");
        let mut shell = Command::new("sh");
        shell.args(["-euc", &script]).current_dir(self.home.path());
        let printed = run(shell.env("KUBECONFIG", self.kubectl.kubeconfig()), "")?.ok();
        if restarts {
            self.node.spawn()?;
        }
        printed.context(script)
    }

    fn in_database(&self, command: &str) -> Result<String> {
        eventually("the database runs", WAIT_TIMEOUT, || self.kubectl.run(&format!("exec db-0 -- {command}")))
    }
}

#[test]
fn a_running_node_keeps_working_after_cluster_restores_and_its_volumes_are_found_again() -> Result<()> {
    let network = Network::new()?;
    let mut master = master(network.host(11)?, "master-1", &[])?;
    let flags = [
        format!("--server=https://{}:6443", master.host.address),
        format!("--token={}", token(&master.kubeconfig(), &["create"])?.trim()),
    ];
    let mut volumes = Volumes {
        node: Machine::start(network.host(21)?, "agent", "node-1", &flags)?,
        kubectl: master.kubectl()?,
        home: tempfile::tempdir()?,
        volume: String::new(),
    };
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let snapshot = volumes.home.path().join("snapshot").display().to_string();
    on(&master, &["snapshot", "save", &snapshot])?;

    kubectl.run_with("apply -f -", DATABASE)?;
    volumes.in_database("touch /data/kept")?;
    volumes.volume = kubectl.run("get pvc data-db-0 -o jsonpath={.spec.volumeName}")?;
    volumes.follow("Back up a volume", 0)?;

    // Twice by etcdutl's command, on a machine that remembers nothing.
    let server = master.data_dir().join("server");
    let secret = std::fs::read_to_string(server.join("token"))?;
    let mut seen = write(&kubectl, "later")?;
    for _ in 0..2 {
        master.kill()?;
        std::fs::remove_dir_all(&server)?;
        let mut restore = Command::new(binary()?);
        restore.args(["snapshot", "restore", &snapshot, "--data-dir"]);
        run(restore.arg(server.join("store")), "")?.ok()?;
        master.spawn()?;
        eventually("the master asks what the restore is for", WAIT_TIMEOUT, || {
            contains(&format!("{:?}", on(&master, &["status"])), "--test-copy")
        })?;
        on(&master, &["cluster", "restore", "--replace", "--token", secret.trim()])?;
        serves(&master)?;
        let before = std::mem::replace(&mut seen, write(&kubectl, "later")?);
        let watch = format!("get --raw /api/v1/configmaps?watch=1&timeoutSeconds=5&resourceVersion={before}");
        contains(&kubectl.run(&watch)?, r#""code":410"#)?;
    }

    let orphaned = "A volume without a PersistentVolume";
    eventually("the volume is named", WAIT_TIMEOUT, || {
        let events = volumes.follow(orphaned, 0)?;
        contains(&events, &format!("{} (claim default/data-db-0)", volumes.volume))
    })?;
    volumes.follow(orphaned, 1)?;
    volumes.follow("Move a volume", 0)?;
    volumes.follow("Move a volume", 1)?;
    kubectl.run_with("apply -f -", DATABASE)?;
    contains(&volumes.in_database("ls /data")?, "kept")?;

    kubectl.run("scale statefulset db --replicas=0")?;
    kubectl.run("wait --for=delete pod/db-0 --timeout=90s")?;
    volumes.follow("Volumes on a second disk", 0)?;
    kubectl.run("scale statefulset db --replicas=1")?;
    contains(&volumes.in_database("ls /data")?, "kept")
}
