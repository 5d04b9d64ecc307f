//! The authentication webhook, which receives a TokenReview for bearer tokens that no other authenticator accepts.
//!
//! Upstream: `staging/src/k8s.io/apiserver/plugin/pkg/authenticator/token/webhook`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use webhook_client::{CallError, ResponseCache, Webhook};

use crate::{TokenError, UserInfo};

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Deserialize)]
struct ReviewStatus {
    authenticated: Option<bool>,
    user: Option<User>,
    audiences: Option<Vec<String>>,
    error: Option<String>,
}

#[derive(Clone, Deserialize)]
struct User {
    username: Option<String>,
    uid: Option<String>,
    groups: Option<Vec<String>>,
    extra: Option<BTreeMap<String, Option<Vec<String>>>>,
}

pub struct TokenWebhook {
    webhook: Webhook,
    api_version: String,
    cache_ttl: Duration,
    cache: ResponseCache<ReviewStatus>,
}

impl TokenWebhook {
    /// Creates the authenticator. `version` is the TokenReview version, `v1` or `v1beta1`.
    pub fn new(webhook: Webhook, version: &str, cache_ttl: Duration) -> Self {
        Self {
            webhook,
            api_version: format!("authentication.k8s.io/{version}"),
            cache_ttl,
            cache: ResponseCache::default(),
        }
    }

    /// Asks the webhook to authenticate `token`. Returns the token's user, and the token's audiences if the webhook names any.
    pub(super) async fn authenticate(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<(UserInfo, Vec<String>), TokenError> {
        let review = json!({
            "kind": "TokenReview", "apiVersion": self.api_version, "metadata": {},
            "spec": {"token": token, "audiences": audiences}, "status": {"user": {}},
        });
        let (webhook, ttl, key) = (self.webhook.clone(), self.cache_ttl, review.to_string());
        let call = async move { Ok((webhook.review(&review, TIMEOUT).await?, ttl)) };
        let status = self.cache.get(&key, call).await.map_err(TokenError::Webhook)?;
        let user = status.user.filter(|_| status.authenticated == Some(true)).map(|user| UserInfo {
            name: user.username.unwrap_or_default(),
            uid: user.uid.unwrap_or_default(),
            groups: user.groups.unwrap_or_default(),
            extra: user.extra.into_iter().flatten().map(|(key, values)| (key, values.unwrap_or_default())).collect(),
            warning: None,
        });
        match user.filter(|user| !user.name.is_empty()) {
            Some(user) => Ok((user, status.audiences.unwrap_or_default())),
            None => Err(status.error.map_or(TokenError::Invalid, TokenError::Rejected)),
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        match self.webhook.failure()? {
            // How some webhooks reject a token, which anybody can provoke.
            CallError::Status(400 | 401 | 403) => None,
            error => Some(format!("{}: {error}", self.webhook)),
        }
    }
}

impl fmt::Debug for TokenWebhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (&self.webhook, &self.api_version, self.cache_ttl).fmt(f)
    }
}
