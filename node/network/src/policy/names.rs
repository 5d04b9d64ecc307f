//! The words of which the names of chains, sets and counters are made.

use network_policy::Protocol;
use sha2::{Digest, Sha256};

/// How much of a policy's name goes into the names of its chain and counter, which the kernel limits to 255 bytes.
const NAME_LENGTH: usize = 100;

pub(super) fn word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

/// A user's text as a part of a name in nftables.
pub(super) fn identifier(text: &str) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || "-./".contains(*c);
    text.chars().filter(is_plain).take(NAME_LENGTH).collect()
}

/// Long enough that nobody finds a selector with the name of another.
pub(super) fn hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..12])
}
