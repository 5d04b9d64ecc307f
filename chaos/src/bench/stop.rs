//! Ends the servers that a benchmark started.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Child;

const LIMIT: Duration = Duration::from_secs(10);

/// Asks before it kills: an instrumented build writes its profile only when it ends by itself.
pub async fn stop(mut server: Child) -> Result<()> {
    if let Some(id) = server.id() {
        kill(Pid::from_raw(id.try_into()?), Signal::SIGTERM)?;
    }
    match tokio::time::timeout(LIMIT, server.wait()).await {
        Ok(ended) => ended.map(drop)?,
        Err(_) => server.kill().await?,
    }
    Ok(())
}
