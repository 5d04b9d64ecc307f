//! installer: installs Xebec on a machine as a service, changes its version, and removes it.
//!
//! The module `check` runs the preflight checks for a [`Role`]. `install` and `uninstall` work on this machine, and `upgrade` works on all
//! machines of a cluster. These commands print human-readable output, and report the step that failed as an `anyhow` error chain. The
//! `xebec` binary converts its command-line flags into their options.

pub mod check;
mod foreign;
pub mod halt;
pub mod install;
pub mod k3s_files;
mod membership;
mod purge;
mod role;
pub mod uninstall;
pub mod upgrade;

pub use role::{Node, Role};
