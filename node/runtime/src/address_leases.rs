//! Reconciles the IP leases of the CNI plugins with the runtime's sandboxes.
//!
//! The IPAM plugin `host-local` records each pod's address in a lease file that it never syncs to disk, and frees the address only when the
//! sandbox named in that file is stopped. A power cut or a full disk therefore leaves leases that are empty or belong to no sandbox. They
//! would accumulate until the node's range is used up.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use k8s_cri::v1::PodSandboxState;
use rustix::fs::{FlockOperation, flock};

use crate::cri::Cri;

/// The interval at which IP leases are compared with the sandboxes. A difference is corrected when two consecutive comparisons have found
/// it.
const PERIOD: Duration = Duration::from_secs(4);
/// The interval at which the sandboxes are listed to check the CNI's IP leases, as long as the leases were correct at the last check and
/// have not changed since.
const RESYNC_PERIOD: Duration = Duration::from_secs(30);
/// The directory in which the host-local IPAM plugin keeps the pod network's leases, relative to the agent's directory.
const LEASES: &str = "cni/xebec";

/// The sandbox id for each leased address; empty if the lease file is empty.
type Leases = BTreeMap<IpAddr, String>;
/// The IP addresses of every sandbox, keyed by sandbox id. The list is empty for a sandbox that is not ready.
type Sandboxes = HashMap<String, Vec<IpAddr>>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Repair {
    Free { address: IpAddr, sandbox: String },
    Lease { address: IpAddr, sandbox: String },
}

impl std::fmt::Display for Repair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Repair::Free { address, sandbox } => write!(f, "free {address} of sandbox {sandbox}"),
            Repair::Lease { address, sandbox } => write!(f, "lease {address} to sandbox {sandbox}"),
        }
    }
}

/// Keeps the CNI plugins' IP leases in sync with the runtime's sandboxes. Never returns.
pub async fn reconcile(agent_dir: PathBuf, cri: Cri) {
    let dir = agent_dir.join(LEASES);
    let (mut sandboxes, mut before) = (Sandboxes::new(), BTreeSet::new());
    let mut confirmed: Option<(Leases, Instant)> = None;
    loop {
        // In this order: a lease that was read belongs to a creation that is still under way, or to a sandbox that is listed.
        let leases = read(&dir);
        let is_settled = !cri.gate().is_creating_sandbox() && cri.gate().lists_are_complete();
        confirmed.take_if(|(known, at)| !is_settled || *known != leases || at.elapsed() >= RESYNC_PERIOD);
        if is_settled
            && confirmed.is_none()
            && let Ok(now) = list_sandboxes_with_ips(&cri, &sandboxes).await
            && cri.gate().lists_are_complete()
        {
            sandboxes = now;
            let found = repairs(&leases, &sandboxes);
            for repair in found.intersection(&before) {
                match apply(&dir, repair) {
                    Ok(()) => tracing::info!(%repair, "repaired a pod IP lease"),
                    Err(error) => {
                        tracing::warn!(%error, %repair, "failed to repair a pod IP lease")
                    }
                }
            }
            confirmed = found.is_empty().then(|| (leases, Instant::now()));
            before = found;
        }
        tokio::time::sleep(PERIOD).await;
    }
}

fn repairs(leases: &Leases, sandboxes: &Sandboxes) -> BTreeSet<Repair> {
    let mut found = BTreeSet::new();
    let mut in_use = BTreeSet::new();
    let held = sandboxes.iter().flat_map(|(id, addresses)| addresses.iter().map(move |address| (id, *address)));
    for (sandbox, address) in held {
        in_use.insert(address);
        if leases.get(&address) != Some(sandbox) {
            let sandbox = sandbox.clone();
            found.insert(Repair::Lease { address, sandbox });
        }
    }
    for (&address, sandbox) in leases {
        if sandbox != node_network::PROBE_LEASE_HOLDER && !sandboxes.contains_key(sandbox) && !in_use.contains(&address)
        {
            let sandbox = sandbox.clone();
            found.insert(Repair::Free { address, sandbox });
        }
    }
    found
}

