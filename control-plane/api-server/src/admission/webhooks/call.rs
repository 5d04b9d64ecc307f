//! One call of a webhook, and what comes of it: an answer, a refusal, or a failure that its policy lets pass or not.

use std::time::{Duration, Instant};

use api_machinery::{Status, go_quote, qualified_name_errors};

use super::configuration::Webhook;
use super::review::{self, Verdict};
use crate::admission::forbid;
use crate::admission::shown::Shown;
use crate::admission::situation::Situation;
use crate::authz::Authorization;
use crate::metrics::{AdmissionMetrics, WebhookCall};
use crate::notes::Audited;
use crate::plugin::Attributes;

/// Why a call did not end in a yes.
#[derive(Debug)]
pub(super) enum Failure {
    /// The webhook did not do its part: its `failurePolicy` decides.
    Webhook { code: u16, reason: String },
    /// It refused the write.
    Denied(Status),
    /// It was not asked, or its answer cannot be carried out.
    Impossible(Status),
}

impl Failure {
    pub fn of_webhook(code: u16, reason: impl Into<String>) -> Self {
        Self::Webhook {
            code,
            reason: reason.into(),
        }
    }
}

/// Makes the calls of one plugin.
pub(super) struct Caller {
    /// `admit` or `validating`, as metrics name it.
    step: &'static str,
    metrics: AdmissionMetrics,
}

impl Caller {
    pub fn new(step: &'static str, metrics: AdmissionMetrics) -> Self {
        Self { step, metrics }
    }

    /// Runs a call, counts it, and applies the webhook's `failurePolicy`. None where the write goes on without an answer;
    /// `failed_open` is the annotation that then tells the audit log.
    ///
    /// # Errors
    /// What the client is told where the write does not go on.
    pub async fn run<T>(
        &self,
        webhook: &Webhook,
        write: &Attributes,
        failed_open: impl FnOnce() -> String,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Option<T>, Status> {
        let started = Instant::now();
        let outcome = call.await;
        let (took, metrics) = (started.elapsed(), &self.metrics);
        let call = WebhookCall {
            name: &webhook.name,
            step: self.step,
            operation: write.operation.as_str(),
        };
        match outcome {
            Ok(answer) => {
                metrics.called(call, took, 200, false);
                Ok(Some(answer))
            }
            Err(Failure::Denied(status)) => {
                metrics.called(call, took, status.code, true);
                metrics.rejected(call, "no_error", status.code);
                Err(status)
            }
            Err(Failure::Impossible(status)) => {
                metrics.called(call, took, 0, true);
                metrics.rejected(call, "apiserver_internal_error", 0);
                Err(status)
            }
            Err(Failure::Webhook { code, reason }) => {
                let rejected = !webhook.ignores_failures;
                metrics.called(call, took, code, rejected);
                let name = go_quote(&webhook.name);
                tracing::warn!(webhook = webhook.name, reason, rejected, "a webhook failed");
                if rejected {
                    metrics.rejected(call, "calling_webhook_error", code);
                    let why = format!("failed calling webhook {name}: {reason}");
                    return Err(Status::internal_error(why));
                }
                metrics.failed_open(call);
                let notes = &write.notes;
                notes.annotate(Audited::Metadata, &failed_open(), || webhook.name.clone());
                Ok(None)
            }
        }
    }
}

impl Webhook {
    /// Whether its `matchConditions` hold for a write that its rules and selectors mean.
    ///
    /// # Errors
    /// 403 where that cannot be said and the `failurePolicy` does not let it pass.
    pub fn is_meant(
        &self,
        authorization: &Authorization,
        write: &Attributes,
        shown: &Shown,
    ) -> Result<bool, Status> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let situation = Situation::new(authorization, write, shown);
        let activation = situation.activation(self.conditions.reads, None);
        match self.conditions.hold(&activation) {
            Ok(holds) => Ok(holds),
            Err(_) if self.ignores_failures => Ok(false),
            Err(reason) => Err(forbid(write, reason)),
        }
    }

    /// Asks about a write. What the answer says to the user and to the audit log is noted.
    pub async fn ask(
        &self,
        write: &Attributes,
        shown: &Shown,
        mutating: bool,
    ) -> Result<Verdict, Failure> {
        if write.dry_run && self.is_harmless != Some(true) {
            return Err(self.no_dry_run());
        }
        let version = self.review.ok_or_else(|| {
            let why = "could not create admission objects: webhook does not accept known AdmissionReview versions \
                       (v1, v1beta1)";
            Failure::of_webhook(400, why)
        })?;
        let uid = crate::uid::new();
        let question = review::question(version, &uid, write, shown);
        let timeout = self.patience(write)?;
        let answered = self.server.post(question.into(), timeout).await;
        let reply = answered.map_err(|unanswered| {
            let reason = format!("failed to call webhook: {unanswered}");
            Failure::of_webhook(unanswered.code, reason)
        })?;
        let verdict = match reply.is_large() {
            false => review::verdict(version, &uid, mutating, &reply.body),
            true => {
                let read = move || review::verdict(version, &uid, mutating, &reply.body);
                let read = tokio::task::spawn_blocking(read).await;
                read.unwrap_or_else(|error| Err(error.to_string()))
            }
        };
        let verdict = verdict.map_err(|reason| {
            let reason = format!("received invalid webhook response: {reason}");
            Failure::of_webhook(503, reason)
        })?;
        self.note(write, &verdict);
        match verdict.allowed {
            true => Ok(verdict),
            false => Err(Failure::Denied(review::denied(&self.name, verdict.result))),
        }
    }

    fn no_dry_run(&self) -> Failure {
        if self.is_harmless.is_none() {
            return Failure::of_webhook(400, "Webhook SideEffects is nil");
        }
        let name = go_quote(&self.name);
        let why = format!("admission webhook {name} does not support dry run");
        Failure::Impossible(Status::bad_request(why))
    }

    /// How long the webhook may take: no longer than the request itself.
    fn patience(&self, write: &Attributes) -> Result<Duration, Failure> {
        let left = match write.deadline {
            Some(deadline) => deadline.saturating_duration_since(Instant::now()),
            None => Duration::MAX,
        };
        match left.is_zero() {
            false => Ok(self.timeout.min(left)),
            true => Err(Failure::Impossible(Status::timeout(
                "request did not complete within requested timeout",
                0,
            ))),
        }
    }

    fn note(&self, write: &Attributes, verdict: &Verdict) {
        for (key, value) in &verdict.audit_annotations {
            let key = format!("{}/{key}", self.name);
            match qualified_name_errors(&key).is_empty() {
                true => write
                    .notes
                    .annotate(Audited::Metadata, &key, || value.clone()),
                false => {
                    tracing::warn!(key, "a webhook's annotation for the audit log is left out")
                }
            }
        }
        for sentence in &verdict.warnings {
            write.notes.warn(sentence.as_str());
        }
    }
}
