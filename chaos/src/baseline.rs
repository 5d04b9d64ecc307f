//! Checks that the node agent cleans up everything that it created, and nothing else: once all pods are deleted, the machine has no more
//! processes, cgroups, mounts, addresses and files than before the first pod, and the host still has its own disks, files and processes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use testbed::output;

use crate::cluster::Cluster;

/// The directory in [`HostProperty::folder`] that pods mount by `subPath`.
pub const SUB_PATH: &str = "media";
/// The name of the file, in the chaos run's folder, that lists the machine's processes, cgroups and other resources from before the first
/// pod, one on each line. Only these may remain once all pods are deleted.
const RECORD: &str = "baseline";
/// The name prefixes of processes that exist only for pods.
const POD_PROGRAMS: [&str; 4] = ["containerd-shim", "runc", "pause", "httpd"];
/// The host directories that have an entry for each pod or container.
const MACHINE_FOLDERS: [&str; 4] =
    ["/var/log/pods", "/var/log/containers", "/var/lib/cni/results", "/run/containerd/runc/k8s.io"];

fn entries(folder: impl AsRef<Path>) -> impl Iterator<Item = (String, PathBuf)> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
}

fn pod_cgroups(folder: &Path, found: &mut BTreeSet<String>) {
    for (name, path) in entries(folder).filter(|(_, path)| path.is_dir() && !path.is_symlink()) {
        if name.starts_with("pod") {
            found.insert(format!("cgroup {name}"));
        } else {
            pod_cgroups(&path, found);
        }
    }
}

/// Lists the resources that pods hold in the kernel and in the folders that all nodes share.
fn on_machine(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for (pid, path) in entries("/proc") {
        let name = fs::read_to_string(path.join("comm")).unwrap_or_default();
        if POD_PROGRAMS.iter().any(|program| name.starts_with(program)) {
            found.insert(format!("process {pid} {}", name.trim()));
        }
    }
    pod_cgroups(Path::new("/sys/fs/cgroup"), &mut found);
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    let is_of_node = |point: &&str| ["/agent/", "/run/xebec/", "/netns/cni-"].iter().any(|part| point.contains(part));
    found.extend(points.filter(is_of_node).map(|point| format!("mount {point}")));
    for node in 0..cluster.agents.len() {
        let mut processes = cluster.node_processes(node).into_iter();
        let links = processes.find_map(|process| fs::read_to_string(format!("/proc/{}/net/dev", process.0)).ok());
        let links = links.iter().flat_map(|text| text.lines());
        let links = links.filter_map(|line| Some(line.trim().split_once(':')?.0));
        found.extend(links.filter(|name| name.starts_with("veth")).map(|name| format!("link {name}")));
    }
    let files = MACHINE_FOLDERS.into_iter().flat_map(entries);
    found.extend(files.map(|(_, path)| format!("file {}", path.display())));
    Ok(found)
}

/// Adds what currently exists on the machine, outside the nodes' disks, to the baseline, so that it is not reported as left over later.
/// This is called before the first pod starts, and after a simulated power loss, when the node has forgotten its newest pods but the host's
/// kernel has not.
pub fn record(cluster: &Cluster) -> Result<()> {
    let mut file = File::options().create(true).append(true).open(cluster.folder().join(RECORD))?;
    Ok(on_machine(cluster)?.iter().try_for_each(|item| writeln!(file, "{item}"))?)
}

/// Returns an error that lists the resources that pods have leaked, if there are any.
pub fn is_restored(cluster: &Cluster) -> Result<()> {
    let mut left = on_machine(cluster)?;
    for item in fs::read_to_string(cluster.folder().join(RECORD))?.lines() {
        left.remove(item);
    }
    for agent in &cluster.agents {
        let folder = agent.data().join("agent");
        let leases = entries(folder.join("cni/xebec")).filter(|(name, _)| name.parse::<std::net::IpAddr>().is_ok());
        // The agent's probe pods keep theirs.
        let leases = leases.filter(|(_, path)| !fs::read(path).is_ok_and(|holder| holder.starts_with(b"xebec-probe")));
        left.extend(leases.map(|(address, _)| format!("address {address}")));
        left.extend(entries(folder.join("kubelet/pods")).map(|(_, path)| format!("file {}", path.display())));
    }
    ensure!(left.is_empty(), "left behind: {left:?}");
    Ok(())
}

/// Mounted disks, files and a process that belong to the host, in a folder that pods mount. The test checks that the agent's cleanup leaves
/// them intact.
pub struct HostProperty {
    pub folder: PathBuf,
    disks: Vec<PathBuf>,
    process: tokio::process::Child,
}

impl HostProperty {
    pub fn create(cluster: &Cluster) -> Result<Self> {
        let folder = std::path::absolute(cluster.folder().join("host"))?;
        fs::create_dir_all(folder.join(SUB_PATH))?;
        let mut command = tokio::process::Command::new("sleep");
        command.arg("infinity").current_dir(folder.join(SUB_PATH));
        let mut property = Self { process: command.kill_on_drop(true).spawn()?, disks: Vec::new(), folder };
        property.add_disk()?;
        Ok(property)
    }

    /// Mounts a tmpfs on the host while pods run, to simulate a new disk. The new mount also propagates into the pods' mounts.
    pub fn add_disk(&mut self) -> Result<()> {
        let disk = self.folder.join(format!("{SUB_PATH}/disk-{}", self.disks.len()));
        fs::create_dir(&disk)?;
        output(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(&disk))?;
        self.disks.push(disk.clone());
        Ok(fs::write(disk.join("file"), "")?)
    }

    pub fn is_intact(&mut self) -> Result<()> {
        for disk in &self.disks {
            ensure!(disk.join("file").exists(), "{} was unmounted or emptied", disk.display());
        }
        ensure!(self.process.try_wait()?.is_none(), "the host's process was killed");
        Ok(())
    }
}

impl Drop for HostProperty {
    fn drop(&mut self) {
        let _ = output(Command::new("umount").args(&self.disks));
    }
}
