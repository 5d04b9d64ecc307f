//! Polls for a condition that cannot be watched, such as a service having started or a machine being reachable again.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/wait`.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a single attempt, so that one attempt against a hung server does not use up the whole deadline.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// Polls until `attempt` succeeds; after `deadline` its last error is returned.
pub async fn until<T>(deadline: Duration, attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    every(POLL_INTERVAL, deadline, attempt).await
}

/// Polls like [`until`], but with the given `period`, for attempts that are expensive.
pub async fn every<T>(period: Duration, deadline: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match timeout(ATTEMPT_TIMEOUT, attempt()).await.context("timed out").flatten() {
            Err(_) if begun.elapsed() < deadline => sleep(period).await,
            outcome => return outcome,
        }
    }
}
