//! `xebec check`: what this machine lacks for its role, each with the command that mends it. Changes nothing.

mod firewall;
mod master;
mod ports;

use anyhow::{Result, ensure};
use node::Lack;

use crate::cli::install::Role;
use crate::cli::node_agent::ProxyMode;
use crate::machine;

/// For the datastore with its reserve, and a few images.
const LEAST_FREE_BYTES: u64 = 1 << 30;

type Check = fn(&Role) -> Vec<Lack>;

const CHECKS: [(&str, Check); 6] = [
    ("programs", programs),
    ("kernel", kernel),
    ("address", address),
    ("ports", ports::check),
    ("firewall", firewall::check),
    ("disk", disk),
];

/// Prints what is lacking, and with `all` what is not. An error if the machine cannot work so.
pub async fn report(role: &Role, all: bool) -> Result<()> {
    let mut found: Vec<_> = CHECKS.map(|(name, check)| (name, check(role))).into();
    if let Some(url) = role.master() {
        found.push(("master", master::check(url, role.has_begun()).await));
    }
    let mut errors = Vec::new();
    for (name, lacks) in found {
        if all && lacks.is_empty() {
            println!("ok       {name}");
        }
        errors.extend(lacks.iter().any(|lack| lack.is_fatal).then_some(name));
        for Lack {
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

fn programs(role: &Role) -> Vec<Lack> {
    role.node().map_or_else(Vec::new, |node| {
        node::lacking_programs(
            node.container_runtime_endpoint.is_none(),
            node.proxy_mode == ProxyMode::Iptables,
        )
    })
}

fn kernel(role: &Role) -> Vec<Lack> {
    role.node()
        .map_or_else(Vec::new, |_| node::lacking_in_kernel())
}

fn address(role: &Role) -> Vec<Lack> {
    let (flag, is_given) = match role {
        Role::Server(args) => (
            "--advertise-address",
            args.advertise_address.is_some() || !args.bind_address.is_unspecified(),
        ),
        Role::Agent(args) => ("--node-ip", args.node_ip.is_some()),
    };
    if is_given || machine::default_address().is_ok() {
        return Vec::new();
    }
    vec![Lack::fatal(
        "there is neither a default route nor exactly one address",
        format!("add {flag} IP"),
    )]
}

fn disk(role: &Role) -> Vec<Lack> {
    let mut folders = role.data_dir().ancestors();
    let disk = folders.find_map(|folder| rustix::fs::statvfs(folder).ok());
    let free = disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    Vec::from_iter(free.filter(|free| *free < LEAST_FREE_BYTES).map(|free| {
        let what = format!(
            "{} has only {} MiB free",
            role.data_dir().display(),
            free >> 20
        );
        Lack::warning(what, "make room, or add --data-dir DIR")
    }))
}
