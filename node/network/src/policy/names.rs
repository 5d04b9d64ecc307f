//! The parts from which the names of policy chains, sets and counters are built.

use network_policy::Protocol;
use sha2::{Digest, Sha256};

/// The maximum length of the part of a NetworkPolicy's name that is used in the names of its nftables chain and counter. The kernel limits
/// those names to 255 bytes.
const NAME_LENGTH: usize = 100;

pub(super) fn word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

/// Converts user-provided text to a valid part of an nftables name.
pub(super) fn identifier(text: &str) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || "-./".contains(*c);
    text.chars().filter(is_plain).take(NAME_LENGTH).collect()
}

/// Returns a hash of `text` for use in an nftables name. It is long enough that nobody can construct two selectors whose names collide.
pub(super) fn hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..12])
}
