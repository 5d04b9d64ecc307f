//! Cleans up the legacy tokens that old versions of Kubernetes generated for every account. A token unused for a year is marked as invalid,
//! and deleted after another year. Manually created tokens stay.

use std::sync::Arc;
use std::time::Duration;

use api_client::{DeleteOptions, Informer, ObjectKey, Patch, is_conflict, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, ServiceAccount};
use k8s_openapi::jiff::civil::Date;
use k8s_openapi::jiff::tz::TimeZone;
use k8s_openapi::jiff::{SignedDuration, Timestamp, ToSpan};
use serde_json::{Value, json};

use super::{ACCOUNT_NAME, TOKEN_TYPE, is_account_token, is_token_of, lists_secret};
use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;
use crate::support::Meta;

const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The time without use after which a legacy token counts as unneeded.
const UNUSED: SignedDuration = SignedDuration::from_hours(365 * 24);
/// The namespace and name of the ConfigMap that records since when the API server tracks the use of tokens.
const TRACKING: (&str, &str) = ("kube-system", "kube-apiserver-legacy-service-account-token-tracking");
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

/// Starts the cleaner of unused tokens. Its queue has a single key, which is requeued every day.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    queue.add(ObjectKey::default());
    Arc::new(UnusedTokens {
        context: context.clone(),
        queue: queue.clone(),
        secrets: context.informers.secrets(TOKEN_TYPE),
        accounts: context.informer(),
        pods: context.informer(),
    })
}

struct UnusedTokens {
    context: Context,
    queue: Queue,
    secrets: Informer<Secret>,
    accounts: Informer<ServiceAccount>,
    pods: Informer<Pod>,
}

#[dyn_async]
impl Controller for UnusedTokens {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let now = self.context.now();
        let mut outcome = Ok(());
        if self.has_tracked_long_enough(now).await? {
            for secret in self.secrets.iter() {
                if self.is_generated(&secret) && !self.is_mentioned(&secret) {
                    // A Secret that cannot be written does not keep the others valid.
                    outcome = outcome.and(self.retire(&secret, now).await);
                }
            }
        }
        self.queue.add_after(key.clone(), INTERVAL);
        outcome
    }
}

impl UnusedTokens {
    async fn has_tracked_long_enough(&self, now: Timestamp) -> Outcome<bool> {
        let (namespace, name) = TRACKING;
        let map: ConfigMap = match self.context.client.get(Some(namespace), name).await {
            Err(status) if is_not_found(&status) => return Ok(false),
            result => result?,
        };
        let since = map.data.as_ref().and_then(|data| data.get("since"));
        let since: Option<Date> = since.and_then(|since| since.parse().ok());
        // The day on which it began does not count.
        let from = since.and_then(|day| day.checked_add(1.day()).ok());
        Ok(from.is_some_and(|from| from <= date(now - UNUSED)))
    }

    /// Returns whether a legacy service account token was generated automatically, which is the case if its ServiceAccount lists the
    /// token's Secret.
    fn is_generated(&self, secret: &Secret) -> bool {
        let Some(name) = secret.annotation(ACCOUNT_NAME) else {
            return false;
        };
        let account = self.accounts.get(&ObjectKey::new(secret.namespace(), name));
        is_account_token(secret)
            && account.is_some_and(|account| is_token_of(secret, &account) && lists_secret(&account, secret))
    }

    /// Returns whether the Secret's name appears anywhere in a pod. Keeping one token too many is better than deleting one that is needed.
    fn is_mentioned(&self, secret: &Secret) -> bool {
        let mut pods = self.pods.iter_namespace(secret.namespace());
        pods.any(|pod| mentions(&json!(pod.spec), secret.name()))
    }

