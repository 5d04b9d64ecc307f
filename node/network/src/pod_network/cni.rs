//! The CNI configuration that containerd reads: loopback is containerd's own doing, the rest is written here.
//!
//! It must not know the kernel's state.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::plan::Plan;
use super::{BRIDGE, cni_conf_dir};
use crate::error::NetworkError;
use crate::family::IpFamily;

/// Sorted first, in case other files are there.
const FILE_NAME: &str = "10-xebec.conflist";
/// The network's name: host-local keeps its leases under it.
const NETWORK_NAME: &str = "xebec";

/// The configuration without chained plugins. Host ports and masquerade are not CNI's business here: the node has its own rules.
fn render(plan: &Plan, agent_dir: &Path, mtu: u32) -> Value {
    let subnets = plan.subnets.iter();
    let ranges = subnets
        .clone()
        .map(|s| json!([{"subnet": s.pod_cidr.to_string(), "gateway": s.gateway.to_string()}]));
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
                "dataDir": agent_dir.join("cni"),
                "ranges": ranges.collect::<Value>(),
                "routes": routes.collect::<Value>(),
            },
        }],
    })
}

/// The configuration's file.
pub(super) fn path(agent_dir: &Path) -> PathBuf {
    cni_conf_dir(agent_dir).join(FILE_NAME)
}

/// Writes the file if it is not as it should be. Plugins that others have chained to ours stay, as the installers of Istio and Linkerd
/// expect.
pub(super) fn write(plan: &Plan, agent_dir: &Path, mtu: u32) -> Result<(), NetworkError> {
    let dir = cni_conf_dir(agent_dir);
    let path = path(agent_dir);
    let old = std::fs::read(&path).unwrap_or_default();
    let old: Value = serde_json::from_slice(&old).unwrap_or_default();
    let mut list = render(plan, agent_dir, mtu);
    let found = old["plugins"].as_array().into_iter().flatten();
    let chained =
        found.filter(|plugin| plugin["type"].as_str().is_some_and(|kind| kind != "bridge"));
    list["plugins"] = [&list["plugins"][0]]
        .into_iter()
        .chain(chained)
        .cloned()
        .collect();
    if list == old {
        return Ok(());
    }
    let text = format!("{list:#}\n");
    // containerd reads the folder whenever it changes: it must never see half a file.
    let written = atomic_file::private_folder(&dir);
    let written = written.and_then(|()| atomic_file::write(&path, text, 0o644));
    written.map_err(|error| NetworkError::File {
        action: "cannot write",
        path: error.path,
        source: error.source,
    })
}

/// The names of the devices that the runtime has recorded for sandboxes of this network, the host's ends among them.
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
