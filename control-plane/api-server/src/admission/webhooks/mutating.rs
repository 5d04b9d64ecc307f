//! Mutating webhooks are asked one after the other: each sees what those before it made of the object.

use api_machinery::{JsonPatch, Status, go_quote};
use serde_json::{Value, json};

use super::call::Failure;
use super::configuration::Webhook;
use super::review::Verdict;
use super::{MutatingWebhooks, Shared};
use crate::admission::matching::{Lookups, own_form};
use crate::admission::shown::{AllShown, Shown};
use crate::flow;
use crate::notes::Audited;
use crate::plugin::{Attributes, Forms, ServedForm};

const PLUGIN: &str = MutatingWebhooks::NAME;
const DOMAIN: &str = "mutation.webhook.admission.k8s.io";
/// Bytes of a patch from which on to apply it takes milliseconds.
const LARGE_PATCH_BYTES: usize = 64 << 10;

/// Asks all webhooks that the write concerns, and changes the object as they say.
///
/// # Errors
/// What the first webhook that refuses it says, or that one failed that must not.
pub(super) async fn run(
    shared: &Shared,
    webhooks: &[Webhook],
    write: &mut Attributes,
) -> Result<(), Status> {
    write.rounds.enter(PLUGIN, write.object.as_ref());
    let forms = &*shared.forms;
    let lookups = Lookups::new(&*shared.reader, forms);
    let mut all_shown = AllShown::default();
    for (index, webhook) in webhooks.iter().enumerate() {
        if !write.rounds.wants(PLUGIN, &webhook.id) {
            continue;
        }
        let Some(form) = webhook.criteria.matches(write, &lookups).await? else {
            continue;
        };
        let shown = all_shown.get(forms, write, form).await?;
        if !webhook.is_meant(&shared.authorization, write, &shown)? {
            continue;
        }
        let place = Place { webhook, index };
        if let Some(object) = place.changed(shared, write, &shown).await? {
            write.object = Some(object);
            write.rounds.changed(PLUGIN);
            all_shown.forget();
        }
        if webhook.is_asked_again {
            write.rounds.called(PLUGIN, &webhook.id);
        }
    }
    write.rounds.leave(PLUGIN, write.object.as_ref());
    Ok(())
}

/// A webhook and where it stands among all.
struct Place<'a> {
    webhook: &'a Webhook,
    index: usize,
}

impl Place<'_> {
    /// The object as the webhook wants it; none if it leaves it as it is.
    async fn changed(
        &self,
        shared: &Shared,
        write: &Attributes,
        shown: &Shown,
    ) -> Result<Option<Value>, Status> {
        let round = u8::from(write.rounds.is_second());
        let key = format!("round_{round}_index_{}", self.index);
        let call = async {
            let verdict = flow::lend(self.webhook.ask(write, shown, true)).await?;
            let changed = patched(shared, write, shown, &self.webhook.name, &verdict).await?;
            if !verdict.patch.is_empty() {
                self.annotate_patch(write, &key, &verdict.patch);
            }
            Ok(changed)
        };
        let failed_open = || format!("failed-open.{DOMAIN}/{key}");
        let outcome = shared.caller.run(self.webhook, write, failed_open, call);
        let outcome = outcome.await;
        let mutated = matches!(outcome, Ok(Some(Some(_))));
        let value = || self.annotation(json!({"mutated": mutated}));
        let notes = &write.notes;
        notes.annotate(Audited::Metadata, &format!("{DOMAIN}/{key}"), value);
        outcome.map(Option::flatten)
    }

    fn annotate_patch(&self, write: &Attributes, key: &str, patch: &[u8]) {
        let key = format!("patch.webhook.admission.k8s.io/{key}");
        write.notes.annotate(Audited::Request, &key, || {
            let patch = api_machinery::parse_json(patch).map_or(Value::Null, |parsed| parsed.value);
            self.annotation(json!({"patch": patch, "patchType": "JSONPatch"}))
        });
    }

    fn annotation(&self, more: Value) -> String {
        let mut value =
            json!({"configuration": self.webhook.configuration, "webhook": self.webhook.name});
        for (key, part) in more.as_object().into_iter().flatten() {
            value[key] = part.clone();
        }
        value.to_string()
    }
}

/// The object with the webhook's patch, in the request's version; none if that changes nothing.
async fn patched(
    shared: &Shared,
    write: &Attributes,
    shown: &Shown,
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
    let Some(object) = shown.object(write) else {
        let why = format!(
            "admission webhook {} attempted to modify the object, which is not supported for this operation",
            go_quote(webhook)
        );
        return Err(Failure::Impossible(Status::internal_error(why)));
    };
    let forms = &shared.forms;
    let changed = match verdict.patch.len() < LARGE_PATCH_BYTES {
        true => applied(&**forms, &shown.form, object, &patch),
        false => {
            let (forms, form, object) = (forms.clone(), shown.form.clone(), object.clone());
            let work = move || applied(&*forms, &form, &object, &patch);
            let done = tokio::task::spawn_blocking(work).await;
            done.unwrap_or_else(|error| Err(Status::internal_error(error)))
        }
    };
    let Some(changed) = changed.map_err(Failure::Impossible)? else {
        return Ok(None);
    };
    let own = own_form(write);
    let converted = forms.convert(changed, &shown.form, &own).await;
    converted.map(Some).map_err(Failure::Impossible)
}

/// The patched object as a client's object is after decoding.
fn applied(
    forms: &dyn Forms,
    form: &ServedForm,
    object: &Value,
    patch: &JsonPatch,
) -> Result<Option<Value>, Status> {
    let changed = patch.try_apply(object);
    let mut changed = changed.map_err(Status::internal_error)?;
    forms.complete(form, &mut changed)?;
    Ok((changed != *object).then_some(changed))
}
