//! Sets up the node's view of the file system. It is the machine's file system, but with private copies of all directories that an agent
//! writes outside its data directory.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::cgroups::{self, Hierarchy};
use super::network;

/// The entries of `/var/lib` that hold a Kubernetes node's state. They are hidden from the test node, because the host machine may run a
/// node of its own.
const NODE_STATE: [&str; 4] = ["cni", "containerd", "kubelet", "xebec"];
/// The directories that hold a node's configuration. They are hidden from the test node, because the host machine may run a node of its
/// own.
const NODE_CONFIGURATION: [&str; 2] = ["/etc/cni", "/etc/xebec"];
const MACHINE_LIB: &str = "/run/machine-lib";

/// Sets up the node's private view of the file system. This process must have its own mount, PID and cgroup namespaces.
pub(super) fn isolate(directory: &Path, hierarchies: &[Hierarchy]) -> Result<()> {
    change("/", MsFlags::MS_REC | MsFlags::MS_PRIVATE)?;
    new("proc", "/proc", "")?;
    mount_sys(hierarchies)?;
    // It is often a link into `/run`.
    let resolv_conf = fs::canonicalize("/etc/resolv.conf");
    new("tmpfs", "/run", "mode=755")?;
    ensure!(directory.exists(), "the node has a /run of its own: set TMPDIR to another place");
    if let Ok(path) = resolv_conf {
        replace_resolv_conf(&path)?;
    }
    for path in NODE_CONFIGURATION.iter().filter(|path| Path::new(path).exists()) {
        new("tmpfs", path, "mode=755")?;
    }
    mount_var(directory)?;
    // No namespace holds these sysctls. The kernel lets a user namespace mount proc only if one mount shows all of it.
    new("proc", "/run/proc", "")?;
    for path in ["/proc/sys/fs", "/proc/sys/kernel", "/proc/sys/vm"] {
        bind(path, path)?;
        change(path, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY)?;
    }
    // Mount propagation of volumes needs this. The mounts have no peers on the machine any more.
    change("/", MsFlags::MS_REC | MsFlags::MS_SHARED)
}

/// Mounts a new sysfs, which shows the node's network devices, and new cgroup file systems, whose roots are the node's cgroups.
fn mount_sys(hierarchies: &[Hierarchy]) -> Result<()> {
    let root = Path::new(cgroups::ROOT);
    let entries = fs::read_dir(root)?.flatten();
    let links: Vec<(PathBuf, PathBuf)> =
        entries.filter_map(|entry| Some((entry.path().read_link().ok()?, entry.path()))).collect();
    umount2("/sys", MntFlags::MNT_DETACH).context("cannot unmount /sys")?;
    new("sysfs", "/sys", "")?;
    if hierarchies.iter().any(|hierarchy| hierarchy.path == root) {
        new("cgroup2", root, "")?;
        // With cgroup v2, only a cgroup without processes can pass its controllers on.
        return Ok(cgroups::enter(root, Path::new("init"))?);
    }
    new("tmpfs", root, "mode=755")?;
    for hierarchy in hierarchies {
        new(&hierarchy.kind, &hierarchy.path, &hierarchy.options)?;
    }
    Ok(links.iter().try_for_each(|(target, link)| symlink(target, link))?)
}

fn replace_resolv_conf(path: &Path) -> Result<()> {
    let own = if path.starts_with("/run") { path } else { Path::new("/run/resolv.conf") };
    own.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(own, format!("nameserver {}\n", network::resolver()))?;
    bind(own, path)
}

/// Hides the machine's node state in `/var/lib`. The other entries of `/var/lib` stay visible, because the workspace of a CI job may be
/// among them.
fn mount_var(directory: &Path) -> Result<()> {
    let (lib, log) = (directory.join("lib"), directory.join("log"));
    [lib.as_path(), log.as_path(), Path::new(MACHINE_LIB)].iter().try_for_each(fs::create_dir)?;
    bind("/var/lib", MACHINE_LIB)?;
    for entry in fs::read_dir(MACHINE_LIB)?.flatten() {
        if NODE_STATE.iter().all(|name| entry.file_name() != *name) {
            symlink(entry.path(), lib.join(entry.file_name()))?;
        }
    }
    bind(log, "/var/log")?;
    bind(lib, "/var/lib")
}

fn new(kind: &str, target: impl AsRef<Path>, options: &str) -> Result<()> {
    let target = target.as_ref();
    fs::create_dir_all(target)?;
    mount(Some(kind), target, Some(kind), MsFlags::empty(), Some(options))
        .with_context(|| format!("cannot mount {kind} at {}", target.display()))
}

fn bind(source: impl AsRef<Path>, target: impl AsRef<Path>) -> Result<()> {
    let (source, target) = (source.as_ref(), target.as_ref());
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
        .with_context(|| format!("cannot mount {} at {}", source.display(), target.display()))
}

fn change(target: &str, flags: MsFlags) -> Result<()> {
    mount(None::<&str>, target, None::<&str>, flags, None::<&str>)
        .with_context(|| format!("cannot change the mount {target}"))
}
