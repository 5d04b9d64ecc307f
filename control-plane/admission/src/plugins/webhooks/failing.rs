//! Reports the admission webhooks that reject writes because they cannot be called.

use std::sync::{Arc, Weak};
use std::time::Duration;

use health::Health;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const FIX: &str = "start the webhook's server, or correct or delete its configuration";
const PERIOD: Duration = Duration::from_secs(5);
/// How long a failure is reported if no further call shows whether it lasts.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// The time and the cause with which a webhook's last call has failed, if it has. The webhook owns it, so it ends with the configuration.
pub(super) type LastFailure = Mutex<Option<(Instant, String)>>;

/// The webhooks whose calls have failed lately. Clones share them.
#[derive(Clone, Default)]
pub(in crate::plugins) struct FailingWebhooks(Arc<Mutex<Vec<Weak<LastFailure>>>>);

impl FailingWebhooks {
    pub(super) fn record(&self, webhook: &Arc<LastFailure>, cause: String) {
        *webhook.lock() = Some((Instant::now(), cause));
        let webhook = Arc::downgrade(webhook);
        let mut all = self.0.lock();
        all.retain(|known| known.strong_count() > 0);
        if !all.iter().any(|known| known.ptr_eq(&webhook)) {
            all.push(webhook);
        }
    }

    /// Keeps the health check up to date. Never returns.
    pub async fn report(&self, health: &Health) {
        let check = health.check("admission-webhooks", FIX);
        loop {
            let causes = self.causes();
            if causes.is_empty() {
                check.pass()
            } else {
                check.fail(causes.join("; "))
            }
            sleep(PERIOD).await;
        }
    }

    fn causes(&self) -> Vec<String> {
        let all = self.0.lock();
        let failures = all.iter().filter_map(|webhook| webhook.upgrade()?.lock().clone());
        failures.filter(|(at, _)| at.elapsed() < REPORTED_FOR).map(|(_, cause)| cause).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failing_webhook_is_reported_once_until_its_failure_is_old_or_it_is_deleted() {
        let failing = FailingWebhooks::default();
        let webhook = Arc::default();
        failing.record(&webhook, "refused".into());
        failing.record(&webhook, "timeout".into());
        assert_eq!(failing.causes(), ["timeout"]);
        sleep(REPORTED_FOR).await;
        assert!(failing.causes().is_empty());
        failing.record(&webhook, "refused".into());
        assert_eq!(failing.causes(), ["refused"]);
        drop(webhook);
        assert!(failing.causes().is_empty());
    }
}
