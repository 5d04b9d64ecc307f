//! Limits the number of concurrent image pulls, and the rate at which pulls begin. A pull that exceeds either limit waits. This differs
//! from the kubelet, where a pull that exceeds the rate fails.
//!
//! Upstream: `pkg/kubelet/images/puller.go`, `helpers.go`.

use std::time::Duration;

use node_core::config::KubeletConfig;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

pub struct PullLimits {
    slots: Semaphore,
    /// The minimum time between two image pulls under the rate limit, or zero if there is no rate limit.
    interval: Duration,
    burst: u32,
    /// The state of the rate limiter: the time by which all image pulls so far would have begun if they had been spaced evenly at the
    /// allowed rate.
    paid_until: Mutex<Instant>,
}

impl PullLimits {
    pub fn new(config: &KubeletConfig) -> PullLimits {
        let slots = match (config.max_parallel_image_pulls, config.serialize_image_pulls) {
            (0, false) => Semaphore::MAX_PERMITS,
            (0, true) => 1,
            (limit, _) => usize::from(limit),
        };
        PullLimits {
            slots: Semaphore::new(slots),
            interval: Duration::from_secs(1).checked_div(config.registry_pull_qps).unwrap_or_default(),
            burst: config.registry_burst.max(1),
            paid_until: Mutex::new(Instant::now()),
        }
    }

    /// Waits until the limits allow a pull to begin. The pull counts as running until the returned permit is dropped.
    pub(super) async fn admit(&self) -> SemaphorePermit<'_> {
        let slot = self.slots.acquire().await.expect("it is never closed");
        let begin_at = {
            let (mut paid_until, now) = (self.paid_until.lock(), Instant::now());
            *paid_until = now.max(*paid_until) + self.interval;
            now + (*paid_until - now).saturating_sub(self.interval * self.burst)
        };
        sleep_until(begin_at).await;
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pulls_wait_for_the_concurrency_limit_and_the_rate_limit() {
        // The settings, and the seconds at which four pulls of ten seconds begin.
        for (parallel, serialize, qps, expected) in [
            (0, false, 0, [0, 0, 0, 0]),
            (0, true, 0, [0, 10, 20, 30]),
            (3, false, 0, [0, 0, 0, 10]),
            (0, false, 1, [0, 0, 1, 2]),
        ] {
            let limits = PullLimits::new(&KubeletConfig {
                max_parallel_image_pulls: parallel,
                serialize_image_pulls: serialize,
                registry_pull_qps: qps,
                registry_burst: 2,
                ..KubeletConfig::default()
            });
            let start = Instant::now();
            let pull = async |_| {
                let _slot = limits.admit().await;
                let begun = start.elapsed().as_secs();
                tokio::time::sleep(Duration::from_secs(10)).await;
                begun
            };
            assert_eq!(futures::future::join_all((0..4).map(pull)).await, expected);
        }
    }
}
