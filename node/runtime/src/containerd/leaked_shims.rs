//! Terminates the shims of the agent's containerd that serve no container. Such a shim is left behind by a cancelled `RunPodSandbox` call.
//! That happens when the agent is stopped during the call. A containerd that has lost its database leaves all its shims, with their pods.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::mount::{MntFlags, umount2};
use node_core::removal::remove_tree;
use node_io::{Process, processes, same_file};
use rustix::process::{Pid, Signal};
use sha2::{Digest, Sha256};
use tonic::Status;

use super::Api;
use super::state_dir::RUNC_STATE;
use crate::containerd::NAMESPACE;
use crate::cri::Cri;

const PERIOD: Duration = Duration::from_secs(300);
/// The delay between two checks for leaked containerd shims. A shim counts as leaked only if it has no container in both, since it may just
/// be exiting during the first.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(15);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The directory of the shims' sockets, each of which is named by a hash of the shim's arguments.
const SHIM_SOCKETS: &str = "/run/containerd/s";

#[derive(Debug, PartialEq, Eq)]
struct Shim {
    pid: Pid,
    /// The id of the shim's sandbox.
    id: String,
    /// The socket of the containerd that started the shim.
    address: String,
}

/// Periodically kills the shims that serve no container. Never returns.
pub(crate) async fn sweep_shims(cri: Cri) {
    let mut suspects = Vec::new();
    loop {
        tokio::time::sleep(CONFIRMATION_DELAY).await;
        let Ok(unused) = unused_shims(&cri).await else {
            continue;
        };
        for shim in unused.iter().filter(|shim| suspects.contains(*shim)) {
            end(shim).await;
        }
        suspects = unused;
        if suspects.is_empty() {
            tokio::time::sleep(PERIOD).await;
        }
    }
}

/// Kills the shims that a containerd has forgotten when it has just started, before their pods can start a second time.
pub(super) async fn end_forgotten(cri: &Cri) -> Result<(), Status> {
    futures::future::join_all(unused_shims(cri).await?.iter().map(end)).await;
    Ok(())
}

/// Returns the containerd shims that serve no container. Shim processes are listed before containers, so that a new shim does not appear
/// unused: containerd records a container before it starts the container's shim.
async fn unused_shims(cri: &Cri) -> Result<Vec<Shim>, Status> {
    let socket = cri.socket().to_owned();
    let listed = tokio::task::spawn_blocking(move || shims_of(&socket)).await;
    let mut shims = listed.unwrap_or_default();
    let containers = Api::new(cri).containers().await?;
    let mut used: HashSet<String> = containers.into_iter().map(|c| c.id).collect();
    used.extend(cri.list_sandboxes(&[]).await?.into_iter().map(|s| s.id));
    let containers = cri.list_containers(&[]).await?;
    used.extend(containers.into_iter().map(|c| c.pod_sandbox_id));
    shims.retain(|shim| !used.contains(&shim.id));
    Ok(shims)
}

fn shims_of(socket: &Path) -> Vec<Shim> {
    let own = |(pid, directory): (Pid, PathBuf)| {
        let shim = Shim::of(pid)?;
        // In a container the same path is another file, and a process may give itself any name.
        let address = directory.join("root").join(shim.address.trim_start_matches('/'));
        let is_beside_us = same_file(&directory.join("ns/pid"), Path::new("/proc/self/ns/pid"));
        (is_beside_us && same_file(&address, socket)).then_some(shim)
    };
    processes().filter_map(own).collect()
}

impl Shim {
    fn of(pid: Pid) -> Option<Shim> {
        Shim::parse(pid, &std::fs::read_to_string(proc_file(pid, "cmdline")).ok()?)
    }

    fn parse(pid: Pid, command_line: &str) -> Option<Shim> {
        let words: Vec<&str> = command_line.split('\0').collect();
        let flag = |name| Some(words.windows(2).find(|pair| pair[0] == name)?[1]);
        let is_shim = words[0].rsplit('/').next()?.starts_with("containerd-shim");
        let (id, address) = (flag("-id")?.to_owned(), flag("-address")?.to_owned());
        let is_cri_id = id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_shim && is_cri_id && flag("-namespace")? == NAMESPACE).then_some(Shim { pid, id, address })
    }
}

fn proc_file(pid: Pid, name: &str) -> PathBuf {
    format!("/proc/{}/{name}", pid.as_raw_nonzero()).into()
}

fn parent(pid: Pid) -> Option<Pid> {
    Pid::from_raw(node_io::ProcessStat::read(&proc_file(pid, ""))?.parent.cast_signed())
}

/// Kills a leaked containerd shim and any `runc init` process that is waiting as its child, and removes their files.
async fn end(shim: &Shim) {
    // The process id may have been reused since the listing.
    let process = Process::of(shim.pid).ok();
    let Some(process) = process.filter(|_| Shim::of(shim.pid).as_ref() == Some(shim)) else {
        return;
    };
    tracing::info!(id = shim.id, "ending a containerd shim that has no container");
    let bundle = proc_file(shim.pid, "cwd").read_link().ok();
    let children = processes().filter(|(pid, _)| parent(*pid) == Some(shim.pid));
    let children: Vec<_> = children.filter_map(|(pid, _)| Process::of(pid).ok()).collect();
    for process in children.iter().chain([&process]) {
        process.signal(Signal::KILL);
        let _ = tokio::time::timeout(EXIT_TIMEOUT, process.ended()).await;
    }
    // containerd removes the rest of the bundle at its next start.
    if let Some(bundle) = bundle.filter(|bundle| bundle.ends_with(&shim.id)) {
        let _ = umount2(&bundle.join("rootfs"), MntFlags::UMOUNT_NOFOLLOW);
    }
    let _ = remove_tree(&Path::new(RUNC_STATE).join(&shim.id));
    let name = Sha256::digest(format!("{}/{NAMESPACE}/{}", shim.address, shim.id));
    let _ = std::fs::remove_file(Path::new(SHIM_SOCKETS).join(hex::encode(name)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shims_of_kubernetes_pods_are_candidates_for_the_removal_of_leaked_shims() {
        let id = "a".repeat(64);
        let counts = |program: &str, namespace: &str, id: &str| {
            let words = [program, "-namespace", namespace, "-id", id, "-address", "/a.sock"];
            Shim::parse(Pid::INIT, &words.join("\0")).is_some()
        };
        assert!(counts("/bin/containerd-shim-runc-v2", "k8s.io", &id));
        assert!(!counts("/bin/containerd-shim-runc-v2", "moby", &id));
        assert!(!counts("/bin/containerd-shim-runc-v2", "k8s.io", "../x"));
        assert!(!counts("/bin/grep", "k8s.io", &id));
    }
}
