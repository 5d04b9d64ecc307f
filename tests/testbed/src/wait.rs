//! Helpers that wait for a condition instead of for a fixed time.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
const STEADY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the interval before the next poll, which grows with the time waited. The interval grows because most polls start a kubectl
/// process, which takes CPU time away from the tests that run concurrently.
fn poll_interval(waited: Duration) -> Duration {
    (waited / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// Calls `condition` repeatedly until it returns `Ok`. If `timeout` passes first, it fails with the last error of `condition`.
pub fn eventually<T>(what: &str, timeout: Duration, mut condition: impl FnMut() -> Result<T>) -> Result<T> {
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

/// Waits like [`eventually`], for an async condition.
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

/// Calls `ask` twice a second until it returns `Ok`, and returns that value. The fixed interval suits callers that measure how long the
/// wait takes. After `limit`, it fails with the last error of `ask`.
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
