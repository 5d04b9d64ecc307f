//! Configures the WireGuard device through the program `wg`, with this node's key and a peer for each other node.
//!
//! The endpoint of a peer that sends is changed only if its node has lost that address, because the kernel learns the address of a node
//! behind NAT from that node's packets. This module must not know about routes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use file_util::atomic_file;
use ipnet::IpNet;
use rtnetlink::LinkWireguard;
use tokio::process::Command;
use tokio::time::Instant;

use super::device::Device;
use super::plan::Peer;
use crate::error::NetworkError;
use crate::kernel::program::{complaint, feed};

pub(super) const DEVICE: &str = "xebec-wg";
/// The UDP port on which every node's WireGuard device listens.
pub(super) const PORT: u16 = cluster_settings::ports::WIREGUARD;
/// The bytes that WireGuard adds to a packet: IPv6, UDP and WireGuard headers. IPv6 is assumed, since an endpoint may change its family.
pub(super) const OVERHEAD: u32 = 40 + 8 + 32;
/// How long WireGuard tries one address of another node as that node's endpoint, before the node's next address is tried. The kernel
/// repeats a handshake every 5 s.
pub(super) const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(12);
/// The WireGuard keepalive interval. It keeps a NAT's mapping open, and lets the node behind the NAT send first.
const KEEPALIVE_SECONDS: &str = "25";
/// How long a peer may send nothing, which is two of its keepalives, before its session counts as ended.
const MAX_SILENCE: Duration = Duration::from_secs(55);

/// Returns whether `text` is a WireGuard key: 32 bytes in canonical base64. Only text that passes this check is written to the WireGuard
/// configuration as a key.
pub(super) fn is_key(text: &str) -> bool {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    matches!(text.as_bytes(), [body @ .., last, b'=']
        if body.len() == 42 && body.iter().all(is_base64) && b"AEIMQUYcgkosw048".contains(last))
}

/// Returns the desired WireGuard device of the node whose pod CIDRs are `own`.
pub(super) fn desired(own: &[IpNet], mtu: u32) -> Device<'_> {
    let request = LinkWireguard::new(DEVICE).build();
    Device { name: DEVICE, module: "wireguard", request, mac: None, mtu, own }
}

