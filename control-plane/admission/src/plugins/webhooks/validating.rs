//! Calls validating webhooks in parallel. All of them must allow the write.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/webhook/validating`.

use std::sync::Arc;

use api_machinery::Status;
use futures::future::join_all;

use super::Shared;
use super::configuration::Webhook;
use crate::interfaces::Attributes;
use crate::plugins::matching::Lookups;
use crate::plugins::versioned_attributes::VersionedAttributesCache;

/// Calls all validating webhooks that match the write.
///
/// # Errors
///
/// Returns the first denial, or the error of a webhook whose failure is not ignored.
pub(super) async fn run(shared: &Shared, webhooks: &[Arc<Webhook>], write: &Attributes) -> Result<(), Status> {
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
        let failed_open = move || format!("failed-open.validating.webhook.admission.k8s.io/round_0_index_{number}");
        calls.push(async move {
            let call = webhook.call(write, &versioned, false);
            let outcome = shared.dispatcher.run(webhook, write, failed_open, call).await;
            outcome.map(drop)
        });
    }
    if calls.is_empty() {
        return Ok(());
    }
    let outcomes = flow_control::release_while(join_all(calls)).await;
    outcomes.into_iter().collect()
}
