//! Tests that pods with volumes of every type keep running through an upgrade from the last release and through a rollback, and that each
//! version cleans up what the other has mounted. Neither that cleanup nor `xebec halt` may unmount a disk of the host.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::{Kubectl, Machine, Network, binary, contains, eventually, ready_nodes, released, run};

use super::driver::{Driver, WAIT_TIMEOUT};
use super::{claim, run_pods, say};

/// A test node that runs the CSI driver, together with a directory on its host that has one subdirectory per pod.
struct Node {
    driver: Driver,
    kubectl: Kubectl,
    machine: Machine,
    host: tempfile::TempDir,
    _network: Network,
}

/// Mounts a tmpfs at `path` to simulate a disk of the host, and creates an empty file named `kept` on it.
fn mount_disk(path: &Path) -> Result<()> {
    std::fs::create_dir_all(path)?;
    run(Command::new("mount").args(["-t", "tmpfs", "disk"]).arg(path), "")?.ok()?;
    Ok(std::fs::write(path.join("kept"), "")?)
}

fn is_mounted(disk: &Path) -> Result<()> {
    ensure!(disk.join("kept").exists(), "{} is gone", disk.display());
    Ok(())
}

/// Checks that each pod has exactly one entry below its `volumeDevices` directory. The entry must be a symbolic link to the pod's block
/// device through a path below `/var/lib/kubelet/plugins`, so that a backup tool's pod can follow it.
fn devices_are_linked() -> Result<()> {
    let script = "for pod in /var/lib/kubelet/pods/*; do set -- $pod/volumeDevices/*/*; test $# = 1; test -b $1; \
        readlink $1 | grep ^/var/lib/kubelet/plugins/; done";
    run(Command::new("sh").args(["-exc", script]), "")?.ok().map(drop)
}

impl Node {
    fn start(program: &Path) -> Result<Node> {
        let network = Network::new()?;
        let host = network.host(10)?;
        let flags = [format!("--advertise-address={}", host.address)];
        let mut machine = Machine::start_program(program.into(), host, "server", "node", &flags)?;
        let kubectl = machine.kubectl()?;
        ready_nodes(&kubectl, 1)?;
        Ok(Node {
            driver: Driver::start(&kubectl, &[("node", machine.data_dir())])?,
            kubectl,
            machine,
            host: tempfile::tempdir()?,
            _network: network,
        })
    }

    fn create_pod(&mut self, name: &str) -> Result<()> {
        let host = self.host.path().join(name);
        std::fs::create_dir_all(host.join("local"))?;
        mount_disk(&host.join("media/disk"))?;
        let objects = [
            claim("$NAME-local", "$NAME-local", ""),
            claim("$NAME-path", "$NAME-path", ""),
            claim("$NAME-csi", "disks", ""),
            claim("$NAME-block", "local", ", volumeMode: Block"),
            include_str!("every-type.yaml").into(),
        ];
        let objects = format!("---\n{}", objects.concat()).replace("$NAME", name);
        self.kubectl.run_with("create -f -", &objects.replace("$HOST", &host.to_string_lossy()))?;
        run_pods(&self.kubectl, &mut self.driver, &[name])?;
        let write = "set -e; for v in /rw/*; do printf x >$v/mark; done; printf x >/dev/block";
        say(&self.kubectl, name, write).map(drop)
    }

