//! `xebec check`: preflight checks for this machine's role, each failure with the command that fixes it. Changes nothing.
//!
//! Upstream: `cmd/kubeadm/app/preflight`.

mod cluster;
mod firewall;
mod k3s;
mod master;
mod network;
mod paths;
mod ports;
mod token;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use admin::errors::describe;
use anyhow::{Result, ensure};
use cluster_settings::{ClusterSettings, Values};
use file_util::disk_space::DiskSpace;
use machine::Search;
use machine::service::Service;
use masters::pre_shared::WEAKNESS_FIX;
use node::{PreflightFailure, ProxyMode};

use crate::{Role, membership};

pub use k3s::NAME as K3S;
pub(crate) use master::responds as master_responds;

/// The free disk space that the preflight check requires, which is enough for the datastore with its reserve and a few images.
const MIN_FREE_BYTES: u64 = 1 << 30;

/// The flag, address and port of a TCP listener.
pub type Listener = (&'static str, IpAddr, u16);

/// The flags of the machine's role (master, witness or agent), in the form that the preflight checks need.
pub struct Options {
    pub role: Role,
    /// The address at which the store of a master or witness listens, if its flags specify one.
    pub advertise_address: Option<IpAddr>,
    /// The primary address of `--node-ip`.
    pub node_ip: Option<IpAddr>,
    /// The options for detecting the machine's address if no flag gives it.
    pub address_search: Search,
    /// The cluster-wide settings, or `None` if they are not known. A node does not know them before it has joined the cluster.
    pub settings: Option<ClusterSettings>,
    pub listeners: Vec<Listener>,
    /// The listeners for metrics. They are optional, because a master can also run without them.
    pub optional_listeners: Vec<Listener>,
    /// The error with which a master's start would fail because of its configured addresses, if any.
    pub address_error: Option<anyhow::Error>,
    /// The warning that a master does not advertise the address of its node, if that is so.
    pub address_warning: Option<String>,
    /// The failures found by the preflight check `security`, which loads a master's flags and files in the same way as the master does when
    /// it starts.
    pub security: Vec<PreflightFailure>,
    /// The failures found by the preflight check `add-ons`, or `None` if no flag enables an add-on that needs a file.
    pub addons: Option<Vec<PreflightFailure>>,
    /// The flags with which a master founds or joins a cluster, or `None` for another role.
    pub master: Option<masters::Options>,
    /// The error with which the service would fail to start, if `--log-level` or an agent's `--token` is invalid.
    pub flag_error: Option<anyhow::Error>,
    /// The path to which `--write-kubeconfig` makes the master write a copy of the admin kubeconfig.
    pub kubeconfig_copy: Option<PathBuf>,
    /// The value of `--audit-log-path`.
    pub audit_log: Option<PathBuf>,
}

impl Options {
    /// Returns the cluster's settings, or the defaults if they are not known yet.
    fn expected_settings(&self) -> Option<ClusterSettings> {
        let defaults = Values::from([(cluster_settings::NETWORK_BACKEND.to_owned(), "vxlan".to_owned())]);
        self.settings.clone().or_else(|| ClusterSettings::new(&defaults, self.address_search.is_ipv6).ok())
    }

    /// The address at which the store listens for other members, if it does.
    fn peer_address(&self) -> Option<SocketAddr> {
        let mut listeners = self.listeners.iter();
        let &(_, address, port) = listeners.find(|(flag, ..)| *flag == "store-peer-port")?;
        Some(SocketAddr::new(address, port))
    }
}

type Check = fn(&Options) -> Vec<PreflightFailure>;

const CHECKS: [(&str, Check); 14] = [
    (K3S, k3s::check),
    ("flags", flags),
    ("programs", programs),
    ("kernel", kernel),
    ("name", node_name),
    ("kubelet", kubelet),
    ("resources", resources),
    ("registries", registries),
    ("credentials", credentials),
    ("selinux", selinux),
    ("address", address),
    ("ports", ports::check),
    ("paths", paths::check),
    ("disk", disk),
];

/// Runs all preflight checks and prints the failures; with `all` it also prints the checks that pass, and what a firewall must
/// accept. Returns an error if any failure is fatal.
pub async fn report(options: Options, all: bool) -> Result<()> {
    report_some(options, all, |_| true).await
}

/// Runs and prints the preflight checks like [`report`], but only those whose names `counts` accepts.
pub async fn report_some(mut options: Options, all: bool, counts: impl Fn(&str) -> bool) -> Result<()> {
    let mut found: Vec<_> = CHECKS.map(|(name, check)| (name, check(&options))).into();
    found.push(("security", std::mem::take(&mut options.security)));
    found.extend(options.addons.take().map(|addons| ("add-ons", addons)));
    found.push(("network", network::check(&options).await));
    let role = &options.role;
    if let Some(url) = role.master.as_deref() {
        found.extend(ask_master(&options, url).await);
    }
    if let Some(weakness) = role.pre_shared_token().and_then(|token| token.weakness()) {
        found.push(("token", vec![PreflightFailure::warning(weakness, WEAKNESS_FIX)]));
    }
    found.retain(|(name, _)| counts(name));
    if found.iter().any(|(name, lacks)| *name == K3S && !lacks.is_empty()) {
        found.retain(|(name, _)| !k3s::CONSEQUENCES.contains(name));
    }
    let mut errors = Vec::new();
    for (name, mut lacks) in found {
        if !machine::is_root() {
            lacks.iter_mut().for_each(excuse_missing_permission);
        }
        if all && lacks.is_empty() {
            println!("ok       {name}");
        }
        errors.extend(lacks.iter().any(|lack| lack.is_fatal).then_some(name));
        for PreflightFailure { is_fatal, what, fix, .. } in lacks {
            let level = if is_fatal { "ERROR" } else { "warning" };
            println!("{level:8} {name}: {what}\n         fix: {fix}");
        }
    }
    if all {
        print!("{}", firewall::report(&options).await);
    }
    ensure!(errors.is_empty(), "this machine is not ready: {}", errors.join(", "));
    Ok(())
}

/// Runs the checks that ask the master at `url`: whether it responds, and whether it would admit this machine if that has to join.
async fn ask_master(options: &Options, url: &str) -> Vec<(&'static str, Vec<PreflightFailure>)> {
    let role = &options.role;
    let is_renamed = membership::former_name(role).is_some();
    // A node that is to move or to be renamed does so at once, or not at all.
    let may_wait = !is_renamed && !membership::has_token_of_other_cluster(role);
    let mut master = master::check(url, may_wait && (role.has_begun() || role.pre_shared_token().is_some())).await;
    let is_foreign = membership::is_of_other_cluster(role).await;
    if is_foreign {
        master.extend(master::other_cluster(role, url));
    }
    let must_join = !role.has_begun() || is_foreign || is_renamed;
    let can_join = must_join && !master.iter().any(|failure| failure.is_fatal);
    let mut found = vec![("master", master)];
    if let Some(token) = role.token.as_deref().filter(|_| can_join) {
        let applicant = cluster::applicant(options);
        let is_asked = applicant.is_some();
        match token::check(role, url, token, applicant).await {
            Ok(verdict) => {
                found.push(("token", Vec::new()));
                if is_asked {
                    found.push(("cluster", cluster::failures(role.service, verdict)));
                }
            }
            Err(failure) => found.push(("token", vec![failure])),
        }
    } else if can_join
        && !is_renamed
        && let Some(missing) = token::check_missing(role)
    {
        found.push(("token", vec![missing]));
    }
    found
}

/// Turns an error into a warning if it shows only that this user lacks a permission, which the service has as root.
fn excuse_missing_permission(failure: &mut PreflightFailure) {
    if failure.is_fatal && failure.kind == Some(ErrorKind::PermissionDenied) {
        failure.is_fatal = false;
        failure.fix = "check again as root".to_owned();
    }
}

fn flags(options: &Options) -> Vec<PreflightFailure> {
    let peer_port = options.peer_address().map_or(0, |peer| peer.port());
    let master = options.master.as_ref();
    let of_master = master.and_then(|master| masters::preflight::check_start(master, peer_port).err());
    let errors = options.flag_error.iter().chain(&of_master);
    let errors =
        errors.map(|error| PreflightFailure::fatal(describe(error), "correct the flags").caused_by(error.as_ref()));
    let service = options.role.service;
    let ignored = service.ignored_variables().into_iter().map(|name| {
        let what = format!("systemd would ignore {name} in {}", service.environment_file().display());
        PreflightFailure::fatal(what, "remove the word `export` from that line")
    });
    errors.chain(ignored).collect()
}

fn programs(Options { role, .. }: &Options) -> Vec<PreflightFailure> {
    role.node.as_ref().map_or_else(Vec::new, |node| {
        node::check_programs(node.kubelet.container_runtime_endpoint.is_none(), node.proxy_mode == ProxyMode::Iptables)
    })
}

fn kernel(Options { role, .. }: &Options) -> Vec<PreflightFailure> {
    role.node.as_ref().map_or_else(Vec::new, |node| node::check_kernel(node.self_fence))
}

/// Checks that the node's name is valid, since a Node whose name the API rejects would never register.
fn node_name(Options { role, .. }: &Options) -> Vec<PreflightFailure> {
    let Some(node) = &role.node else {
        return Vec::new();
    };
    if let Some(former) = membership::former_name(role).filter(|_| role.node_name.is_none() || role.token.is_none()) {
        let fix =
            format!("add --node-name {former}; to join as a new Node instead, give the new --node-name and a --token");
        return vec![PreflightFailure::fatal(
            format!("this node has joined as {former}, but has another name now"),
            fix,
        )];
    }
    // The name is also the value of this label, unless a flag sets the label.
    let labels = &node.kubelet.config.node_labels;
    let has_label = labels.contains_key("kubernetes.io/hostname");
    let is_valid = |name: &str| {
        api_machinery::dns_subdomain_errors(name).is_empty()
            && (has_label || api_machinery::label_value_errors(name).is_empty())
    };
    let what = match role.node_name.clone().map_or_else(machine::node_name, Ok) {
        Ok(name) if is_valid(&name) => return Vec::new(),
        Ok(name) => format!("{name:?} is not a valid name for a Node"),
        Err(error) => format!("{error:#}"),
    };
    let fix = "give a --node-name of at most 63 lower-case letters, digits, '-' and '.', which begins and ends with a letter or digit";
    vec![PreflightFailure::fatal(what, fix)]
}

fn kubelet(Options { role, .. }: &Options) -> Vec<PreflightFailure> {
    let warnings = role.node.iter().flat_map(|node| node.kubelet.warnings());
    Vec::from_iter(warnings.map(|what| PreflightFailure::warning(what, "change or remove that setting")))
}

fn resources(Options { role, .. }: &Options) -> Vec<PreflightFailure> {
    let (is_master, agent_dir) = (role.service == Service::SERVER, role.data_dir.join("agent"));
    let config = role.node.as_ref().map(|node| &node.kubelet.config);
    Vec::from_iter(config.and_then(|config| node::check_resources(config, is_master, &agent_dir)))
}

fn registries(Options { role, .. }: &Options) -> Vec<PreflightFailure> {
    let kubelet = role.node.as_ref().map(|node| &node.kubelet);
    let Some(kubelet) = kubelet.filter(|kubelet| kubelet.container_runtime_endpoint.is_none()) else {
        return Vec::new();
    };
    let found = node::check_registries(kubelet.runtime.private_registry.as_deref());
    let errors = found
        .errors
        .into_iter()
        .map(|what| PreflightFailure { kind: found.read_error, ..PreflightFailure::fatal(what, "correct the file") });
    let warnings = found.warnings.into_iter().map(|what| PreflightFailure::warning(what, "correct or remove that key"));
    errors.chain(warnings).collect()
}

/// Checks the configuration of the image credential providers. Errors are only warnings, since a node runs without the providers.
fn credentials(Options { role, .. }: &Options) -> Vec<PreflightFailure> {
    let runtime = role.node.as_ref().map(|node| &node.kubelet.runtime);
    let error = runtime.and_then(node::check_credential_providers);
    Vec::from_iter(error.map(|what| PreflightFailure::warning(what, "correct the file")))
}

/// Checks the labels of containerd's directories. Wrong ones give only a warning, since the agent labels them when it starts.
fn selinux(Options { role, .. }: &Options) -> Vec<PreflightFailure> {
    let kubelet = role.node.as_ref().map(|node| &node.kubelet);
    let own = kubelet.filter(|kubelet| kubelet.container_runtime_endpoint.is_none());
    let wrong = own.and_then(|kubelet| node::check_labels(&role.data_dir.join("agent"), &kubelet.runtime));
    Vec::from_iter(wrong.map(|(what, fix)| PreflightFailure::warning(what, fix)))
}

fn address(options: &Options) -> Vec<PreflightFailure> {
    let given = if options.role.service == Service::AGENT { options.node_ip } else { options.advertise_address };
    if let Some(address) = options.node_ip.filter(|ip| options.role.node.is_some() && !machine::has_address(*ip)) {
        let fix = "name one of its addresses, or bring that interface up; behind NAT, the public one is the --node-external-ip";
        return vec![PreflightFailure::fatal(format!("--node-ip: this machine does not have {address}"), fix)];
    }
    if let Some(error) = &options.address_error {
        return vec![PreflightFailure::fatal(describe(error), "correct the flag").caused_by(error.as_ref())];
    }
    if let Some(warning) = &options.address_warning {
        return vec![PreflightFailure::warning(
            warning.clone(),
            "to move it, set --advertise-address, on one master at a time",
        )];
    }
    if given.is_some() || options.address_search.find().is_some() {
        return Vec::new();
    }
    let (cause, fix) = options.address_search.problem();
    vec![PreflightFailure::fatal(cause, fix)]
}

fn disk(Options { role, .. }: &Options) -> Vec<PreflightFailure> {
    let mut folders = role.data_dir.ancestors();
    let disk = folders.find_map(|folder| DiskSpace::of(folder).ok());
    let free = disk.map(|disk| disk.bytes.available);
    Vec::from_iter(free.filter(|free| *free < MIN_FREE_BYTES).map(|free| {
        let what = format!("{} has only {} MiB free", role.data_dir.display(), free >> 20);
        PreflightFailure::warning(what, "free up space, or add --data-dir DIR")
    }))
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    #[test]
    fn only_preflight_failures_caused_by_a_missing_permission_are_made_non_fatal() {
        for (errno, is_fatal) in [(Errno::EACCES, false), (Errno::EPERM, false), (Errno::ENOENT, true)] {
            let error = anyhow::Error::from(std::io::Error::from(errno));
            let error = error.context("cannot read the file \"permission denied\"");
            let failure = PreflightFailure::fatal(describe(&error), "correct the flag");
            let mut failure = failure.caused_by(error.as_ref());
            excuse_missing_permission(&mut failure);
            assert_eq!(failure.is_fatal, is_fatal, "{errno}");
        }
    }
}
