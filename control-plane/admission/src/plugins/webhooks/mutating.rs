//! Calls mutating webhooks in sequence, so that each one sees the changes of those before it.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/webhook/mutating`.

use std::sync::Arc;

use api_machinery::{JsonPatch, Status, go_quote};
use serde_json::{Value, json};

use super::call::Failure;
use super::configuration::Webhook;
use super::review::Verdict;
use super::{MutatingWebhooks, Shared};
use crate::interfaces::{Attributes, ObjectInterfaces, ResourceMapping};
use crate::plugins::matching::{Lookups, request_mapping};
use crate::plugins::versioned_attributes::{VersionedAttributes, VersionedAttributesCache};
use crate::recorder::AuditLevel;

const PLUGIN: &str = MutatingWebhooks::NAME;
const DOMAIN: &str = "mutation.webhook.admission.k8s.io";
/// The size from which a webhook's patch is applied on a blocking thread, because applying it takes milliseconds.
const LARGE_PATCH_BYTES: usize = 64 << 10;

/// Calls all mutating webhooks that match the write, and applies their patches to the object.
///
/// # Errors
///
/// Returns the first denial, or the error of a webhook whose failure is not ignored.
pub(super) async fn run(shared: &Shared, webhooks: &[Arc<Webhook>], write: &mut Attributes) -> Result<(), Status> {
    write.reinvocation.enter(PLUGIN, write.object.as_ref());
    let interfaces = &*shared.interfaces;
    let lookups = Lookups::new(&*shared.reader, interfaces);
    let mut versioned_cache = VersionedAttributesCache::default();
    for (index, webhook) in webhooks.iter().enumerate() {
        if !write.reinvocation.wants(PLUGIN, &webhook.id) {
            continue;
        }
        let Some(mapping) = webhook.criteria.matches(write, &lookups).await? else {
            continue;
        };
        let versioned = versioned_cache.get(interfaces, write, mapping).await?;
        if !webhook.matches_conditions(&shared.authorization, write, &versioned)? {
            continue;
        }
        let invocation = Invocation { webhook, index };
        if let Some(object) = invocation.changed(shared, write, &versioned).await? {
            write.object = Some(object);
            write.reinvocation.changed(PLUGIN);
            versioned_cache.forget();
        }
        if webhook.reinvoke_if_needed {
            write.reinvocation.called(PLUGIN, &webhook.id);
        }
    }
    write.reinvocation.leave(PLUGIN, write.object.as_ref());
    Ok(())
}

/// A mutating webhook and its index in the list of all webhooks.
struct Invocation<'a> {
    webhook: &'a Webhook,
    index: usize,
}

impl Invocation<'_> {
    /// Calls the webhook and returns the mutated object, or `None` if the webhook does not change it.
    async fn changed(
        &self,
        shared: &Shared,
        write: &Attributes,
        versioned: &VersionedAttributes,
    ) -> Result<Option<Value>, Status> {
        let round = u8::from(write.reinvocation.is_reinvocation());
        let key = format!("round_{round}_index_{}", self.index);
        let call = async {
            let verdict = flow_control::release_while(self.webhook.call(write, versioned, true)).await?;
            let changed = patched(shared, write, versioned, &self.webhook.name, &verdict).await?;
            if !verdict.patch.is_empty() {
                self.annotate_patch(write, &key, &verdict.patch);
            }
            Ok(changed)
        };
        let failed_open = || format!("failed-open.{DOMAIN}/{key}");
        let outcome = shared.dispatcher.run(self.webhook, write, failed_open, call);
        let outcome = outcome.await;
        let mutated = matches!(outcome, Ok(Some(Some(_))));
        let value = || self.annotation(json!({"mutated": mutated}));
        let recorder = &write.recorder;
        recorder.annotate(AuditLevel::Metadata, &format!("{DOMAIN}/{key}"), value);
        outcome.map(Option::flatten)
    }

    fn annotate_patch(&self, write: &Attributes, key: &str, patch: &[u8]) {
        let key = format!("patch.webhook.admission.k8s.io/{key}");
        write.recorder.annotate(AuditLevel::Request, &key, || {
            let patch = api_machinery::parse_json(patch).map_or(Value::Null, |parsed| parsed.value);
            self.annotation(json!({"patch": patch, "patchType": "JSONPatch"}))
        });
    }

    fn annotation(&self, more: Value) -> String {
        let mut value = json!({"configuration": self.webhook.configuration, "webhook": self.webhook.name});
        for (key, part) in more.as_object().into_iter().flatten() {
            value[key] = part.clone();
        }
        value.to_string()
    }
}

/// Applies the webhook's patch to the object, and returns the result in the request's API version. Returns `None` if the patch changes
/// nothing.
async fn patched(
    shared: &Shared,
    write: &Attributes,
    versioned: &VersionedAttributes,
    webhook: &str,
    verdict: &Verdict,
) -> Result<Option<Value>, Failure> {
    if verdict.patch.is_empty() {
        return Ok(None);
    }
    let patch = JsonPatch::parse(&verdict.patch).map_err(|status| {
        let reason = format!("received undecodable patch in webhook response: {status}");
        Failure::of_webhook(503, reason)
    })?;
    if patch.is_empty() {
        return Ok(None);
    }
    let Some(object) = versioned.object(write) else {
        let why = format!(
            "admission webhook {} attempted to modify the object, which is not supported for this operation",
            go_quote(webhook)
        );
        return Err(Failure::Impossible(Status::internal_error(why)));
    };
    let interfaces = &shared.interfaces;
    let changed = if verdict.patch.len() < LARGE_PATCH_BYTES {
        applied(&**interfaces, &versioned.mapping, object, &patch)
    } else {
        let (interfaces, mapping, object) = (interfaces.clone(), versioned.mapping.clone(), object.clone());
        let work = move || applied(&*interfaces, &mapping, &object, &patch);
        let done = tokio::task::spawn_blocking(work).await;
        done.unwrap_or_else(|error| Err(Status::internal_error(error)))
    };
    let Some(changed) = changed.map_err(Failure::Impossible)? else {
        return Ok(None);
    };
    let own = request_mapping(write);
    let converted = interfaces.convert(changed, &versioned.mapping, &own).await;
    converted.map(Some).map_err(Failure::Impossible)
}

/// Applies a webhook's patch to the object. It then checks, prunes and defaults the result, as is done for an object that a client sends.
/// Returns `None` if the object is unchanged.
fn applied(
    interfaces: &dyn ObjectInterfaces,
    mapping: &ResourceMapping,
    object: &Value,
    patch: &JsonPatch,
) -> Result<Option<Value>, Status> {
    let changed = patch.try_apply(object);
    let mut changed = changed.map_err(Status::internal_error)?;
    interfaces.complete(mapping, &mut changed)?;
    Ok((changed != *object).then_some(changed))
}
