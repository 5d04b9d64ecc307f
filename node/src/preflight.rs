//! Preflight checks for the programs and kernel features that pods need. Each failure comes with advice on how to fix it. The checks change
//! nothing on the machine.
//!
//! Upstream: `cmd/kubeadm/app/preflight`.

use std::error::Error;
use std::io;
use std::path::Path;

use node_core::config::KubeletConfig;
use node_io::find_program;
use node_network::missing_modules;
use node_resources::machine::Machine;
use node_runtime::containerd::{SHIM, cni_bin_dir, has_overlayfs};

/// The oldest supported kernel version, as major and minor number. It is the first with `openat2`, which is used to open volumes.
const OLDEST_KERNEL: [u32; 2] = [5, 6];

/// A preflight check that failed.
#[derive(Debug, PartialEq, Eq)]
pub struct PreflightFailure {
    /// Whether this failed check keeps the node from running at all. If not, it is only a warning about one feature.
    pub is_fatal: bool,
    pub what: String,
    pub fix: String,
    /// The kind of the I/O error that caused the failure, if one did.
    pub kind: Option<io::ErrorKind>,
}

impl PreflightFailure {
    pub fn fatal(what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { is_fatal: true, what: what.into(), fix: fix.into(), kind: None }
    }

    pub fn warning(what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { is_fatal: false, ..Self::fatal(what, fix) }
    }

    /// Records the kind of the first I/O error among `error` and its sources.
    #[must_use]
    pub fn caused_by(self, error: &(dyn Error + 'static)) -> Self {
        let mut causes = std::iter::successors(Some(error), |&cause| cause.source());
        let kind = causes.find_map(|cause| cause.downcast_ref().map(io::Error::kind));
        Self { kind, ..self }
    }
}

/// Returns a failure for each required program that is not installed. Which are required depends on whether the agent runs its own
/// containerd and uses iptables.
pub fn check_programs(own_runtime: bool, iptables: bool) -> Vec<PreflightFailure> {
    let is_missing = |program| find_program(program).is_none();
    let install = |packages: &str| match ["apt-get", "dnf"].into_iter().find(|program| find_program(program).is_some())
    {
        // RHEL 10 has no package of the CNI plugins.
        Some("dnf") => format!("dnf install {packages}, or unpack Xebec's node archive into /opt"),
        Some(program) => format!("{program} install {packages}"),
        None => format!("install {packages}, or unpack Xebec's node archive into /opt"),
    };
    let needed = [
        ("containerd", own_runtime && ["containerd", SHIM, "ctr"].into_iter().any(is_missing)),
        ("runc", own_runtime && is_missing("runc")),
        ("containernetworking-plugins", own_runtime && cni_bin_dir().is_none()),
        ("nftables", is_missing("nft")),
        ("iptables", iptables && is_missing("iptables-restore")),
    ];
    let missing: Vec<_> =
        needed.into_iter().filter_map(|(package, is_missing)| is_missing.then_some(package)).collect();
    let mut found = Vec::new();
    if !missing.is_empty() {
        let what = format!("not installed: {}", missing.join(", "));
        found.push(PreflightFailure::fatal(what, install(&missing.join(" "))));
    }
    if is_missing("mkfs.ext4") {
        found.push(PreflightFailure::warning("local volumes need mkfs.ext4", install("e2fsprogs")));
    }
    found
}

/// Checks the node's resource reservations and CPU manager settings against this machine. The agent makes the same check when it starts.
pub fn check_resources(kubelet: &KubeletConfig, is_master: bool, agent_dir: &Path) -> Option<PreflightFailure> {
    // The start creates the directory on the filesystem of its nearest parent.
    let mut folders = agent_dir.ancestors();
    let existing = folders.find(|folder| !matches!(folder.try_exists(), Ok(false)));
    let machine = Machine::read(existing.unwrap_or(agent_dir));
    let error = node_resources::enforcement::check(kubelet, is_master, &machine).err()?;
    Some(PreflightFailure::fatal(error.to_string(), "correct that setting"))
}

/// Checks the kernel's version, cgroup controllers and modules, with `self_fence` also its watchdog. Needs root.
pub fn check_kernel(self_fence: bool) -> Vec<PreflightFailure> {
    let mut found = Vec::new();
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    if release.split(['.', '-']).map_while(|part| part.parse::<u32>().ok()).lt(OLDEST_KERNEL) {
        let [major, minor] = OLDEST_KERNEL;
        let what = format!("Linux {} is too old", release.trim());
        found.push(PreflightFailure::fatal(what, format!("install Linux {major}.{minor} or newer")));
    }
    let cgroups = Path::new("/sys/fs/cgroup");
    let unified = std::fs::read_to_string(cgroups.join("cgroup.controllers")).unwrap_or_default();
    for name in ["cpu", "memory", "pids"] {
        if !unified.split_whitespace().any(|has| has == name) && !cgroups.join(name).is_dir() {
            let more = if name == "memory" { " cgroup_memory=1" } else { "" };
            let fix = format!(
                "add `cgroup_enable={name}{more}` to the kernel's command line (/boot/firmware/cmdline.txt on Raspberry Pi OS), and reboot"
            );
            found.push(PreflightFailure::fatal(format!("the cgroup controller {name} is disabled"), fix));
        }
    }
    if !has_overlayfs() {
        found.push(PreflightFailure::warning("without overlayfs each container copies its image", "modprobe overlay"));
    }
    if self_fence && let Err(unusable) = node_pods::fence::check_softdog() {
        found.push(PreflightFailure::warning(format!("this node would not fence itself: {unusable}"), unusable.fix()));
    }
    match missing_modules() {
        Ok(modules) => found.extend(modules.into_iter().map(|module| {
            let fix = format!("modprobe {module} (Ubuntu has some modules in linux-modules-extra)");
            match module {
                "vxlan" => {
                    PreflightFailure::warning("without vxlan, pods reach no other node with the default backend", fix)
                }
                _ => PreflightFailure::fatal(format!("the kernel module {module} is missing"), fix),
            }
        })),
        Err(error) => found.push(
            PreflightFailure::fatal(
                format!("cannot create a network namespace: {error}"),
                "run as root; a container must be privileged",
            )
            .caused_by(&error),
        ),
    }
    found
}
