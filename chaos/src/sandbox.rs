//! The scripts that a run is wrapped in. One keeps real nodes off the host, and the other fails a run in which Xebec panicked.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::cluster::script;

/// Replaces this process with the same command in `scripts/sandbox.sh`, unless it is there already or lacks root.
pub fn enter() -> Result<()> {
    if std::env::var_os("XEBEC_SANDBOX").is_some() || !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    restart_in("sandbox.sh")
}

/// The same with `scripts/fail-on-panic.sh`, which the sandbox includes.
pub fn fail_on_panic() -> Result<()> {
    if std::env::var_os("XEBEC_PANIC_LOG").is_some() {
        return Ok(());
    }
    restart_in("fail-on-panic.sh")
}

fn restart_in(name: &str) -> Result<()> {
    let wrapper = script(name);
    let error = Command::new(&wrapper)
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .exec();
    Err(error).with_context(|| format!("failed to run {}", wrapper.display()))
}
