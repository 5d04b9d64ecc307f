//! Legacy service-account tokens: they do not expire, and are valid while the Secret that holds them is there.
//!
//! Their use is recorded in a label of the Secret, once a day.
//!
//! Upstream: `pkg/serviceaccount/legacy.go`.

use std::collections::HashSet;
use std::sync::OnceLock;

use api_client::{Client, Verb};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use parking_lot::Mutex;
use pki::{KeyError, TokenKeys};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ServiceAccountTokens;
use super::verify::{TokenError, service_account_groups, service_account_user};
use crate::identity::UserInfo;

const ISSUER: &str = "kubernetes/serviceaccount";
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
const AUTO_GENERATED: &str = "Use tokens from the TokenRequest API or manually created secret-based tokens instead of \
                              auto-generated secret-based tokens.";

#[derive(Serialize, Deserialize)]
struct LegacyClaims {
    iss: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    namespace: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    account: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    uid: String,
    sub: String,
}

/// The identity that a legacy token carries: its service account and its Secret.
#[derive(Clone, Copy, Debug)]
pub struct LegacyToken<'a> {
    pub namespace: &'a str,
    /// The name of the service account.
    pub account: &'a str,
    pub uid: &'a str,
    /// The Secret that holds the token.
    pub secret: &'a str,
}

impl LegacyToken<'_> {
    /// Signs a token that does not expire, for a Secret of type `kubernetes.io/service-account-token`.
    ///
    /// # Errors
    ///
    /// Fails if the key cannot sign.
    pub fn sign(self, keys: &TokenKeys) -> Result<String, KeyError> {
        keys.sign(&LegacyClaims {
            iss: ISSUER.into(),
            namespace: self.namespace.into(),
            secret: self.secret.into(),
            account: self.account.into(),
            uid: self.uid.into(),
            sub: service_account_user(self.namespace, self.account),
        })
    }
}

/// Records on their Secrets when legacy tokens were last used. It does nothing until it is given a client.
#[derive(Default)]
pub(super) struct UsageTracker {
    client: OnceLock<Client>,
    /// The current date, and the token Secrets that have already been labelled as used on that date. This prevents a frequently used token
    /// from being recorded again before the new label appears in the cache.
    recorded: Mutex<(String, HashSet<String>)>,
}

impl ServiceAccountTokens {
    /// Starts tracking the use of legacy tokens. When such a token is used, this is recorded on its Secret through `client`.
    pub fn track_legacy_tokens(&self, client: Client) {
        // Only the start sets it, once.
        let _ = self.0.usage.client.set(client);
    }

    /// Authenticates a legacy service account token, as `authenticate` does for other tokens. Returns the user and the audiences in
    /// `target` for which the token is valid, which can only be the API server's own audiences. Returns `None` if the token is not a legacy
    /// token.
    pub(super) fn authenticate_legacy(
        &self,
        token: &str,
        target: &[String],
        now: Timestamp,
    ) -> Option<Result<(UserInfo, Vec<String>), TokenError>> {
        let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
        let claims: LegacyClaims = serde_json::from_slice(&payload).ok()?;
        if claims.iss != ISSUER {
            return None;
        }
        Some(self.check_legacy(token, &claims, now).and_then(|user| {
            let own = self.accepted_audiences();
            let good_for: Vec<_> = target.iter().filter(|a| own.contains(a)).cloned().collect();
            if good_for.is_empty() {
                Err(TokenError::Audience { token: own.to_vec(), target: target.to_vec() })
            } else {
                Ok((user, good_for))
            }
        }))
    }

    fn check_legacy(&self, token: &str, claims: &LegacyClaims, now: Timestamp) -> Result<UserInfo, TokenError> {
        let name = service_account_user(&claims.namespace, &claims.account);
        if claims.sub != name || claims.secret.is_empty() || !self.keys().any(|keys| keys.has_signed(token)) {
            return Err(TokenError::Invalid);
        }
        let is_deleting = |object: &Value| !object["metadata"]["deletionTimestamp"].is_null();
        let find = |plural, name| self.0.reader.get("", plural, &claims.namespace, name);
        let secret =
            find("secrets", &claims.secret).filter(|secret| !is_deleting(secret)).ok_or(TokenError::Invalidated)?;
        let held = secret["data"]["token"].as_str().unwrap_or_default();
        let held = STANDARD.decode(held).unwrap_or_default();
        aws_lc_rs::constant_time::verify_slices_are_equal(&held, token.as_bytes())
            .map_err(|_| TokenError::Invalidated)?;
        let account = find("serviceaccounts", &claims.account)
            .ok_or_else(|| TokenError::NoServiceAccount(claims.account.clone()))?;
        if is_deleting(&account) || account["metadata"]["uid"] != claims.uid {
            return Err(TokenError::Deleted(format!("{}/{}", claims.namespace, claims.account)));
        }
        self.0.usage.record_use(&secret, now);
        if !secret["metadata"]["labels"][INVALID_SINCE].is_null() {
            tracing::warn!(
                namespace = claims.namespace,
                secret = claims.secret,
                "rejected a legacy service account token that is marked invalid; remove the label {INVALID_SINCE} from its Secret to allow it for now"
            );
            return Err(TokenError::Invalidated);
        }
        let is_generated = account["secrets"].as_array().into_iter().flatten().any(|one| one["name"] == claims.secret);
        Ok(UserInfo {
            warning: is_generated.then_some(AUTO_GENERATED),
            name,
            uid: claims.uid.clone(),
            groups: service_account_groups(&claims.namespace).into(),
            ..UserInfo::default()
        })
    }
}

