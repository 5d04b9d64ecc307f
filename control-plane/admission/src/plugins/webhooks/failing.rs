//! Reports the admission webhooks that reject writes because they cannot be called.

use std::sync::{Arc, Weak};
use std::time::Duration;

use health::{Health, LastFailure};
use parking_lot::Mutex;
use tokio::time::sleep;

const FIX: &str = "start the webhook's server, or correct or delete its configuration";
const PERIOD: Duration = Duration::from_secs(5);

/// The webhooks whose calls have failed lately. Each webhook owns its failure, which thus ends with its configuration.
/// Clones share the list.
#[derive(Clone, Default)]
pub(in crate::plugins) struct FailingWebhooks(Arc<Mutex<Vec<Weak<LastFailure>>>>);

impl FailingWebhooks {
    pub(super) fn record(&self, webhook: &Arc<LastFailure>, cause: String) {
        webhook.set(cause);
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
            check.record_causes(self.causes());
            sleep(PERIOD).await;
        }
    }

    fn causes(&self) -> Vec<String> {
        self.0.lock().iter().filter_map(|webhook| webhook.upgrade()?.recent_cause()).collect()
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
        sleep(LastFailure::REPORTED_FOR).await;
        assert!(failing.causes().is_empty());
        failing.record(&webhook, "refused".into());
        assert_eq!(failing.causes(), ["refused"]);
        drop(webhook);
        assert!(failing.causes().is_empty());
    }
}
