//! Cleans up what the agent deliberately leaves running when it stops: containers, mounts, the cluster DNS and the pod network. It removes
//! only what belongs to that agent according to its data directory, since other runtimes may share the machine.

mod processes;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use node_core::config::AgentConfig;
use node_core::mounts::cleanup_mount_point;
use node_core::removal::remove_tree;
use node_resources::cgroups::{Cgroups, Driver};
use node_runtime::logs;

/// The names of the files that record the cluster DNS addresses that the agent has assigned to the loopback device.
const DNS_ADDRESSES: [&str; 2] = ["cluster-dns", "cluster-dns-secondary"];
/// The cluster DNS address that `xebec halt` assumes if the agent has not recorded one in a file. Xebec's first release recorded none.
const DEFAULT_DNS_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 43, 0, 10);
/// The relative path of containerd's metadata database. The file contains the ids of containerd's pods and containers, and the names of
/// their network namespaces.
const DATABASE: &str = "containerd/root/io.containerd.metadata.v1.bolt/meta.db";
const TASKS: &str = "containerd/state/io.containerd.runtime.v2.task/k8s.io";
/// The directories in which runc and CNI keep state under each container's id.
const BY_CONTAINER: [&str; 2] = ["/run/containerd/runc/k8s.io", node_network::CNI_RESULTS];
const ID_LENGTH: usize = 64;
const UID_LENGTH: usize = 36;

/// Saves the cluster DNS addresses, which [`halt`] cannot find out by itself.
pub(crate) fn save_dns_address(config: &AgentConfig) {
    // One of each family, and a file for each.
    let mut files = DNS_ADDRESSES.iter().zip(&config.cluster_dns);
    if let Err(error) =
        files.try_for_each(|(file, address)| std::fs::write(config.data_dir.join(file), address.to_string()))
    {
        tracing::warn!(%error, "failed to save the cluster DNS address");
    }
}

fn entries(folder: impl AsRef<Path>) -> impl Iterator<Item = (String, PathBuf)> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
}

/// Returns the UIDs of the agent's pods, from the names of their directories below `kubelet/pods` and `pods`. The first release of Xebec
/// used the latter.
fn pods(agent: &Path) -> impl Iterator<Item = String> {
    let folders = ["kubelet/pods", "pods"].map(|folder| entries(agent.join(folder)));
    folders.into_iter().flatten().map(|(uid, _)| uid)
}

/// Returns a function that tells whether a name occurs in the database of the agent's containerd.
fn known(agent: &Path) -> impl Fn(&str) -> bool + use<> {
    let database = std::fs::read(agent.join(DATABASE)).unwrap_or_default();
    move |name| memchr::memmem::find(&database, name.as_bytes()).is_some()
}

/// The folders below which the agent, its containerd and CSI drivers mount and attach things. Any other mount in the data directory is
/// the operator's, such as a disk for images.
fn folders_with_own_mounts(agent: &Path) -> Vec<PathBuf> {
    let whole = ["kubelet/pods", "pods", "containerd/state", "containerd/root/tmpmounts"];
    let by_entry = ["kubelet/plugins", "storage"].map(|folder| entries(agent.join(folder)));
    let by_entry = by_entry.into_iter().flatten().map(|(_, path)| path);
    let all = whole.map(|folder| agent.join(folder)).into_iter();
    let all = all.chain(by_entry.filter(|path| !path.is_symlink())).chain(node_volumes::outside_volumes(agent));
    all.filter_map(|folder| folder.canonicalize().ok()).collect()
}

/// Returns whether the containerd of the agent in `data_dir`, or one of its pods, still runs.
pub fn has_running_runtime(data_dir: &Path) -> bool {
    processes::exist(&data_dir.join("agent/containerd"))
}

/// Stops everything that the agent left running, so that the node is in the same state as after a reboot. `data_dir` is the directory that
/// contains the folder `agent`. All data is kept.
///
/// # Errors
///
/// Fails if something is still running or mounted. Calling the function again retries what is left.
pub async fn halt(data_dir: &Path) -> io::Result<()> {
    let Ok(agent) = data_dir.join("agent").canonicalize() else {
        return Ok(());
    };
    processes::end(&agent.join("containerd")).await?;
    node_network::stop_cluster_dns(&agent).await;
    node_pods::fence::stop(&agent).await;
    let is_known = known(&agent);
    for (name, path) in entries(node_network::NETNS_DIR) {
        if name.starts_with("cni-") && is_known(&name) {
            cleanup_mount_point(&path)?;
        }
    }
    node_runtime::containerd::remove_state(&agent)?;
    for folder in folders_with_own_mounts(&agent) {
        node_volumes::release(&folder)?;
    }
    node_volumes::unlink_kubelet_dir(&agent)?;
    let cgroups = Cgroups::detect(Driver::Cgroupfs);
    for uid in pods(&agent) {
        cgroups.remove_pod(&uid).await;
    }
    let saved = DNS_ADDRESSES.map(|file| std::fs::read_to_string(agent.join(file)).ok()?.parse().ok());
    let first = saved[0].unwrap_or(IpAddr::V4(DEFAULT_DNS_ADDRESS));
    let addresses: Vec<IpAddr> = [first].into_iter().chain(saved[1]).collect();
    let removed = node_network::cleanup(&agent, &addresses);
    removed.await.map_err(io::Error::other)
}

/// Deletes the data of a node that was halted, including its volumes, and what its pods left elsewhere.
///
/// # Errors
///
/// Fails if something cannot be deleted. Nothing behind a mount point is ever deleted.
pub fn wipe(data_dir: &Path) -> io::Result<()> {
    let Ok(agent) = data_dir.join("agent").canonicalize() else {
        return Ok(());
    };
    let (is_known, pods) = (known(&agent), pods(&agent).collect::<Vec<_>>());
    let is_container = |word: &str| word.len() == ID_LENGTH && is_known(word);
    // A pod that has ended has no folder any more.
    let is_pod = |uid: &str| pods.iter().any(|pod| pod == uid) || uid.len() == UID_LENGTH && is_known(uid);
    let folders = BY_CONTAINER.into_iter().chain([logs::LINKS, logs::LOG_ROOT]);
    for (name, path) in folders.flat_map(entries) {
        let of_pod = name.rsplit_once('_').is_some_and(|(_, uid)| is_pod(uid));
        if of_pod || name.split(['-', '.']).any(is_container) {
            remove_tree(&path)?;
        }
    }
    for (_, task) in entries(agent.join(TASKS)) {
        // Several containers share a shim's socket.
        let _ = node_runtime::containerd::shim_socket(&task).map(std::fs::remove_file);
    }
    // Only empty ones go.
    for folder in [logs::LINKS, logs::LOG_ROOT, BY_CONTAINER[1], "/var/lib/cni"] {
        let _ = std::fs::remove_dir(folder);
    }
    // Volumes on other disks stay, but no agent will be there to let the deleted ones expire.
    node_volumes::remove_kept_volumes(&agent)?;
    remove_tree(&data_dir.join("agent"))
}
