//! flag-sources: turns configuration files, and the flags and environment variables of k3s and etcd, into Xebec's own flags.
//!
//! This crate does not parse Xebec's command line. The binary passes in a description of a command's flags as [`Flags`], and then parses
//! the command-line arguments that this crate returns.

pub mod config_file;
pub mod etcd;
mod flags;
pub mod k3s;
mod streams;

pub use flags::{Flag, Flags, Takes, ValueType};

/// Parses a boolean as Go does.
pub fn boolean(text: &str) -> anyhow::Result<bool> {
    component_helpers::parse_bool(text).ok_or_else(|| anyhow::anyhow!("{text:?} is neither true nor false"))
}
