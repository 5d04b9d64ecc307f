//! Reports the admission webhooks that reject writes because they cannot be called.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use health::{Check, Health, LastFailure};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::webhook::WebhookServer;

const FIX: &str = "start the webhook's server, or correct or delete its configuration";
const PERIOD: Duration = Duration::from_secs(5);

pub(super) type IsStored = Box<dyn Fn() -> bool + Send + Sync>;

/// The last failure of one webhook, and what is needed to find out whether it lasts.
pub(super) struct WebhookHealth {
    pub last_failure: LastFailure,
    server: Arc<WebhookServer>,
    /// A deleted webhook is dropped only with the next write through this master, which may never come.
    is_stored: IsStored,
}

impl WebhookHealth {
    pub fn new(server: Arc<WebhookServer>, is_stored: IsStored) -> Arc<Self> {
        Arc::new(Self { last_failure: LastFailure::default(), server, is_stored })
    }

    async fn renew_failure(self: Arc<Self>) {
        if (self.is_stored)() {
            self.server.renew_failure(&self.last_failure).await;
        }
    }
}

/// The webhooks whose calls have failed lately. Each webhook owns its failure, which thus ends with its configuration.
/// Clones share the list.
#[derive(Clone, Default)]
pub(in crate::plugins) struct FailingWebhooks(Arc<Mutex<Vec<Weak<WebhookHealth>>>>);

impl FailingWebhooks {
    pub(super) fn record(&self, webhook: &Arc<WebhookHealth>, cause: String) {
        webhook.last_failure.set(cause);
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
        tokio::join!(self.keep_recording(&check), self.keep_renewing());
    }

    async fn keep_recording(&self, check: &Check) {
        loop {
            check.record_causes(self.causes());
            sleep(PERIOD).await;
        }
    }

    async fn keep_renewing(&self) {
        loop {
            sleep(WebhookServer::RENEW_INTERVAL).await;
            let mut renewals = Vec::new();
            for webhook in self.0.lock().iter().filter_map(Weak::upgrade) {
                renewals.push(webhook.renew_failure());
            }
            join_all(renewals).await;
        }
    }

    fn causes(&self) -> Vec<String> {
        self.0.lock().iter().filter_map(|webhook| webhook.upgrade()?.last_failure.recent_cause()).collect()
    }
}

#[cfg(test)]
mod tests {
    use api_client::fake::Objects;
    use dialer::Dialer;
    use features::Features;
    use serde_json::json;
    use tokio::time::timeout;

    use super::*;
    use crate::webhook::WebhookServers;

    fn dead_webhook(is_stored: bool) -> Arc<WebhookHealth> {
        let servers = WebhookServers::new(Arc::new(Dialer::new(Arc::new(Objects::default()))), Features::NEWEST);
        let server = servers.at(&json!({"service": {"namespace": "default", "name": "missing"}}));
        WebhookHealth::new(server, Box::new(move || is_stored))
    }

    #[tokio::test(start_paused = true)]
    async fn dead_webhook_is_reported_without_further_calls_while_it_is_configured() {
        for (is_stored, problems) in [(true, 1), (false, 0)] {
            let failing = FailingWebhooks::default();
            let health = Health::default();
            let webhook = dead_webhook(is_stored);
            failing.record(&webhook, "refused".into());
            timeout(3 * LastFailure::REPORTED_FOR, failing.report(&health)).await.expect_err("it never returns");
            assert_eq!(health.problems().len(), problems);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failing_webhook_is_reported_once_until_its_failure_is_old_or_it_is_deleted() {
        let failing = FailingWebhooks::default();
        let webhook = dead_webhook(true);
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
