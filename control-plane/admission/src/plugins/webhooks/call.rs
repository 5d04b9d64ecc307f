//! Makes one call to a webhook. The outcome is a response, a rejection, or a failure that the webhook's `failurePolicy` may ignore.

use std::time::{Duration, Instant};

use api_machinery::{Status, go_quote, qualified_name_errors};
use auth::Authorization;

use super::configuration::Webhook;
use super::failing::FailingWebhooks;
use super::review::{self, Verdict};
use crate::interfaces::Attributes;
use crate::metrics::{self, WebhookCall};
use crate::plugins::activation::ActivationSource;
use crate::plugins::forbid;
use crate::plugins::versioned_attributes::VersionedAttributes;
use crate::recorder::AuditLevel;

/// The reason why a webhook call did not allow the write.
#[derive(Debug)]
pub(super) enum Failure {
    /// The call failed. The webhook's `failurePolicy` decides whether the write continues.
    Webhook { code: u16, reason: String },
    /// The webhook denied the write.
    Denied(Status),
    /// The webhook could not be called, or its response cannot be applied.
    Impossible(Status),
}

impl Failure {
    pub fn of_webhook(code: u16, reason: impl Into<String>) -> Self {
        Self::Webhook { code, reason: reason.into() }
    }
}

/// Calls the webhooks of one admission plugin, either the mutating or the validating one.
pub(super) struct Dispatcher {
    /// The metric label for the admission phase: `admit` or `validating`.
    step: &'static str,
    failing: FailingWebhooks,
}

impl Dispatcher {
    pub fn new(step: &'static str, failing: FailingWebhooks) -> Self {
        Self { step, failing }
    }

    /// Runs a webhook call, records its metrics, and applies the webhook's `failurePolicy`. Returns `None` if the call failed but the
    /// policy lets the write continue. In that case it adds an audit annotation, and calls `failed_open` to get the annotation's key.
    ///
    /// # Errors
    ///
    /// Returns the error to send to the client if the write is rejected.
    pub async fn run<T>(
        &self,
        webhook: &Webhook,
        write: &Attributes,
        failed_open: impl FnOnce() -> String,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Option<T>, Status> {
        let started = Instant::now();
        let outcome = call.await;
        let took = started.elapsed();
        let call = WebhookCall { name: &webhook.name, step: self.step, operation: write.operation.as_str() };
        if matches!(outcome, Ok(_) | Err(Failure::Denied(_))) {
            webhook.health.last_failure.clear();
        }
        match outcome {
            Ok(value) => {
                metrics::called(call, took, 200, false);
                Ok(Some(value))
            }
            Err(Failure::Denied(status)) => {
                metrics::called(call, took, status.code, true);
                metrics::rejected(call, "no_error", status.code);
                Err(status)
            }
            Err(Failure::Impossible(status)) => {
                metrics::called(call, took, 0, true);
                metrics::rejected(call, "apiserver_internal_error", 0);
                Err(status)
            }
            Err(Failure::Webhook { code, reason }) => {
                let rejected = !webhook.ignores_failures;
                metrics::called(call, took, code, rejected);
                let name = go_quote(&webhook.name);
                let Attributes { resource, namespace, name: object, .. } = write;
                tracing::warn!(
                    webhook = webhook.name,
                    resource,
                    namespace,
                    name = object,
                    reason,
                    rejected,
                    "failed calling admission webhook"
                );
                if rejected {
                    metrics::rejected(call, "calling_webhook_error", code);
                    let why = format!("failed calling webhook {name}: {reason}");
                    let cause = format!("the configuration {} rejects writes: {why}", webhook.configuration);
                    // A client's own short timeout says nothing about the webhook.
                    if write.deadline.is_none_or(|deadline| Instant::now() < deadline) {
                        self.failing.record(&webhook.health, cause);
                    }
                    return Err(Status::internal_error(why));
                }
                metrics::failed_open(call);
                let recorder = &write.recorder;
                recorder.annotate(AuditLevel::Metadata, &failed_open(), || webhook.name.clone());
                Ok(None)
            }
        }
    }
}

impl Webhook {
    /// Returns whether the webhook's `matchConditions` hold for a write that its rules and selectors match.
    ///
    /// # Errors
    ///
    /// Returns 403 if they cannot be evaluated and the `failurePolicy` does not ignore that.
    pub fn matches_conditions(
        &self,
        authorization: &Authorization,
        write: &Attributes,
        versioned: &VersionedAttributes,
    ) -> Result<bool, Status> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let source = ActivationSource::new(authorization, write, versioned);
        let activation = source.activation(self.conditions.reads, None);
        match self.conditions.hold(&activation) {
            Ok(holds) => Ok(holds),
            Err(_) if self.ignores_failures => Ok(false),
            Err(reason) => Err(forbid(write, reason)),
        }
    }