impl UsageTracker {
    fn record_use(&self, secret: &Value, now: Timestamp) {
        let today = now.to_zoned(TimeZone::UTC).date();
        let tomorrow = today.saturating_add(1.day()).to_string();
        let today = today.to_string();
        let metadata = &secret["metadata"];
        // Another server's clock may be ahead.
        if [&today, &tomorrow].iter().any(|day| metadata["labels"][LAST_USED] == **day) {
            return;
        }
        let Some(client) = self.client.get().cloned() else {
            return;
        };
        let text = |field: &str| metadata[field].as_str().unwrap_or_default().to_owned();
        {
            let mut recorded = self.recorded.lock();
            if recorded.0 != today {
                *recorded = (today.clone(), HashSet::new());
            }
            if !recorded.1.insert(text("uid")) {
                return;
            }
        }
        let path = format!("/api/v1/namespaces/{}/secrets/{}", text("namespace"), text("name"));
        let patch = json!({"metadata": {"uid": text("uid"), "labels": {LAST_USED: today}}});
        tokio::spawn(async move {
            let body = patch.to_string().into();
            let content_type = "application/merge-patch+json";
            if let Err(status) = client.raw(Verb::Patch, path, content_type, body).await {
                tracing::debug!(%status, "failed to record the use of a legacy service account token");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_client::fake::{Calls, Objects};

    use super::*;
    use crate::tokens::TokenConfig;

    const TODAY: &str = "2026-06-01T12:00:00Z";

    fn account(uid: &str) -> Value {
        json!({"metadata": {"namespace": "a", "name": "ci", "uid": uid}})
    }

    fn secret(token: &str, labels: Value) -> Value {
        json!({"metadata": {"namespace": "a", "name": "s", "uid": "s", "labels": labels},
            "data": {"token": STANDARD.encode(token)}})
    }

    fn tokens() -> (Arc<Objects>, ServiceAccountTokens, String) {
        let pem = rcgen::KeyPair::generate().expect("key").serialize_pem();
        let keys = TokenKeys::from_pems(&[pem]).expect("key");
        let token = LegacyToken { namespace: "a", account: "ci", uid: "u", secret: "s" }.sign(&keys);
        let token = token.expect("signed");
        let objects = Arc::new(Objects::default());
        objects.put("", "serviceaccounts", account("u"));
        objects.put("", "secrets", secret(&token, json!({})));
        let config = TokenConfig::new("https://i", "", Default::default());
        let tokens = ServiceAccountTokens::new(config, keys, objects.clone());
        (objects, tokens, token)
    }

    #[tokio::test]
    async fn a_legacy_token_is_valid_while_its_secret_holds_it() {
        let (objects, tokens, token) = tokens();
        let now: Timestamp = TODAY.parse().expect("a time");
        let check = |token: &str, audiences: &[String]| {
            let response = tokens.authenticate(token, audiences, now).expect("ours");
            response.map(|(user, _)| user.name)
        };
        assert_eq!(check(&token, &[]), Ok("system:serviceaccount:a:ci".into()));
        let vault = check(&token, &["vault".into()]);
        assert!(matches!(vault, Err(TokenError::Audience { .. })));
        let (_, _, foreign) = self::tokens();
        assert_eq!(check(&foreign, &[]), Err(TokenError::Invalid));
        objects.put("", "secrets", secret("another", json!({})));
        assert_eq!(check(&token, &[]), Err(TokenError::Invalidated));
        objects.put("", "secrets", secret(&token, json!({INVALID_SINCE: "2026-01-01"})));
        assert_eq!(check(&token, &[]), Err(TokenError::Invalidated));
        let mut deleted = secret(&token, json!({}));
        deleted["metadata"]["deletionTimestamp"] = TODAY.into();
        objects.put("", "secrets", deleted);
        assert_eq!(check(&token, &[]), Err(TokenError::Invalidated));
        objects.remove("", "secrets", "a", "s");
        assert_eq!(check(&token, &[]), Err(TokenError::Invalidated));
        objects.put("", "secrets", secret(&token, json!({})));
        assert!(check(&token, &[]).is_ok());
        objects.put("", "serviceaccounts", account("recreated"));
        assert!(matches!(check(&token, &[]), Err(TokenError::Deleted(_))));
    }

    #[tokio::test]
    async fn the_use_of_a_legacy_service_account_token_is_recorded_once_a_day() {
        let (_, tokens, token) = tokens();
        let calls = Arc::new(Calls::default());
        let user = api_client::User::component("system:apiserver");
        tokens.track_legacy_tokens(Client::new(calls.clone(), user));
        let mut recorded = Vec::new();
        for day in [TODAY, TODAY, "2026-06-02T00:00:00Z"] {
            let now = day.parse().expect("a time");
            tokens.authenticate(&token, &[], now).expect("ours").expect("good");
            tokio::task::yield_now().await;
            recorded.extend(calls.take());
        }
        let days: Vec<_> = recorded.iter().map(|(_, body)| body["metadata"]["labels"][LAST_USED].as_str()).collect();
        assert_eq!(days, [Some("2026-06-01"), Some("2026-06-02")]);
    }

    #[tokio::test]
    async fn only_a_token_whose_secret_is_listed_by_its_service_account_gets_a_warning() {
        let (objects, tokens, token) = tokens();
        for (listed, expected) in [("other", None), ("s", Some(AUTO_GENERATED))] {
            let mut account = account("u");
            account["secrets"] = json!([{"name": listed}]);
            objects.put("", "serviceaccounts", account);
            let (user, _) = tokens.authenticate(&token, &[], Timestamp::now()).expect("ours").expect("good");
            assert_eq!(user.warning, expected);
        }
    }
}
