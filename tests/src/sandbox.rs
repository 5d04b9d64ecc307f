//! Keeps tests off the host: nextest starts each one through `scripts/sandbox.sh`, in namespaces of its own.

use std::os::unix::fs::MetadataExt;

use anyhow::{Result, ensure};

/// Fails if this process has the permission to change the host, and runs outside a sandbox.
pub(crate) fn ensure_host_is_safe() -> Result<()> {
    ensure!(
        !is_root() || std::env::var_os("XEBEC_SANDBOX").is_some(),
        "as root this test would change the host: run it with `cargo nextest run`, or through scripts/sandbox.sh"
    );
    Ok(())
}

/// Fails unless this process may create networks and containers, and does so in a sandbox.
pub fn ensure_root_in_sandbox() -> Result<()> {
    ensure!(
        is_root(),
        "this test creates networks or containers, and needs root"
    );
    ensure_host_is_safe()
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}
