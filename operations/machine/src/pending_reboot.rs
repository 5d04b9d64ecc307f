//! Keeps a migrated node from starting before the reboot that ends the containers of k3s or the kubelet (ADR 0118).

use std::path::Path;

use anyhow::{Context, Result, ensure};

/// The file that exists while the reboot is pending. A reboot empties `/run`.
const MARKER: &str = "/run/xebec-reboot-required";

/// Makes [`check`] fail until the next reboot.
pub fn record() -> Result<()> {
    std::fs::write(MARKER, "").with_context(|| format!("cannot write {MARKER}"))
}

/// Fails if the node must not start yet.
pub fn check() -> Result<()> {
    ensure!(
        !Path::new(MARKER).exists(),
        "the containers from before `xebec migrate node` may still run, so every pod would run twice: reboot this machine, or remove \
         {MARKER} if you have stopped them yourself"
    );
    Ok(())
}
