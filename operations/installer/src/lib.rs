//! installer: puts Xebec on a machine as a service, changes its version, and removes it.
//!
//! `check` runs the preflight checks for a [`Role`], `install` and `uninstall` work on this machine, and `upgrade` on all machines of a
//! cluster. They print for a person, and report the step that failed as an `anyhow` chain. The binary turns flags into their options.

pub mod check;
pub mod halt;
pub mod install;
mod role;
pub mod uninstall;
pub mod upgrade;

pub use role::{Node, Role};