    async fn retire(&self, secret: &Secret, now: Timestamp) -> Outcome {
        let client = &self.context.client;
        let (namespace, name) = (Some(secret.namespace()), secret.name());
        let result = match verdict(secret, now) {
            Verdict::Keep => return Ok(()),
            Verdict::Mark => {
                let labels = json!({INVALID_SINCE: date(now).to_string()});
                let patch = json!({"metadata": {"uid": secret.uid(), "labels": labels}});
                let result = client.patch::<Secret>(namespace, name, "", &Patch::Merge(patch)).await;
                result.map(drop)
            }
            Verdict::Delete => {
                let options = DeleteOptions {
                    resource_version: secret.metadata.resource_version.clone(),
                    ..DeleteOptions::default()
                };
                client.delete::<Secret>(namespace, name, &options).await
            }
        };
        match result {
            Err(status) if !is_conflict(&status) && !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

fn mentions(value: &Value, text: &str) -> bool {
    match value {
        Value::String(found) => found == text,
        Value::Array(items) => items.iter().any(|item| mentions(item, text)),
        Value::Object(fields) => fields.values().any(|field| mentions(field, text)),
        _ => false,
    }
}

fn date(at: Timestamp) -> Date {
    at.to_zoned(TimeZone::UTC).date()
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Keep,
    Mark,
    Delete,
}

/// Decides whether to keep an auto-generated service account token Secret that no pod refers to, to mark it as invalid, or to delete it.
fn verdict(secret: &Secret, now: Timestamp) -> Verdict {
    let limit = date(now - UNUSED);
    let day = |label: &str| secret.labels().get(label).map(|day| day.parse::<Date>());
    let was_used = match day(LAST_USED) {
        Some(Ok(day)) => day >= limit,
        // When it was used cannot be told.
        Some(Err(_)) => true,
        None => false,
    };
    if secret.is_deleting() || secret.created() >= now - UNUSED || was_used {
        return Verdict::Keep;
    }
    match day(INVALID_SINCE) {
        Some(Ok(since)) if since >= limit => Verdict::Keep,
        Some(Ok(_)) => Verdict::Delete,
        _ => Verdict::Mark,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_legacy_tokens_are_marked_invalid_and_later_deleted() {
        let now: Timestamp = "2026-06-01T12:00:00Z".parse().expect("a time");
        let check = |created: &str, labels: Value, expect: Verdict| {
            let secret = json!({"metadata": {"creationTimestamp": created, "labels": labels}});
            let secret: Secret = serde_json::from_value(secret).expect("a secret");
            assert_eq!(verdict(&secret, now), expect, "{created} {labels}");
        };
        let (old, new) = ("2020-01-01T00:00:00Z", "2026-01-01T00:00:00Z");
        check(new, json!({}), Verdict::Keep);
        check(old, json!({}), Verdict::Mark);
        check(old, json!({LAST_USED: "2026-05-30"}), Verdict::Keep);
        check(old, json!({LAST_USED: "yesterday"}), Verdict::Keep);
        check(old, json!({LAST_USED: "2024-05-30"}), Verdict::Mark);
        check(old, json!({INVALID_SINCE: "2026-05-30"}), Verdict::Keep);
        check(old, json!({LAST_USED: "2025-06-01"}), Verdict::Keep);
        check(old, json!({INVALID_SINCE: "2025-06-01"}), Verdict::Keep);
        let marked = |used: &str| json!({LAST_USED: used, INVALID_SINCE: "2025-05-30"});
        check(old, marked("2024-05-30"), Verdict::Delete);
        check(old, marked("2026-05-30"), Verdict::Keep);
        check(old, json!({INVALID_SINCE: "soon"}), Verdict::Mark);
        check(old, json!({INVALID_SINCE: "2025-05-30"}), Verdict::Delete);
    }

    #[test]
    fn token_cleaner_finds_a_secret_name_even_if_it_is_nested_deep_in_a_pod_spec() {
        let spec = json!({"volumes": [{"projected": {"sources": [{"secret": {"name": "a"}}]}}]});
        assert!(mentions(&spec, "a") && !mentions(&spec, "b"));
    }
}
