//! Keeps the agent from starting pods beside those that its runtime does not know, which would then run twice (ADR 0164).

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use health::{Check, Health};
use k8s_cri::v1::{ContainerState, PodSandboxState};
use node_core::labels::POD_UID;
use node_io::same_file;
use node_resources::cgroups::Cgroups;
use node_runtime::cri::Cri;
use rustix::process::Signal;
use tonic::Status;

const PERIOD: Duration = Duration::from_secs(1);
/// The retry delay while the runtime does not list its pods. New pods wait for the next try.
const RETRY: Duration = Duration::from_millis(500);
const FIX: &str = "reboot this machine; or end them with the tools of what started them, such as `xebec halt` with the former data directory, \
                   crictl or k3s-killall.sh; or go back to the former container runtime";
/// The most processes that are named for one pod.
const NAMED: usize = 5;

/// Returns once no pod has processes that the runtime does not know. Until then the check `pod-cgroups` names them.
pub(crate) async fn wait_for_none(cgroups: &Cgroups, cri: &Cri, health: &Health) {
    look_until_none(cgroups, cri, &health.check("pod-cgroups", FIX)).await;
}

/// Looks again whenever the connection to the runtime is new. Its check leaves the node Ready, because the pods still serve. Never returns.
pub(crate) async fn watch((cgroups, cri, health): (Cgroups, Cri, Health)) {
    let check = health.check("forgotten-pods", FIX);
    loop {
        cri.gate().reconnected().await;
        look_until_none(&cgroups, &cri, &check).await;
    }
}

async fn look_until_none(cgroups: &Cgroups, cri: &Cri, check: &Check) {
    let mut before = BTreeMap::new();
    loop {
        let connection = cri.gate().connection();
        // The runtime's own checks report its failures.
        let Ok(unknown) = find(cgroups, cri).await else {
            tokio::time::sleep(RETRY).await;
            continue;
        };
        // A pod that has ended between the two listings is unknown only once.
        let lasting = unknown.iter().filter(|(uid, _)| before.contains_key(*uid));
        let others = match lasting.clone().count() {
            0 | 1 => String::new(),
            count => format!("; there are {count} such pods"),
        };
        check.record_causes(lasting.take(1).map(|(uid, processes)| {
            format!(
                "no pod starts while the pod {uid}, which the container runtime does not know, runs {processes}{others}"
            )
        }));
        if unknown.is_empty() {
            return cri.gate().trust(connection);
        }
        before = unknown;
        tokio::time::sleep(PERIOD).await;
    }
}

/// Returns the names of the processes of each unknown pod, by UID.
async fn find(cgroups: &Cgroups, cri: &Cri) -> Result<BTreeMap<String, String>, Status> {
    let cgroups = cgroups.clone();
    let look = move || {
        let pods = cgroups.pod_processes().into_iter();
        pods.filter_map(|(uid, processes)| Some((uid, describe(Path::new("/proc"), &processes)?))).collect()
    };
    let mut running: BTreeMap<_, _> =
        tokio::task::spawn_blocking(look).await.map_err(|_| Status::aborted("stopped"))?;
    if !running.is_empty() {
        let known = known(cri).await?;
        running.retain(|uid, _| !known.contains(uid));
    }
    Ok(running)
}

/// Returns the UIDs of the pods that run as far as the runtime knows. It may also list pods that have since been started by another.
async fn known(cri: &Cri) -> Result<HashSet<String>, Status> {
    if !cri.gate().lists_are_complete() {
        return Err(Status::unavailable("the runtime is loading its containers"));
    }
    let sandboxes = cri.list_sandboxes(&[]).await?.into_iter();
    let sandboxes = sandboxes.filter(|sandbox| sandbox.state() == PodSandboxState::SandboxReady);
    let containers = cri.list_containers(&[]).await?.into_iter();
    let containers = containers.filter(|container| container.state() != ContainerState::ContainerExited);
    let labels = sandboxes.map(|sandbox| sandbox.labels).chain(containers.map(|container| container.labels));
    Ok(labels.filter_map(|mut labels| labels.remove(POD_UID)).collect())
}

/// Names the processes of one pod. Returns `None` if they belong to a node in another network namespace, have started no program, or
/// have been killed.
fn describe(proc: &Path, pod: &[u32]) -> Option<String> {
    let directory = |pid: u32| -> PathBuf { proc.join(pid.to_string()) };
    let read = |pid: &u32| node_io::ProcessStat::read(&directory(*pid)).map(|stat| (*pid, stat.name, stat.parent));
    let living = pod.iter().filter(|pid| !is_killed(&directory(**pid)));
    let programs: Vec<_> = living.filter_map(read).filter(|(_, name, _)| !name.starts_with("runc:[")).collect();
    let mut shims = programs.iter().map(|(.., parent)| *parent).filter(|parent| !pod.contains(parent));
    let is_here = shims.any(|shim| same_file(&directory(shim).join("ns/net"), &proc.join("self/ns/net")));
    let named = programs.iter().take(NAMED).map(|(pid, name, _)| format!("{} (pid {pid})", name.escape_debug()));
    is_here.then(|| Vec::from_iter(named).join(", "))
}

/// Returns whether SIGKILL is pending for a process. It may wait in the kernel for a stalled disk, but runs no code again.
fn is_killed(directory: &Path) -> bool {
    let status = std::fs::read(directory.join("status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let masks = status.lines().filter_map(|line| line.strip_prefix("ShdPnd:").or(line.strip_prefix("SigPnd:")));
    let mut pending = masks.filter_map(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    pending.any(|signals| signals & (1 << (Signal::KILL.as_raw() - 1)) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_counts_if_it_runs_a_living_program_below_a_shim_in_this_network_namespace() {
        let proc = tempfile::tempdir().unwrap();
        let add = |pid: &str, name: &str, parent: u32, network: &str| {
            let directory = proc.path().join(pid);
            std::fs::create_dir_all(directory.join("ns")).unwrap();
            std::fs::write(directory.join("stat"), format!("{pid} ({name}) S {parent} 0 0")).unwrap();
            std::fs::write(proc.path().join(network), "").unwrap();
            std::os::unix::fs::symlink(proc.path().join(network), directory.join("ns/net")).unwrap();
        };
        add("self", "xebec", 1, "ours");
        add("10", "containerd-shim", 1, "ours");
        add("11", "pause", 10, "pod");
        add("12", "a) b", 11, "pod");
        add("13", "runc:[2:INIT]", 10, "pod");
        add("20", "containerd-shim", 1, "theirs");
        add("21", "postgres", 20, "pod");
        add("14", "touch", 10, "pod");
        std::fs::write(proc.path().join("14/status"), "SigPnd:\t0000000000000000\nShdPnd:\t0000000000004100\n")
            .unwrap();
        std::fs::write(proc.path().join("12/status"), "ShdPnd:\t0000000000004000\nSigBlk:\t0000000000000100\n")
            .unwrap();
        assert_eq!(describe(proc.path(), &[11, 12, 13]).as_deref(), Some("pause (pid 11), a) b (pid 12)"));
        for pod in [13, 14, 21, 99] {
            assert_eq!(describe(proc.path(), &[pod]), None, "{pod}");
        }
    }
}
