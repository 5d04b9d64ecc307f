//! The authenticators that an operator configures, and the task that keeps them current.
//!
//! Upstream: `pkg/kubeapiserver/options/authentication.go`.

use std::sync::Arc;
use std::time::Duration;

use config_files::Reloadable;
use futures::future::join_all;
use health::Health;

use super::{AuthenticationConfiguration, TokenFile, TokenWebhook};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The authenticators that an operator has configured. The default allows anonymous requests and adds no authenticator. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct AuthenticationOptions {
    pub configuration: Reloadable<AuthenticationConfiguration>,
    pub token_file: Reloadable<TokenFile>,
    pub webhook: Option<Arc<TokenWebhook>>,
}

impl AuthenticationOptions {
    /// Keeps authentication up to date: reloads the authentication configuration and the token file, and fetches the keys of the OIDC
    /// issuers. Failures are reported to `health`. Never returns.
    pub async fn maintain(&self, health: &Health) {
        tokio::join!(
            self.configuration.watch(health, "authentication-config"),
            self.token_file.watch(health, "token-auth-file"),
            self.watch_issuers(health),
            self.watch_webhook(health),
        );
    }

    async fn watch_issuers(&self, health: &Health) {
        if !self.configuration.has_file() && self.configuration.get().jwt.is_empty() {
            return;
        }
        let check =
            health.check("oidc", "check the issuer, its URL and its CA; keys that were fetched before stay in use");
        loop {
            let configuration = self.configuration.get();
            let issuers = configuration.jwt.iter().map(|jwt| jwt.keys.keep_current());
            check.record(&join_all(issuers).await.into_iter().collect::<Result<(), _>>());
            health::tick(CHECK_INTERVAL).await;
        }
    }

    async fn watch_webhook(&self, health: &Health) {
        let Some(webhook) = &self.webhook else { return };
        let check = health.check("authentication-webhook", "check the webhook and its kubeconfig");
        loop {
            check.record(&webhook.problem().map_or(Ok(()), Err));
            health::tick(CHECK_INTERVAL).await;
        }
    }
}