/// Lists the current sandboxes with their addresses. Addresses that are in `cached` are not requested again.
async fn list_sandboxes_with_ips(cri: &Cri, cached: &Sandboxes) -> Result<Sandboxes, tonic::Status> {
    let mut sandboxes = Sandboxes::new();
    for sandbox in cri.list_sandboxes(&[]).await? {
        let is_ready = sandbox.state() == PodSandboxState::SandboxReady;
        let addresses = match cached.get(&sandbox.id) {
            _ if !is_ready => Vec::new(),
            Some(addresses) => addresses.clone(),
            None => {
                let status = cri.sandbox_status(&sandbox.id).await?;
                let network = status.and_then(|status| status.network).unwrap_or_default();
                let further = network.additional_ips.into_iter().map(|further| further.ip);
                [network.ip].into_iter().chain(further).filter_map(|ip| ip.parse().ok()).collect()
            }
        };
        sandboxes.insert(sandbox.id, addresses);
    }
    Ok(sandboxes)
}

fn read(dir: &Path) -> Leases {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let lease = |entry: std::fs::DirEntry| {
        let address = entry.file_name().to_str()?.parse().ok()?;
        Some((address, holder(&entry.path()).ok()?))
    };
    entries.filter_map(lease).collect()
}

/// Returns the id of the sandbox that holds an IP address, from the lease file of the `host-local` CNI plugin. The file has the id in its
/// first line and the network device in the second.
fn holder(lease: &Path) -> io::Result<String> {
    let bytes = std::fs::read(lease)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

fn apply(dir: &Path, repair: &Repair) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    // host-local's own lock. If it is taken, the next comparison tries again.
    let lock = File::create(dir.join("lock"))?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
    match repair {
        Repair::Lease { address, sandbox } => {
            std::fs::write(dir.join(address.to_string()), format!("{sandbox}\r\neth0"))
        }
        Repair::Free { address, sandbox } => {
            let lease = dir.join(address.to_string());
            if holder(&lease)? == *sandbox { std::fs::remove_file(lease) } else { Ok(()) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_leases_of_missing_sandboxes_are_removed_and_lost_leases_are_written_again() {
        let address = |last: u8| IpAddr::from([10, 42, 0, last]);
        let dir = tempfile::tempdir().expect("a directory");
        let sandboxes = Sandboxes::from([
            ("runs".to_owned(), vec![address(2)]),
            ("lost-its-lease".to_owned(), vec![address(3), address(9)]),
            ("has-an-empty-lease".to_owned(), vec![address(4)]),
            ("not-stopped-yet".to_owned(), Vec::new()),
        ]);
        for (name, text) in [
            ("10.42.0.2", "runs\r\neth0"),
            ("10.42.0.4", ""),
            ("10.42.0.5", "not-stopped-yet\r\neth0"),
            ("10.42.0.6", "gone\r\neth0"),
            ("10.42.0.7", ""),
            ("10.42.0.8", "\0\0\0"),
            ("last_reserved_ip.0", "10.42.0.8"),
        ] {
            std::fs::write(dir.path().join(name), text).expect("written");
        }
        for repair in repairs(&read(dir.path()), &sandboxes) {
            apply(dir.path(), &repair).expect("repaired");
        }
        let expected = [
            (2, "runs"),
            (3, "lost-its-lease"),
            (4, "has-an-empty-lease"),
            (5, "not-stopped-yet"),
            (9, "lost-its-lease"),
        ];
        let expected = Leases::from(expected.map(|(last, id)| (address(last), id.to_owned())));
        assert_eq!(read(dir.path()), expected);
        assert_eq!(repairs(&expected, &sandboxes), BTreeSet::new());
        assert!(dir.path().join("last_reserved_ip.0").exists());
    }
}
