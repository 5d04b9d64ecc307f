//! Ends a process as a service manager does.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Child;

/// SIGTERM, and SIGKILL after `limit`.
pub async fn stop(mut process: Child, limit: Duration) -> Result<()> {
    if let Some(id) = process.id() {
        kill(Pid::from_raw(id.try_into()?), Signal::SIGTERM)?;
    }
    match tokio::time::timeout(limit, process.wait()).await {
        Ok(ended) => ended.map(drop)?,
        Err(_) => process.kill().await?,
    }
    Ok(())
}
