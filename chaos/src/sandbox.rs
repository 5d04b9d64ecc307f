//! Keeps real nodes off the host, whose sysctls, cgroups and files they would change.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::cluster::script;

/// Replaces this process with the same command in `scripts/sandbox.sh`, unless it is there already or lacks root.
pub fn enter() -> Result<()> {
    if std::env::var_os("XEBEC_SANDBOX").is_some() || !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let sandbox = script("sandbox.sh");
    let error = Command::new(&sandbox)
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .exec();
    Err(error).with_context(|| format!("failed to run {}", sandbox.display()))
}
