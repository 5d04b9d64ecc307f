//! flag-sources: turns configuration files, and the flags and variables of k3s and etcd, into Xebec's own flags.
//!
//! It parses no command line of Xebec. The binary describes a command's flags as [`Flags`], and parses the words that it gets back.

pub mod config_file;
pub mod etcd;
mod flags;
pub mod k3s;

pub use flags::{Flag, Flags, Takes, ValueType};

/// Parses a boolean as Go does.
pub fn boolean(text: &str) -> anyhow::Result<bool> {
    component_helpers::parse_bool(text)
        .ok_or_else(|| anyhow::anyhow!("{text:?} is neither true nor false"))
}
