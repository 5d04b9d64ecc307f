//! Waiting until something is as it shall be.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Asks until it is well; its last complaint is the error.
pub async fn until<T>(limit: Duration, mut ask: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match ask().await {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() > deadline => {
                return Err(error.context(format!("not as asked within {limit:?}")));
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
