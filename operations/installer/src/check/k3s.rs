//! Checks that a k3s on this machine is out of the way of a new node: it would take the ports, the kubelet's directory and the pods' range.

use std::os::unix::net::UnixStream;
use std::path::Path;

use cluster_settings::{ClusterSettings, NetworkBackend};
use machine::service::Service;
use node::PreflightFailure;

use super::Options;
use crate::k3s_files;

pub const NAME: &str = "k3s";
/// The checks whose failures are not shown beside this one's, because k3s causes them, and their fixes would mislead.
pub const CONSEQUENCES: [&str; 2] = ["ports", "network"];
/// The bridge of flannel, which stays when k3s stops.
const BRIDGE: &str = "cni0";
const CONTAINERD: &str = "/run/k3s/containerd/containerd.sock";
/// The data directory of RKE2, whose containerd has the same socket.
const RKE2: &str = "/var/lib/rancher/rke2";

pub fn check(options: &Options) -> Vec<PreflightFailure> {
    if options.role.node.is_none() || Service::configured().any(Service::has_joined) {
        return Vec::new();
    }
    let uses_bridge = |settings: &ClusterSettings| {
        let in_range = |address| settings.cluster_cidrs.iter().any(|range| range.contains(&address));
        settings.backend != NetworkBackend::None && machine::addresses_of(BRIDGE).any(in_range)
    };
    Vec::from_iter(failure(
        k3s_files::disable_command(Path::new("/")),
        UnixStream::connect(CONTAINERD).is_ok() && !Path::new(RKE2).exists(),
        options.expected_settings().as_ref().is_some_and(uses_bridge),
    ))
}

/// `disable` is the command that keeps k3s from starting at boot, if it does.
fn failure(disable: Option<String>, runs: bool, has_bridge: bool) -> Option<PreflightFailure> {
    let what = match (runs, &disable, has_bridge) {
        (true, ..) => "k3s runs on this machine".to_owned(),
        (_, Some(_), _) => "k3s starts at the next boot".to_owned(),
        (_, _, true) => format!("the bridge {BRIDGE} of k3s or another former cluster still has the pods' addresses"),
        _ => return None,
    };
    let disable = disable.map_or_else(String::new, |command| format!("run `{command}`, "));
    let fix = format!(
        "{disable}reboot, and try again; k3s keeps its data. To take over its cluster instead, see docs/import.md"
    );
    Some(PreflightFailure::fatal(what, fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trace_of_k3s_gives_one_failure_whose_fix_removes_them_all() {
        assert!(failure(None, false, false).is_none());
        for (disable, runs, has_bridge, what, fix) in [
            (Some("disable"), true, true, "k3s runs", "run `disable`, reboot"),
            (Some("disable"), false, true, "k3s starts", "run `disable`, reboot"),
            (None, true, false, "k3s runs", "reboot"),
            (None, false, true, "the bridge cni0", "reboot"),
        ] {
            let found = failure(disable.map(str::to_owned), runs, has_bridge).unwrap();
            assert!(found.is_fatal && found.what.starts_with(what) && found.fix.starts_with(fix), "{}", found.fix);
        }
    }
}
