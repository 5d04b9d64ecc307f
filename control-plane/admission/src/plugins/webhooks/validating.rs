//! Validating webhooks are asked side by side; all must agree.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/webhook/validating`.

use api_machinery::Status;
use futures::future::join_all;

use super::Shared;
use super::configuration::Webhook;
use crate::interfaces::Attributes;
use crate::plugins::matching::Lookups;
use crate::plugins::versioned_attributes::VersionedAttributesCache;

/// Asks all webhooks that the write concerns.
///
/// # Errors
/// What the first webhook that refuses it says, or that one failed that must not.
pub(super) async fn run(
    shared: &Shared,
    webhooks: &[Webhook],
    write: &Attributes,
) -> Result<(), Status> {
    let interfaces = &*shared.interfaces;
    let lookups = Lookups::new(&*shared.reader, interfaces);
    let mut versioned_cache = VersionedAttributesCache::default();
    let mut calls = Vec::new();
    for webhook in webhooks {
        let Some(mapping) = webhook.criteria.matches(write, &lookups).await? else {
            continue;
        };
        let versioned = versioned_cache.get(interfaces, write, mapping).await?;
        if !webhook.matches_conditions(&shared.authorization, write, &versioned)? {
            continue;
        }
        let number = calls.len();
        let failed_open = move || {
            format!("failed-open.validating.webhook.admission.k8s.io/round_0_index_{number}")
        };
        calls.push(async move {
            let call = webhook.call(write, &versioned, false);
            let outcome = shared
                .dispatcher
                .run(webhook, write, failed_open, call)
                .await;
            outcome.map(drop)
        });
    }
    if calls.is_empty() {
        return Ok(());
    }
    let outcomes = flow_control::release_while(join_all(calls)).await;
    outcomes.into_iter().collect()
}
