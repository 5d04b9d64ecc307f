//! Waiting for what nobody announces: a service that starts, a machine that comes back.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep, timeout};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// One look at a server that hangs must not use up the whole time.
const LOOK_LIMIT: Duration = Duration::from_secs(15);

/// Looks until all is well; after `limit` the last complaint is the error.
pub async fn until<T>(limit: Duration, look: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    every(LOOK_EVERY, limit, look).await
}

/// [`until`] with another period, for a look that is expensive.
pub async fn every<T>(
    period: Duration,
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let begun = Instant::now();
    loop {
        match timeout(LOOK_LIMIT, look())
            .await
            .context("no answer")
            .flatten()
        {
            Err(_) if begun.elapsed() < limit => sleep(period).await,
            outcome => return outcome,
        }
    }
}
