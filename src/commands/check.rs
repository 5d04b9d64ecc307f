//! `xebec check`: preflight checks for this machine's role, each failure with the command that fixes it. Changes nothing.
//!
//! Upstream: `cmd/kubeadm/app/preflight`.

mod firewall;
mod master;
mod network;
mod ports;
mod token;

use anyhow::{Result, ensure};
use file_util::disk_space::DiskSpace;
use node::PreflightFailure;

use crate::cli::install::Role;
use crate::cli::node_agent::ProxyMode;
use crate::masters::pre_shared::WEAKNESS_FIX;

pub(super) use master::responds as master_responds;

/// For the datastore with its reserve, and a few images.
const MIN_FREE_BYTES: u64 = 1 << 30;

type Check = fn(&Role) -> Vec<PreflightFailure>;

const CHECKS: [(&str, Check); 10] = [
    ("programs", programs),
    ("kernel", kernel),
    ("name", node_name),
    ("kubelet", kubelet),
    ("registries", registries),
    ("address", address),
    ("ports", ports::check),
    ("firewall", firewall::check),
    ("disk", disk),
    ("security", security),
];

/// Prints what is lacking, and with `all` what is not. An error if the machine cannot work so.
pub async fn report(role: &Role, all: bool) -> Result<()> {
    report_some(role, all, |_| true).await
}

/// The same for the checks whose names count.
pub async fn report_some(role: &Role, all: bool, counts: fn(&str) -> bool) -> Result<()> {
    let mut found: Vec<_> = CHECKS.map(|(name, check)| (name, check(role))).into();
    found.push(("network", network::check(role).await));
    if let Some(url) = role.master() {
        let master =
            master::check(url, role.has_begun() || role.pre_shared_token().is_some()).await;
        let can_join = !role.has_begun() && !master.iter().any(|failure| failure.is_fatal);
        found.push(("master", master));
        if let Some(token) = role.token().filter(|_| can_join) {
            found.push(("token", token::check(role, url, token).await));
        }
    }
    if let Some(weakness) = role.pre_shared_token().and_then(|token| token.weakness()) {
        found.push((
            "token",
            vec![PreflightFailure::warning(weakness, WEAKNESS_FIX)],
        ));
    }
    let mut errors = Vec::new();
    for (name, lacks) in found.into_iter().filter(|(name, _)| counts(name)) {
        if all && lacks.is_empty() {
            println!("ok       {name}");
        }
        errors.extend(lacks.iter().any(|lack| lack.is_fatal).then_some(name));
        for PreflightFailure {
            is_fatal,
            what,
            fix,
        } in lacks
        {
            let level = if is_fatal { "ERROR" } else { "warning" };
            println!("{level:8} {name}: {what}\n         fix: {fix}");
        }
    }
    ensure!(
        errors.is_empty(),
        "this machine is not ready: {}",
        errors.join(", ")
    );
    Ok(())
}

fn programs(role: &Role) -> Vec<PreflightFailure> {
    role.node().map_or_else(Vec::new, |node| {
        node::check_programs(
            node.kubelet.container_runtime_endpoint.is_none(),
            node.proxy_mode == ProxyMode::Iptables,
        )
    })
}

fn kernel(role: &Role) -> Vec<PreflightFailure> {
    role.node().map_or_else(Vec::new, |_| node::check_kernel())
}

/// A Node whose name the API rejects would never register.
fn node_name(role: &Role) -> Vec<PreflightFailure> {
    let given = match role {
        Role::Server(args) if !args.disable_agent => &args.node_name,
        Role::Agent(args) => &args.node_name,
        _ => return Vec::new(),
    };
    let what = match given.clone().map_or_else(crate::machine::node_name, Ok) {
        Ok(name) if api_machinery::dns_subdomain_errors(&name).is_empty() => return Vec::new(),
        Ok(name) => format!("{name:?} is not a valid name for a Node"),
        Err(error) => format!("{error:#}"),
    };
    let fix = "give a --node-name of lower-case letters, digits, '-' and '.', which begins and ends with a letter or digit";
    vec![PreflightFailure::fatal(what, fix)]
}

fn kubelet(role: &Role) -> Vec<PreflightFailure> {
    let warnings = role
        .node()
        .into_iter()
        .flat_map(|node| node.kubelet.warnings());
    Vec::from_iter(
        warnings.map(|what| PreflightFailure::warning(what, "change or remove that setting")),
    )
}

fn registries(role: &Role) -> Vec<PreflightFailure> {
    let kubelet = role.node().map(|node| &node.kubelet);
    let Some(kubelet) = kubelet.filter(|kubelet| kubelet.container_runtime_endpoint.is_none())
    else {
        return Vec::new();
    };
    let found = node::check_registries(kubelet.runtime.private_registry.as_deref());
    let errors = found
        .errors
        .into_iter()
        .map(|what| PreflightFailure::fatal(what, "correct the file"));
    let warnings = found
        .warnings
        .into_iter()
        .map(|what| PreflightFailure::warning(what, "correct or remove that key"));
    errors.chain(warnings).collect()
}

fn address(role: &Role) -> Vec<PreflightFailure> {
    let (flag, is_given) = match role {
        Role::Server(args) => (
            "--advertise-address",
            args.advertise_address.is_some() || !args.bind_address.is_unspecified(),
        ),
        Role::Agent(args) => ("--node-ip", args.node_ip.is_some()),
        Role::Witness(args) => ("--advertise-address", args.advertise_address.is_some()),
    };
    if let Role::Server(args) = role
        && let Err(error) = super::server::check_addresses(args)
    {
        return vec![PreflightFailure::fatal(
            format!("{error:#}"),
            "correct the flag",
        )];
    }
    if is_given || role.address_search().find().is_some() {
        return Vec::new();
    }
    vec![PreflightFailure::fatal(
        "there is neither a default route nor exactly one address",
        format!("add {flag} IP"),
    )]
}

fn security(role: &Role) -> Vec<PreflightFailure> {
    let Role::Server(args) = role else {
        return Vec::new();
    };
    let failure =
        |error| PreflightFailure::fatal(format!("{error:#}"), "correct the flag or its file");
    let warning = |text| PreflightFailure::warning(text, "correct or remove it");
    let (mut args, mut found) = (args.clone(), Vec::new());
    let s3 = &mut args.snapshots.s3;
    // The service may have variables that this shell lacks.
    for (key, variable) in [
        (&mut s3.etcd_s3_access_key, "AWS_ACCESS_KEY_ID"),
        (&mut s3.etcd_s3_secret_key, "AWS_SECRET_ACCESS_KEY"),
    ] {
        if s3.etcd_s3 && key.is_none() {
            *key = Some(variable.to_owned());
            found.push(PreflightFailure::warning(
                format!("--etcd-s3: {variable} is not set here"),
                "set it for the service, or use its flag",
            ));
        }
    }
    match super::server::load_configuration(&args) {
        Ok((security, _)) => found.extend(security.warnings.into_iter().map(warning)),
        Err(error) => found.push(failure(error)),
    }
    found
}

fn disk(role: &Role) -> Vec<PreflightFailure> {
    let mut folders = role.data_dir().ancestors();
    let disk = folders.find_map(|folder| DiskSpace::of(folder).ok());
    let free = disk.map(|disk| disk.bytes.available);
    Vec::from_iter(free.filter(|free| *free < MIN_FREE_BYTES).map(|free| {
        let what = format!(
            "{} has only {} MiB free",
            role.data_dir().display(),
            free >> 20
        );
        PreflightFailure::warning(what, "free up space, or add --data-dir DIR")
    }))
}
