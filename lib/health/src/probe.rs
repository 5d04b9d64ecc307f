//! Health checks that are polled on a timer. A probe that hangs fails its check.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::Check;

impl Check {
    /// Runs `probe` now, and again `period` after each run ends, and reports each outcome to this check. Never returns.
    pub async fn probe<F, E>(&self, period: Duration, limit: Duration, mut probe: impl FnMut() -> F)
    where
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        loop {
            match timeout(limit, probe()).await {
                Ok(outcome) => self.record(&outcome),
                Err(_) => self.fail(format_args!("no response within {limit:?}")),
            }
            sleep(period).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Health;

    #[tokio::test(start_paused = true)]
    async fn a_probe_that_hangs_fails_its_health_check_after_the_timeout() {
        let health = Health::default();
        let check = health.check("runtime", "restart it");
        let second = Duration::from_secs(1);
        let probe = check.probe(second, second, std::future::pending::<Result<(), &str>>);
        assert!(timeout(2 * second, probe).await.is_err());
        assert_eq!(health.problems()[0].cause, "no response within 1s");
    }
}
