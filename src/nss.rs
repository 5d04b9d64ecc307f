//! Host and group names in the static binary (docs/adr/0120).
//!
//! A static glibc still loads the host's NSS modules, and crashes in those of another glibc. So it is restricted to the files and DNS,
//! which it has built in, and the host's `getent` is asked for what other modules provide: mDNS, systemd-resolved, LDAP.

#[cfg(target_env = "gnu")]
mod glibc;

use std::net::IpAddr;

use machine::output;
use nix::unistd::Group;

const IS_STATIC: bool = cfg!(target_feature = "crt-static");

/// Restricts glibc to its built-in NSS modules. It must run before the first lookup and before the first thread is spawned.
pub fn init() {
    #[cfg(target_env = "gnu")]
    if IS_STATIC {
        glibc::use_built_in_modules();
    }
}

pub fn group_id(name: &str) -> Option<u32> {
    match Group::from_name(name) {
        Ok(Some(group)) => Some(group.gid.as_raw()),
        _ => getent("group", "group", name)?.split(':').nth(2)?.parse().ok(),
    }
}

/// Resolves the host name `name` with the host's `getent`, and returns its addresses. Returns no addresses unless the host uses NSS modules
/// that this binary lacks.
fn host_addresses(name: &str) -> Vec<String> {
    addresses(&getent("hosts", "ahosts", name).unwrap_or_default())
}

fn getent(database: &str, query: &str, name: &str) -> Option<String> {
    let nsswitch = std::fs::read_to_string("/etc/nsswitch.conf").ok()?;
    has_other_modules(&nsswitch, database).then(|| output("getent", &[query, "--", name]).ok())?
}

fn has_other_modules(nsswitch: &str, database: &str) -> bool {
    let lines = nsswitch.lines().filter_map(|line| line.split('#').next()?.split_once(':'));
    let mut words =
        lines.filter(|(name, _)| name.trim() == database).flat_map(|(_, modules)| modules.split_whitespace());
    words.any(|word| !word.contains(['[', '=', ']']) && !["files", "dns"].contains(&word))
}

/// Parses the distinct addresses from the output of `getent ahosts`, which prints each once per socket type. A link-local address keeps its
/// `%ZONE`.
fn addresses(printed: &str) -> Vec<String> {
    let is_address = |word: &&str| word.split('%').next().is_some_and(|ip| ip.parse::<IpAddr>().is_ok());
    let words = printed.lines().filter_map(|line| line.split_whitespace().next());
    let mut addresses: Vec<_> = words.filter(is_address).map(str::to_owned).collect();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn getent_is_used_only_if_nsswitch_conf_names_a_module_other_than_files_and_dns() {
        assert!(!has_other_modules("group: sss\nhosts: files [NOTFOUND=return] dns # mdns", "hosts"));
        assert!(has_other_modules("hosts:\tfiles mdns4_minimal [NOTFOUND=return] dns", "hosts"));
    }

    #[test]
    fn duplicate_addresses_from_getent_are_removed() {
        let printed = "192.0.2.1  STREAM pi.local\n192.0.2.1  DGRAM\nfe80::1%2 STREAM\nerror\n";
        assert_eq!(addresses(printed), ["192.0.2.1", "fe80::1%2"]);
    }
}
