//! Writes the CNI configuration that containerd reads. containerd sets up the loopback interface itself.
//!
//! This module must not know the kernel's state.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use file_util::atomic_file;
use serde_json::{Value, json};

use super::plan::Plan;
use super::{BRIDGE, NetworkConfig, cni_conf_dir};
use crate::error::NetworkError;
use crate::family::IpFamily;

/// The name of the CNI configuration file. It sorts first, in case the directory has other files.
const FILE_NAME: &str = "10-xebec.conflist";
/// The name of the CNI network. The IPAM plugin `host-local` stores its address leases under this name.
const NETWORK_NAME: &str = "xebec";
/// The data directory of the host-local IPAM plugin, inside the agent's directory.
const IPAM_DIR: &str = "cni";

/// Renders the CNI configuration without chained plugins. The node's own rules, and not CNI, handle host ports and masquerading.
fn render(plan: &Plan, agent_dir: &Path, mtu: u32) -> Value {
    let subnets = plan.subnets.iter();
    let ranges = subnets.clone().map(|s| json!([{"subnet": s.pod_cidr.to_string(), "gateway": s.gateway.to_string()}]));
    let routes = subnets.map(|subnet| match subnet.family {
        IpFamily::V4 => json!({"dst": "0.0.0.0/0"}),
        IpFamily::V6 => json!({"dst": "::/0"}),
    });
    json!({
        "cniVersion": "0.4.0",
        "name": NETWORK_NAME,
        "plugins": [{
            "type": "bridge",
            "bridge": BRIDGE,
            "isGateway": true,
            "forceAddress": true,
            "hairpinMode": true,
            "ipMasq": false,
            "mtu": mtu,
            "ipam": {
                "type": "host-local",
                "dataDir": agent_dir.join(IPAM_DIR),
                "ranges": ranges.collect::<Value>(),
                "routes": routes.collect::<Value>(),
            },
        }],
    })
}

/// Returns the path of the CNI configuration file.
pub(super) fn path(agent_dir: &Path) -> PathBuf {
    cni_conf_dir(agent_dir).join(FILE_NAME)
}

/// Returns the CNI plugins to chain after `bridge`, given the `old` CNI configuration. Plugins that other programs have added are kept, as
/// the installers of Istio and Linkerd expect. The plugin that applies pods' bandwidth annotations is chained only while it is installed,
/// because otherwise no pod could start.
fn chained(old: &Value, has_bandwidth_plugin: bool) -> Vec<Value> {
    let bandwidth = json!({"type": "bandwidth", "capabilities": {"bandwidth": true}});
    let found = old["plugins"].as_array().into_iter().flatten();
    let mut plugins: Vec<Value> = found
        .filter(|plugin| plugin["type"].as_str().is_some_and(|kind| kind != "bridge"))
        .filter(|plugin| has_bandwidth_plugin || **plugin != bandwidth)
        .cloned()
        .collect();
    if has_bandwidth_plugin && plugins.iter().all(|plugin| plugin["type"] != "bandwidth") {
        plugins.insert(0, bandwidth);
    }
    plugins
}

/// Writes the CNI configuration file if its content differs from the desired one.
pub(super) fn write(plan: &Plan, config: &NetworkConfig, mtu: u32) -> Result<(), NetworkError> {
    let agent_dir = &config.agent_dir;
    let dir = cni_conf_dir(agent_dir);
    let path = path(agent_dir);
    let old = std::fs::read(&path).unwrap_or_default();
    let old: Value = serde_json::from_slice(&old).unwrap_or_default();
    let mut list = render(plan, agent_dir, mtu);
    list["plugins"] =
        std::iter::once(list["plugins"][0].take()).chain(chained(&old, config.has_bandwidth_plugin)).collect();
    if list == old {
        return Ok(());
    }
    let text = format!("{list:#}\n");
    // containerd reads the folder whenever it changes: it must never see half a file.
    let written = atomic_file::private_folder(&dir);
    let written = written.and_then(|()| atomic_file::write(&path, text, 0o644));
    written.map_err(|error| NetworkError::File { action: "cannot write", path: error.path, source: error.source })
}

/// Returns the names of the network devices in the CNI results that the runtime has cached in `results` for sandboxes of this network. They
/// include the host ends of the pods' veth pairs.
pub(super) fn recorded_devices(results: &Path) -> BTreeSet<String> {
    let prefix = format!("{NETWORK_NAME}-");
    let files = std::fs::read_dir(results).into_iter().flatten().flatten();
    let ours = files.filter(|file| file.file_name().to_string_lossy().starts_with(&prefix));
    let names = ours.filter_map(|file| {
        let record: Value = serde_json::from_slice(&std::fs::read(file.path()).ok()?).ok()?;
        let devices = record["result"]["interfaces"].as_array()?.iter();
        let names = devices.filter_map(|device| device["name"].as_str().map(str::to_owned));
        Some(names.collect::<Vec<_>>())
    });
    names.flatten().collect()
}

/// Returns the directory in which the IPAM plugin `host-local` has a file for each address that is in use.
pub(super) fn leases(agent_dir: &Path) -> PathBuf {
    agent_dir.join(IPAM_DIR).join(NETWORK_NAME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bandwidth_plugin_is_chained_once_and_only_while_it_is_installed() {
        let bridge = json!({"type": "bridge"});
        let ours = json!({"type": "bandwidth", "capabilities": {"bandwidth": true}});
        let theirs = json!({"type": "bandwidth", "egressRate": 1000, "egressBurst": 1000});
        let mesh = json!({"type": "istio-cni"});
        for (old, is_installed, expected) in [
            (json!(null), true, json!([ours])),
            (json!(null), false, json!([])),
            (json!([bridge, mesh]), true, json!([ours, mesh])),
            (json!([bridge, ours, mesh]), true, json!([ours, mesh])),
            (json!([bridge, ours, mesh]), false, json!([mesh])),
            (json!([bridge, theirs]), true, json!([theirs])),
        ] {
            let found = chained(&json!({"plugins": old}), is_installed);
            assert_eq!(Value::from(found), expected, "{old} {is_installed}");
        }
    }
}
