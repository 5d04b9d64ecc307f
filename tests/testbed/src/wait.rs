//! Waiting for a condition instead of for a while.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
const STEADY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Backs off: most polls start a kubectl, whose CPU time the tests beside this one need.
fn poll_interval(waited: Duration) -> Duration {
    (waited / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// Waits until `condition` returns Ok; its last error is the failure.
pub fn eventually<T>(
    what: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> Result<T>,
) -> Result<T> {
    let start = Instant::now();
    loop {
        match condition() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() >= timeout => {
                bail!("{what}: not within {timeout:?}: {error:#}")
            }
            Err(_) => std::thread::park_timeout(poll_interval(start.elapsed())),
        }
    }
}

/// As [`eventually`], for conditions that wait themselves.
pub async fn eventually_async<T, F: Future<Output = Result<T>>>(
    what: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> F,
) -> Result<T> {
    let start = Instant::now();
    loop {
        match condition().await {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() >= timeout => {
                bail!("{what}: not within {timeout:?}: {error:#}")
            }
            Err(_) => tokio::time::sleep(poll_interval(start.elapsed())).await,
        }
    }
}

/// Polls twice a second until `ask` returns Ok, for callers that measure how long that takes. Its last error is the failure.
pub async fn until<T>(limit: Duration, mut ask: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match ask().await {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() > deadline => {
                return Err(error.context(format!("not as asked within {limit:?}")));
            }
            Err(_) => tokio::time::sleep(STEADY_POLL_INTERVAL).await,
        }
    }
}
