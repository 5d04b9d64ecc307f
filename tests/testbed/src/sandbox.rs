//! Keeps tests from changing the host. nextest starts each test through `scripts/sandbox.sh`, which gives it its own Linux namespaces. The
//! `chaos` program enters the sandbox by itself.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::files::script;

/// Fails if this process has the permission to change the host, and runs outside a sandbox.
pub(crate) fn ensure_host_is_safe() -> Result<()> {
    ensure!(
        !is_root() || std::env::var_os("XEBEC_SANDBOX").is_some(),
        "as root this would change the host: run a test with `cargo nextest run`, and anything else through scripts/sandbox.sh"
    );
    Ok(())
}

/// Fails unless this process may create networks and containers, and does so in a sandbox.
pub fn ensure_root_in_sandbox() -> Result<()> {
    ensure!(is_root(), "this test creates networks or containers, and needs root");
    ensure_host_is_safe()
}

/// Re-executes this process under `scripts/sandbox.sh`. It does nothing if the process already runs in the sandbox, or does not run as
/// root.
pub fn enter() -> Result<()> {
    if std::env::var_os("XEBEC_SANDBOX").is_some() || !is_root() {
        return Ok(());
    }
    restart_in("sandbox.sh")
}

/// Re-executes this process under `scripts/fail-on-panic.sh`, unless it already runs under that script, as it does in the sandbox.
pub fn fail_on_panic() -> Result<()> {
    if std::env::var_os("XEBEC_PANIC_LOG").is_some() {
        return Ok(());
    }
    restart_in("fail-on-panic.sh")
}

fn restart_in(name: &str) -> Result<()> {
    let wrapper = script(name);
    let error = Command::new(&wrapper).arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec();
    Err(error).with_context(|| format!("failed to run {}", wrapper.display()))
}

/// Whether this process may create namespaces and mount disks.
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}
