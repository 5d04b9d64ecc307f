//! The base command-line arguments for the masters, agents and store members of every test cluster.

use std::net::Ipv4Addr;
use std::path::Path;

/// The flag that lets a node run pods however full the machine's disk is, because disk eviction is not what the tests check.
pub const NO_DISK_EVICTION: &str = "--eviction-hard=memory.available<100Mi";

/// The URL of the API at a master that has a host of its own.
pub fn api_url(master: Ipv4Addr) -> String {
    format!("https://{master}:6443")
}

/// Returns the arguments that start a master: the subcommand `server` and its flags.
pub fn master(name: &str, data_dir: &Path, address: Ipv4Addr) -> Vec<String> {
    vec![
        "server".to_owned(),
        format!("--data-dir={}", data_dir.display()),
        format!("--node-name={name}"),
        format!("--advertise-address={address}"),
    ]
}

/// Returns the arguments that start an agent: the subcommand `agent` and its flags, except for the token.
pub fn agent(name: &str, data_dir: &Path, address: Ipv4Addr, master: Ipv4Addr) -> Vec<String> {
    vec![
        "agent".to_owned(),
        format!("--data-dir={}", data_dir.display()),
        format!("--node-name={name}"),
        format!("--node-ip={address}"),
        format!("--server={}", api_url(master)),
    ]
}

/// Returns the flags that set a member's data directory and client URL. Both etcd and `xebec store` accept them.
pub fn store(data_dir: &Path, client_url: &str) -> Vec<String> {
    vec![
        format!("--data-dir={}", data_dir.display()),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
    ]
}

/// Returns the flags that make a member of etcd or `xebec store` listen for its peers at `url`, and advertise that URL.
pub fn store_peer(url: &str) -> [String; 2] {
    [format!("--listen-peer-urls={url}"), format!("--initial-advertise-peer-urls={url}")]
}

/// Returns whether `program` is a Xebec binary, going by its file name. Unlike etcd, such a binary needs the subcommand `store` before
/// etcd's flags.
pub fn is_xebec(program: &Path) -> bool {
    let file = program.file_name();
    file.is_some_and(|file| file.to_string_lossy().starts_with("xebec"))
}