    /// Sends the review of a write, and records the response's warnings and audit annotations.
    pub async fn call(
        &self,
        write: &Attributes,
        versioned: &VersionedAttributes,
        mutating: bool,
    ) -> Result<Verdict, Failure> {
        if write.dry_run && self.has_no_side_effects != Some(true) {
            return Err(self.no_dry_run());
        }
        let version = self.review.ok_or_else(|| {
            let why = "could not create admission objects: webhook does not accept known AdmissionReview versions \
                       (v1, v1beta1)";
            Failure::of_webhook(400, why)
        })?;
        let uid = api_machinery::new_uid();
        let review_request = review::review_request(version, &uid, write, versioned);
        let timeout = self.call_timeout(write)?;
        let result = self.server.post(review_request.into(), timeout).await;
        let reply = result.map_err(|error| {
            let reason = format!("failed to call webhook: {error}");
            Failure::of_webhook(error.code, reason)
        })?;
        let verdict = if reply.is_large() {
            let read = move || review::verdict(version, &uid, mutating, &reply.body);
            let read = tokio::task::spawn_blocking(read).await;
            read.unwrap_or_else(|error| Err(error.to_string()))
        } else {
            review::verdict(version, &uid, mutating, &reply.body)
        };
        let verdict = verdict.map_err(|reason| {
            let reason = format!("received invalid webhook response: {reason}");
            Failure::of_webhook(503, reason)
        })?;
        self.record(write, &verdict);
        if verdict.allowed { Ok(verdict) } else { Err(Failure::Denied(review::denied(&self.name, verdict.result))) }
    }

    fn no_dry_run(&self) -> Failure {
        if self.has_no_side_effects.is_none() {
            return Failure::of_webhook(400, "Webhook SideEffects is nil");
        }
        let name = go_quote(&self.name);
        let why = format!("admission webhook {name} does not support dry run");
        Failure::Impossible(Status::bad_request(why))
    }

    /// Returns the timeout for calling the webhook, limited to the time that the request has left.
    fn call_timeout(&self, write: &Attributes) -> Result<Duration, Failure> {
        let left = match write.deadline {
            Some(deadline) => deadline.saturating_duration_since(Instant::now()),
            None => Duration::MAX,
        };
        if left.is_zero() {
            Err(Failure::Impossible(Status::timeout("request did not complete within requested timeout", 0)))
        } else {
            Ok(self.timeout.min(left))
        }
    }

    fn record(&self, write: &Attributes, verdict: &Verdict) {
        for (key, value) in &verdict.audit_annotations {
            let key = format!("{}/{key}", self.name);
            if qualified_name_errors(&key).is_empty() {
                write.recorder.annotate(AuditLevel::Metadata, &key, || value.clone())
            } else {
                tracing::warn!(key, "dropped an invalid audit annotation of an admission webhook")
            }
        }
        for sentence in &verdict.warnings {
            write.recorder.warn(sentence.as_str());
        }
    }
}
