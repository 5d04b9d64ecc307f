//! Finds the machines that keep the setting `vxlan-filter` from being turned on.
//!
//! Only a packet's receiver sees which source address a NAT has given it. So while the filter is off, each agent sends probes to which its
//! peers apply the filter all the same, and publishes the result on its Node.

use api_machinery::ObjectExt;
use raft_store::{Error, Store};
use serde_json::Value;

use crate::kubernetes_version::{NODES, each, members};
use crate::version::{self, Version};
use crate::versions;

/// The first version that knows the setting.
const SINCE: Version = Version::new(0, 8, 0);

/// Returns a line for each machine that the filter would or might cut off, or that would ignore it.
pub(super) async fn obstacles(store: &Store) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    for master in members(store) {
        let why = versions::of(store, &master)?.and_then(|has| too_old(&has));
        found.extend(why.map(|why| format!("master {master} {why}")));
    }
    each(store, NODES, |node| found.extend(of_node(node).map(|why| format!("node {} {why}", node.name())))).await?;
    Ok(found)
}

fn too_old(has: &Version) -> Option<String> {
    (*has < SINCE).then(|| format!("runs Xebec {has}: upgrade it"))
}

fn of_node(node: &Value) -> Option<String> {
    let has = version::in_git_version(node.text(&["status", "nodeInfo", "kubeletVersion"]))?;
    let annotation = |key| node.text(&["metadata", "annotations", key]);
    if has < SINCE || !matches!(annotation("xebec.io/network-backend"), "auto" | "vxlan") {
        return too_old(&has);
    }
    match annotation("xebec.io/vxlan-filter-trial") {
        "passed" => None,
        "" | "pending" => {
            Some("has not tried the filter with all others yet: solve the problems that `xebec status` reports, or wait a minute".to_owned())
        }
        dropped => Some(format!(
            "would have its packets {dropped}, where they come from an address that its Node lacks: give that as its --node-external-ip"
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_is_an_obstacle_unless_its_trial_has_passed_or_it_has_no_vxlan() {
        for (version, backend, trial, expected) in [
            ("v1.37.0+xebec.0.8.0", "vxlan", "passed", None),
            ("v1.37.0+xebec.0.8.0", "wireguard", "", None),
            ("v1.37.0", "", "", None),
            ("v1.37.0+xebec.0.7.0", "vxlan", "passed", Some("runs Xebec 0.7.0")),
            ("v1.37.0+xebec.0.8.0", "auto", "", Some("has not tried")),
            ("v1.37.0+xebec.0.8.0", "vxlan", "dropped by b", Some("would have its packets dropped by b")),
        ] {
            let annotations = json!({"xebec.io/network-backend": backend, "xebec.io/vxlan-filter-trial": trial});
            let node =
                json!({"metadata": {"annotations": annotations}, "status": {"nodeInfo": {"kubeletVersion": version}}});
            let why = of_node(&node);
            assert_eq!(why.is_some(), expected.is_some(), "{node}");
            assert!(why.unwrap_or_default().starts_with(expected.unwrap_or_default()), "{node}");
        }
    }
}
