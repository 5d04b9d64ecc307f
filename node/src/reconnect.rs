//! Repeats a failed connection to a master at once.
//!
//! A load balancer sends a share of its connections to a master that has failed, until its health checks notice that. So one failed
//! connection does not show that an address leads to no master.

use std::time::Duration;

use tokio::time::Instant;

/// The maximum number of connection attempts. It is enough to reach a working master through a load balancer when two of five masters have
/// failed, even while other clients use the same load balancer.
const ATTEMPTS: usize = 8;
/// The time, from the first connection attempt, after which no further attempt begins. It keeps the timeouts of several attempts from
/// adding up.
const WINDOW: Duration = Duration::from_secs(2);

/// Runs `attempt` again while it fails quickly with an error that `is_unreachable` accepts.
///
/// # Errors
///
/// Returns the error of the last attempt.
pub async fn reconnect<T, E, F: Future<Output = Result<T, E>>>(
    mut attempt: impl FnMut() -> F,
    is_unreachable: fn(&E) -> bool,
) -> Result<T, E> {
    let begun = Instant::now();
    for _ in 1..ATTEMPTS {
        match attempt().await {
            Err(error) if is_unreachable(&error) && begun.elapsed() < WINDOW => {}
            outcome => return outcome,
        }
    }
    attempt().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_is_retried_only_after_a_connection_attempt_that_failed_quickly() {
        for (failures, is_unreachable, time, expected) in [
            (2, true, Duration::ZERO, (true, 3)),
            (usize::MAX, true, Duration::ZERO, (false, ATTEMPTS)),
            (2, false, Duration::ZERO, (false, 1)),
            (2, true, WINDOW, (false, 1)),
        ] {
            let mut attempts = 0;
            let attempt = || {
                attempts += 1;
                let fails = attempts <= failures;
                async move {
                    tokio::time::sleep(time).await;
                    if fails { Err(is_unreachable) } else { Ok(()) }
                }
            };
            let outcome = reconnect(attempt, |error: &bool| *error).await;
            assert_eq!((outcome.is_ok(), attempts), expected);
        }
    }
}