pub(super) async fn wg(arguments: &[&str], input: &str) -> Result<String, NetworkError> {
    let program =
        node_io::find_program("wg").ok_or(NetworkError::NotInstalled { program: "wg", package: "wireguard-tools" })?;
    let mut command = Command::new(program);
    let fed = feed(command.args(arguments).stdout(Stdio::piped()), input).await;
    let (_, output) = fed.map_err(|error| NetworkError::WireGuard(error.to_string()))?;
    if !output.status.success() {
        return Err(NetworkError::WireGuard(complaint(&output)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// This node's WireGuard key and state.
pub(super) struct WireGuard {
    private_key: String,
    pub(super) public_key: String,
    /// When this node last tried another address for each WireGuard peer that has completed no handshake.
    rotated: Instant,
    /// What the last round has seen of each peer, by its key.
    seen: BTreeMap<String, Seen>,
}

struct Seen {
    endpoints: Vec<IpAddr>,
    received_bytes: u64,
    /// When `received_bytes` was first seen.
    heard_at: Instant,
}

impl WireGuard {
    /// Reads the node's private key, or generates one. Losing the key is harmless, because the other nodes read the new public key from
    /// this Node's annotation.
    pub(super) async fn open(agent_dir: &Path) -> Result<WireGuard, NetworkError> {
        let path = agent_dir.join("network/wireguard.key");
        let mut private_key = std::fs::read_to_string(&path).unwrap_or_default().trim().to_owned();
        if !is_key(&private_key) {
            private_key = wg(&["genkey"], "").await?;
            let written = atomic_file::write_private(&path, private_key.as_bytes());
            written.map_err(|error| NetworkError::File { action: "cannot write", path, source: error.source })?;
        }
        let public_key = wg(&["pubkey"], &private_key).await?;
        Ok(WireGuard { private_key, public_key, rotated: Instant::now(), seen: BTreeMap::new() })
    }

    /// Updates the kernel's WireGuard peers that differ from `peers`, and removes all others if `prune` is set. Returns whether any peer
    /// still awaits a handshake.
    pub(super) async fn set_peers(&mut self, peers: &[Peer], prune: bool) -> Result<bool, NetworkError> {
        let dump = wg(&["show", DEVICE, "dump"], "").await?;
        let mut lines = dump.lines().map(|line| line.split('\t').collect::<Vec<_>>());
        let (interface, mut text) = (lines.next().unwrap_or_default(), String::new());
        if interface.get(1..3) != Some(&[self.public_key.as_str(), &PORT.to_string()]) {
            text = format!("[Interface]\nPrivateKey={}\nListenPort={PORT}\n", self.private_key);
        }
        let found: BTreeMap<_, _> = lines.filter_map(Found::parse).collect();
        let rotate = self.rotated.elapsed() >= ENDPOINT_TIMEOUT;
        if rotate {
            self.rotated = Instant::now();
        }
        let (mut keys, mut awaits_handshake) = (BTreeSet::from([self.public_key.as_str()]), false);
        let (mut before, mut removed) = (std::mem::take(&mut self.seen), Vec::new());
        for peer in peers {
            // Of two nodes with one key only the first is reached; the other shows as broken.
            let Some(key) = peer.public_key.as_deref().filter(|key| keys.insert(key)) else {
                continue;
            };
            let found = found.get(key);
            let (seen, step) = next_step(peer, found, before.remove(key), rotate, Instant::now());
            self.seen.insert(key.to_owned(), seen);
            awaits_handshake |= step != Step::Keep;
            if prune || found.is_none() {
                removed.extend((step == Step::Renew).then_some(key));
                text.extend(section(key, peer, found, step));
            }
        }
        for stale in found.keys().copied().filter(|key| prune && !keys.contains(key)).chain(removed) {
            wg(&["set", DEVICE, "peer", stale, "remove"], "").await?;
        }
        if !text.is_empty() {
            wg(&["addconf", DEVICE, "/dev/stdin"], &text).await?;
        }
        Ok(awaits_handshake)
    }
}

/// The state of a WireGuard peer, as read from the kernel.
struct Found {
    endpoint: Option<SocketAddr>,
    allowed: BTreeSet<IpNet>,
    has_shaken_hands: bool,
    received_bytes: u64,
    has_keepalive: bool,
}

impl Found {
    fn parse(fields: Vec<&str>) -> Option<(&str, Found)> {
        let [key, _, endpoint, allowed, handshake, received, _, keepalive] = fields[..] else {
            return None;
        };
        let found = Found {
            endpoint: endpoint.parse().ok(),
            allowed: allowed.split(',').filter_map(|cidr| cidr.parse().ok()).collect(),
            has_shaken_hands: handshake != "0",
            received_bytes: received.parse().ok()?,
            has_keepalive: keepalive == KEEPALIVE_SECONDS,
        };
        Some((key, found))
    }
}

/// What happens to a peer in one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Keep,
    /// It has no session, but its endpoint has not had its time yet.
    Wait,
    NextEndpoint,
    /// It is removed and added again, because the kernel rejects its handshakes if its clock has gone back.
    Renew,
}

/// Decides by the monotonic clock alone, since the time of the last handshake says nothing after this machine's clock has jumped.
fn next_step(peer: &Peer, found: Option<&Found>, before: Option<Seen>, rotate: bool, now: Instant) -> (Seen, Step) {
    let received_bytes = found.map_or(0, |found| found.received_bytes);
    let unchanged = before.as_ref().filter(|before| before.received_bytes == received_bytes);
    let heard_at = unchanged.map_or(now, |before| before.heard_at);
    let has_lost = |ip| before.is_some_and(|before| before.endpoints.contains(&ip)) && !peer.endpoints.contains(&ip);
    let has_shaken_hands = found.is_some_and(|found| found.has_shaken_hands);
    let step = match found.and_then(|found| found.endpoint) {
        None => Step::NextEndpoint,
        Some(current) if has_lost(current.ip()) => Step::NextEndpoint,
        _ if has_shaken_hands && now - heard_at < MAX_SILENCE => Step::Keep,
        _ if has_shaken_hands => Step::Renew,
        _ if rotate => Step::NextEndpoint,
        _ => Step::Wait,
    };
    (Seen { endpoints: peer.endpoints.clone(), received_bytes, heard_at }, step)
}

/// Returns the WireGuard configuration section for a peer, or `None` if the kernel's configuration is already up to date.
fn section(key: &str, peer: &Peer, found: Option<&Found>, step: Step) -> Option<String> {
    let current = found.and_then(|found| found.endpoint);
    let all = peer.endpoints.iter().map(|ip| SocketAddr::new(*ip, PORT));
    let mut after_current = all.clone().skip_while(|endpoint| Some(*endpoint) != current).skip(1).chain(all);
    let endpoint = match step {
        Step::Keep | Step::Wait => None,
        Step::NextEndpoint => after_current.next().filter(|next| Some(*next) != current),
        Step::Renew => current,
    };
    let allowed: BTreeSet<_> = peer.pod_cidrs.iter().copied().collect();
    if endpoint.is_none() && found.is_some_and(|found| found.has_keepalive && found.allowed == allowed) {
        return None;
    }
    let mut text = format!("[Peer]\nPublicKey={key}\nPersistentKeepalive={KEEPALIVE_SECONDS}\n");
    for cidr in allowed {
        let _ = writeln!(text, "AllowedIPs={cidr}");
    }
    text.extend(endpoint.map(|endpoint| format!("Endpoint={endpoint}\n")));
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_gets_a_new_address_at_once_and_is_renewed_only_after_its_silence() {
        let (start, mut seen) = (Instant::now(), None);
        for (seconds, address, endpoint, received_bytes, expected) in [
            (0, 1, "192.0.2.1:51820", 10, Step::Keep),
            (1, 2, "192.0.2.1:51820", 20, Step::NextEndpoint),
            // Behind NAT, the kernel's endpoint is none of the node's addresses.
            (2, 2, "198.51.100.1:4000", 30, Step::Keep),
            (300, 3, "198.51.100.1:4000", 40, Step::Keep),
            (350, 3, "198.51.100.1:4000", 40, Step::Keep),
            (360, 3, "198.51.100.1:4000", 40, Step::Renew),
        ] {
            let peer = Peer { endpoints: vec![[192, 0, 2, address].into()], ..Peer::default() };
            let (endpoint, allowed) = (endpoint.parse().ok(), BTreeSet::new());
            let found = Found { endpoint, allowed, has_shaken_hands: true, received_bytes, has_keepalive: true };
            let (now, step) = next_step(&peer, Some(&found), seen, true, start + Duration::from_secs(seconds));
            assert_eq!(step, expected, "after {seconds} s");
            seen = Some(now);
        }
    }
}
