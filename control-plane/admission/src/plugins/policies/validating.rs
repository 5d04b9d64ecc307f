//! Validating policies: each validation that fails is a denial, a warning or an audit annotation, as its binding says.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/policy/validating`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_machinery::{Reason, Status, StatusCause};
use cel::{Budget, LIMIT_PER_OBJECT, Value as Evaluated};
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use super::Shared;
use super::hooks::{Binding, Hook};
use super::policy::{Policy, Validation};
use super::selection::{Invocation, Misconfigured, load_next, select};
use crate::interfaces::Attributes;
use crate::plugins::activation::ActivationSource;
use crate::plugins::forbid;
use crate::plugins::matching::Lookups;
use crate::plugins::versioned_attributes::VersionedAttributesCache;
use crate::recorder::AuditLevel;

/// The maximum size of a message that an expression may produce, in bytes.
const MAX_MESSAGE: usize = 5 << 10;
/// The maximum size of an audit annotation, in bytes. Longer ones are truncated.
const MAX_ANNOTATION: usize = 10 << 10;

/// A validation that does not hold, or could not be evaluated.
#[derive(Clone, Debug)]
struct Failure {
    /// The index of the validation within its policy.
    index: usize,
    message: String,
    reason: String,
    /// The value of the `error_type` label under which this failure is counted in the metrics.
    error_type: &'static str,
}

impl Failure {
    fn of_evaluation(message: String) -> Self {
        Self { index: 0, message, reason: String::new(), error_type: "invalid_error" }
    }
}

/// The denial and the audit annotations that the validating policies have produced for a write so far.
#[derive(Default)]
struct Findings {
    /// The message and reason of the first denial. Later denials are not reported.
    denial: Option<(String, String)>,
    /// The policies' audit annotations, by key. Several bindings may give different values for one key.
    annotations: BTreeMap<String, Vec<String>>,
    /// The failed validations of the bindings with the action `Audit`.
    audited: Vec<Value>,
}

impl Findings {
    fn deny(&mut self, policy: &Policy, binding: Option<&Binding>, message: &str, reason: &str) {
        if self.denial.is_some() {
            return;
        }
        let with = binding.map_or_else(String::new, |binding| format!(" with binding '{}'", binding.name));
        let name = &policy.name;
        let message = format!("ValidatingAdmissionPolicy '{name}'{with} denied request: {message}");
        self.denial = Some((message, reason.to_owned()));
    }

    fn misconfigured(&mut self, found: &Misconfigured<'_>) {
        if !found.policy.ignores_failures {
            self.deny(found.policy, found.binding, &found.why, "");
        }
    }

    fn annotate(&mut self, policy: &Policy, key: &str, text: &str) {
        let text = text.trim();
        let mut ends = (0..=text.len().min(MAX_ANNOTATION)).rev();
        let end = ends.find(|end| text.is_char_boundary(*end));
        let text = &text[..end.unwrap_or_default()];
        if text.is_empty() {
            return;
        }
        let key = format!("{}/{key}", policy.name);
        let values = self.annotations.entry(key).or_default();
        if !values.iter().any(|value| value == text) {
            values.push(text.to_owned());
        }
    }
}

/// Validates a write against all matching policies.
///
/// # Errors
///
/// Returns the first denial.
pub(super) async fn run(shared: &Shared, hooks: &[Arc<Hook>], write: &Attributes) -> Result<(), Status> {
    let lookups = Lookups::new(&*shared.reader, &*shared.interfaces);
    let mut findings = Findings::default();
    let mut versioned_cache = VersionedAttributesCache::default();
    let mut selected = select(shared, hooks, write, &lookups).await;
    while let Some(loaded) = load_next(shared, &mut selected).await {
        let invocation = match loaded {
            Ok(invocation) => invocation,
            Err(found) => {
                findings.misconfigured(&found);
                continue;
            }
        };
        let mapping = invocation.mapping.clone();
        let versioned = match versioned_cache.get(&*shared.interfaces, write, mapping).await {
            Ok(versioned) => versioned,
            Err(status) => {
                let why = "failed to configure binding: failed to convert object version";
                findings.misconfigured(&Misconfigured {
                    policy: invocation.policy,
                    binding: Some(invocation.binding),
                    why: format!("{why}: {}", status.message),
                });
                continue;
            }
        };
        let namespace = if invocation.policy.reads.namespace { lookups.own_namespace(write).await? } else { None };
        let source = ActivationSource::new(&shared.authorization, write, &versioned).within(namespace);
        evaluate(&invocation, &source, write, &mut findings);
    }
    for (key, values) in findings.annotations {
        let recorder = &write.recorder;
        recorder.annotate(AuditLevel::Metadata, &key, || values.join(", "));
    }
    if !findings.audited.is_empty() {
        let key = "validation.policy.admission.k8s.io/validation_failure";
        let failures = || Value::from(findings.audited).to_string();
        write.recorder.annotate(AuditLevel::Metadata, key, failures);
    }
    match findings.denial {
        Some((message, reason)) => Err(denied(write, message, &reason)),
        None => Ok(()),
    }
}

/// Returns how many failed validations the audit annotation of one request lists.
fn audited_failures_limit(features: Features) -> usize {
    if features.since(KubernetesVersion::V1_37) { 50 } else { 1 }
}

