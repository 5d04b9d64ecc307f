//! Finds the pod sandboxes on the bridge by reading the CNI results that the runtime's CNI library records.
//!
//! A result is written before the runtime reports its sandbox, and is removed when the sandbox's address is released. The results are
//! therefore never out of date, whereas the pods in the API may be.

use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;
use serde_json::Value;

/// The prefix of the names of the files in which CNI caches its results for Xebec's pod network. The files are named
/// `NETWORK-SANDBOX-DEVICE`.
const FILE_PREFIX: &str = "xebec-";

/// A pod sandbox's attachment to the node's bridge: its veth device, its MAC address and its IP addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Sandbox {
    pub(super) uid: String,
    pub(super) namespace: String,
    /// The name of the host's end of the pod's veth pair.
    pub(super) port: String,
    /// The MAC address of the pod's end of the veth pair.
    pub(super) mac: [u8; 6],
    pub(super) ips: Vec<IpAddr>,
}

/// Reads the sandboxes from the CNI result files in `results`. Sandboxes whose network device no longer exists are left out, because the
/// files survive a reboot.
pub(super) fn read(results: &Path) -> Vec<Sandbox> {
    let files = std::fs::read_dir(results).into_iter().flatten().flatten();
    let ours = files.filter(|file| file.file_name().to_string_lossy().starts_with(FILE_PREFIX));
    let records = ours.filter_map(|file| std::fs::read(file.path()).ok());
    let all = records.filter_map(|bytes| parse(&serde_json::from_slice(&bytes).ok()?));
    all.filter(|sandbox| nix::net::if_::if_nametoindex(sandbox.port.as_str()).is_ok()).collect()
}

fn parse(record: &Value) -> Option<Sandbox> {
    let argument = |name: &str| {
        let mut arguments = record["cniArgs"].as_array()?.iter();
        arguments.find(|pair| pair[0] == name)?[1].as_str()
    };
    let devices = record["result"]["interfaces"].as_array()?;
    let inside = devices.iter().find(|one| one["sandbox"].is_string())?;
    let mut names = devices.iter().filter_map(|one| one["name"].as_str());
    let port = names.find(|name| name.starts_with("veth"))?;
    let mac = hex::decode(inside["mac"].as_str()?.replace(':', "")).ok()?;
    let ips = record["result"]["ips"].as_array()?.iter();
    let ips = ips.filter_map(|one| one["address"].as_str()?.parse::<IpNet>().ok());
    Some(Sandbox {
        uid: argument("K8S_POD_UID")?.to_owned(),
        namespace: argument("K8S_POD_NAMESPACE")?.to_owned(),
        port: port.to_owned(),
        mac: mac.try_into().ok()?,
        ips: ips.map(|address| address.addr()).collect(),
    })
}