    /// Sets the ConfigMap of the pod `name` to the text `step`, and waits until the pod sees that text in its volume. Also checks that all
    /// its other volumes have their data, and that its container has restarted `restarts` times.
    fn verify(&self, name: &str, step: &str, restarts: u32) -> Result<()> {
        let patch = format!(r#"patch configmap {name} -p {{"data":{{"key":"{step}"}}}}"#);
        eventually(step, WAIT_TIMEOUT, || self.kubectl.run(&patch))?;
        let read = "set -e; cat /ro/config/key /ro/secret /ro/downward/name /rw/*/mark; head -c 1 /dev/block; \
            test -d /ro/image/bin; test -s /var/run/secrets/kubernetes.io/serviceaccount/token";
        eventually(step, WAIT_TIMEOUT, || {
            let count = self.kubectl.run(&format!("get pod {name} -o jsonpath={{..restartCount}}"))?;
            ensure!(count == restarts.to_string(), "{count} restarts");
            contains(&say(&self.kubectl, name, read)?, &format!("{step}secret{name}xxxxxxxxx"))
        })
    }

    fn restart_container(&self, name: &str) -> Result<()> {
        // The container may end before the command does.
        self.kubectl.try_run(&format!("exec {name} -- touch /rw/empty/exit"), "")?;
        self.verify(name, "restarted", 1)
    }

    fn delete_pod(&self, name: &str) -> Result<()> {
        let uid = self.kubectl.run(&format!("get pod {name} -o jsonpath={{.metadata.uid}}"))?;
        self.kubectl.run(&format!("delete pod {name} --timeout=90s"))?;
        let directory = self.machine.data_dir().join("agent/kubelet/pods").join(uid);
        eventually("the pod's directory is removed", WAIT_TIMEOUT, || {
            ensure!(!directory.exists());
            Ok(())
        })?;
        let host = self.host.path().join(name);
        ensure!(host.join("local/mark").exists(), "{name} has lost data");
        is_mounted(&host.join("media/disk"))
    }
}

#[test]
fn volumes_of_every_type_outlive_an_upgrade_and_a_rollback() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    let mut node = Node::start(&old)?;
    node.create_pod("old")?;

    node.machine.upgrade(binary()?)?;
    node.verify("old", "upgraded", 0)?;
    node.create_pod("new")?;
    node.create_pod("both")?;
    devices_are_linked()?;

    node.machine.upgrade(old)?;
    for name in ["old", "new", "both"] {
        node.verify(name, "rolled-back", 0)?;
    }
    node.delete_pod("new")?;

    node.machine.upgrade(binary()?)?;
    for name in ["old", "both"] {
        node.verify(name, "upgraded-again", 0)?;
        node.restart_container(name)?;
        node.delete_pod(name)?;
    }
    Ok(())
}

#[test]
fn volumes_use_the_kubelets_paths_and_xebec_halt_leaves_the_hosts_own_disks_mounted() -> Result<()> {
    let mut node = Node::start(&binary()?)?;
    node.create_pod("app")?;
    node.restart_container("app")?;
    contains(&say(&node.kubectl, "app", "grep /rw/local /proc/mounts")?, "noexec")?;
    // As a backup tool finds them.
    devices_are_linked()?;
    let find = "cd /var/lib/kubelet/pods/*/volumes; ls -d */app-local */app-local/mark";
    let found = run(Command::new("sh").args(["-ec", find]), "")?.ok()?;
    let expected = "kubernetes.io~local-volume/app-local";
    ensure!(found == format!("{expected}\n{expected}/mark\n"), "{found}");

    run(Command::new("sh").args(["-ec", "rm -r /var/log/pods/default_app_*"]), "")?.ok()?;
    eventually("the deleted log is created again", WAIT_TIMEOUT, || {
        say(&node.kubectl, "app", "echo back >/proc/1/fd/1")?;
        contains(&node.kubectl.run("logs app")?, "back")
    })?;

    let (host, data) = (node.host.path().join("app"), node.machine.data_dir().to_owned());
    let disks = [
        host.join("media/later"),
        host.join("local"),
        data.join("agent/containerd/root/io.containerd.snapshotter.v1.zfs"),
        data.join("backups/of/today"),
    ];
    disks.iter().try_for_each(|disk| mount_disk(disk))?;
    node.machine.kill()?;
    let mut halt = node.machine.host.command(binary()?);
    run(halt.args(["halt", "--data-dir"]).arg(&data), "")?.ok()?;
    disks.iter().try_for_each(|disk| is_mounted(disk))?;
    run(Command::new("umount").args(disks), "")?.ok()?;
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    ensure!(!mounts.contains(&*data.to_string_lossy()), "{mounts}");
    Ok(())
}