fn denied(write: &Attributes, message: String, reason: &str) -> Status {
    let mut status = forbid(write, &message);
    (status.code, status.reason) = match reason {
        "Forbidden" => (403, Reason::Forbidden),
        "Unauthorized" => (401, Reason::Unauthorized),
        "RequestEntityTooLarge" => (413, Reason::RequestEntityTooLarge),
        _ => (422, Reason::Invalid),
    };
    status.with_cause(StatusCause { message, ..StatusCause::default() })
}

/// Evaluates a policy for one of its bindings and one parameter object.
fn evaluate(invocation: &Invocation<'_>, source: &ActivationSource<'_>, write: &Attributes, findings: &mut Findings) {
    let (policy, params) = (invocation.policy, invocation.params.as_deref());
    let failures = match policy.matches_conditions(source, params) {
        Ok(false) => return,
        Ok(true) => failures(policy, source, params),
        Err(why) => Err(why),
    };
    let is_evaluated = failures.is_ok();
    let failures = failures
        .unwrap_or_else(|why| if policy.ignores_failures { Vec::new() } else { vec![Failure::of_evaluation(why)] });
    for failure in failures {
        act(invocation, &failure, write, findings);
    }
    if is_evaluated {
        annotate(invocation, source, findings);
    }
}

/// Carries out the binding's validation actions for a failed validation.
fn act(invocation: &Invocation<'_>, failure: &Failure, write: &Attributes, findings: &mut Findings) {
    let Failure { index, message, reason, error_type } = failure;
    let (policy, binding) = (invocation.policy, invocation.binding);
    let count = |action| {
        crate::metrics::enforced(&policy.name, &binding.name, error_type, action);
    };
    if binding.actions.deny {
        count("deny");
        findings.deny(policy, Some(binding), message, reason);
    }
    if binding.actions.audit {
        count("audit");
        if findings.audited.len() < audited_failures_limit(write.features) {
            findings.audited.push(json!({
                "message": message, "policy": policy.name, "binding": binding.name,
                "expressionIndex": index, "validationActions": binding.action_names,
            }));
        }
    }
    if binding.actions.warn {
        count("warn");
        write.recorder.warn(format!(
            "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {message}",
            policy.name, binding.name
        ));
    }
}

/// Returns the policy's validations that fail.
///
/// # Errors
///
/// Fails if the validations together exceed the cost budget.
fn failures(policy: &Policy, source: &ActivationSource<'_>, params: Option<&Value>) -> Result<Vec<Failure>, String> {
    let activation = policy.activation(source, params, true);
    let mut budget = Budget::new(LIMIT_PER_OBJECT);
    let mut found = Vec::new();
    for (index, validation) in policy.validations.iter().enumerate() {
        let outcome = validation.test.evaluate(&activation, &mut budget);
        match outcome.map_err(|error| error.to_string())? {
            Ok(value) if value.as_bool() == Some(true) => {}
            Ok(_) => found.push((index, None)),
            Err(_) if policy.ignores_failures => {}
            Err(why) => found.push((index, Some(why))),
        }
    }
    let failures = found.into_iter().map(|(index, why)| {
        let validation = &policy.validations[index];
        match why {
            Some(message) => Failure { index, ..Failure::of_evaluation(message) },
            None => Failure {
                index,
                message: message(policy, validation, source, params, &mut budget),
                reason: validation.reason.clone(),
                error_type: "no_error",
            },
        }
    });
    Ok(failures.collect())
}

/// Returns the message for a failed validation: the result of its `messageExpression`, or else its `message`, or else the text of its
/// expression.
fn message(
    policy: &Policy,
    validation: &Validation,
    source: &ActivationSource<'_>,
    params: Option<&Value>,
    budget: &mut Budget,
) -> String {
    if let Some(expression) = &validation.message_expression {
        let activation = policy.activation(source, params, false);
        if let Ok(Ok(value)) = expression.evaluate(&activation, budget) {
            let text = value.as_str().unwrap_or_default().trim();
            if !text.is_empty() && text.len() <= MAX_MESSAGE && !text.contains('\n') {
                return text.to_owned();
            }
        }
    }
    if validation.message.is_empty() {
        format!("failed expression: {}", validation.test.text.trim())
    } else {
        validation.message.clone()
    }
}

/// Evaluates the policy's audit annotations.
fn annotate(invocation: &Invocation<'_>, source: &ActivationSource<'_>, findings: &mut Findings) {
    let policy = invocation.policy;
    if policy.annotations.is_empty() {
        return;
    }
    let activation = policy.activation(source, invocation.params.as_deref(), true);
    let mut budget = Budget::new(LIMIT_PER_OBJECT);
    for annotation in &policy.annotations {
        let why = match annotation.value.evaluate(&activation, &mut budget) {
            Ok(Ok(Evaluated::String(text))) => {
                findings.annotate(policy, &annotation.key, &text);
                continue;
            }
            Ok(Ok(_)) => continue,
            Ok(Err(why)) => why,
            Err(error) => error.to_string(),
        };
        if !policy.ignores_failures {
            findings.deny(policy, Some(invocation.binding), &why, "");
        }
    }
}
