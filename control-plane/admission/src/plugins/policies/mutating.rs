//! Applies mutating policies in sequence, so that each one sees the changes of those before it.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/policy/mutating`.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;

use api_machinery::{JsonPatch, ObjectExt, PatchError, Reason, Status, StatusCause, strict_decoding_message};
use cel::{Budget, LIMIT_PER_OBJECT, Value as Evaluated};
use serde_json::Value;

use super::hooks::{Binding, Hook};
use super::policy::{Change, Policy};
use super::selection::{Invocation, Misconfigured, load_next, select};
use super::{MutatingPolicies, Shared};
use crate::interfaces::{Attributes, ResourceMapping};
use crate::plugins::activation::ActivationSource;
use crate::plugins::expression::Expression;
use crate::plugins::forbid;
use crate::plugins::matching::{Lookups, request_mapping};
use crate::plugins::versioned_attributes::VersionedAttributesCache;

const PLUGIN: &str = MutatingPolicies::NAME;

/// The reason why a mutating policy could not be applied.
enum Failure {
    /// An error that the policy's `failurePolicy` may ignore.
    OfPolicy(String),
    /// An error that fails the write regardless of the `failurePolicy`.
    Fatal(Status),
}

/// The errors collected so far from mutating admission policies whose `failurePolicy` is not `Ignore`.
#[derive(Default)]
struct Failures(Vec<(String, Reason)>);

impl Failures {
    fn add(&mut self, policy: &Policy, binding: Option<&Binding>, why: &str, reason: Reason) {
        if policy.ignores_failures {
            return;
        }
        let name = &policy.name;
        let message = match binding {
            Some(binding) => {
                let binding = &binding.name;
                format!("policy '{name}' with binding '{binding}' denied request: {why}")
            }
            None => format!("policy \"{name}\" denied request: {why}"),
        };
        self.0.push((message, reason));
    }

    /// Converts the collected failures into the result of the write.
    ///
    /// # Errors
    ///
    /// Returns a status with all failures as its causes, and with the message and reason of the first.
    fn conclude(self, write: &Attributes) -> Result<(), Status> {
        let Some((message, reason)) = self.0.first() else {
            return Ok(());
        };
        let mut status = forbid(write, "");
        status.message.clone_from(message);
        status.reason = reason.clone();
        Err(self
            .0
            .into_iter()
            .fold(status, |status, (message, _)| status.with_cause(StatusCause { message, ..StatusCause::default() })))
    }
}

/// Applies all matching mutating policies to a write.
///
/// # Errors
///
/// Fails if a policy that does not ignore failures fails, or if a policy produces an invalid object of the kind.
pub(super) async fn run(shared: &Shared, hooks: &[Arc<Hook>], write: &mut Attributes) -> Result<(), Status> {
    let mut failures = Failures::default();
    let lookups = Lookups::new(&*shared.reader, &*shared.interfaces);
    let mut invocations = VecDeque::new();
    for selected in select(shared, hooks, write, &lookups).await {
        match selected {
            Ok(invocation) => invocations.push_back(Ok(invocation)),
            Err(Misconfigured { policy, binding, why }) => failures.add(policy, binding, &why, Reason::Forbidden),
        }
    }
    if !invocations.is_empty() {
        write.reinvocation.enter(PLUGIN, write.object.as_ref());
        let (mut versioned_cache, mut is_changed) = (VersionedAttributesCache::default(), false);
        while let Some(loaded) = load_next(shared, &mut invocations).await {
            let invocation = match loaded {
                Ok(invocation) => invocation,
                Err(Misconfigured { policy, binding, why }) => {
                    failures.add(policy, binding, &why, Reason::Forbidden);
                    continue;
                }
            };
            let changed = change(shared, &invocation, write, &lookups, &mut versioned_cache, &mut failures);
            if let Some(object) = changed.await? {
                write.object = Some(object);
                write.reinvocation.changed(PLUGIN);
                versioned_cache.forget();
                is_changed = true;
            }
            if invocation.policy.is_asked_again {
                write.reinvocation.called(PLUGIN, &id(&invocation));
            }
        }
        // Unlike a webhook, a policy is asked again about what it changed itself.
        if is_changed {
            write.reinvocation.changed(PLUGIN);
        }
        write.reinvocation.leave(PLUGIN, write.object.as_ref());
    }
    failures.conclude(write)
}

/// Returns the id of one evaluation of a mutating policy, which consists of the names of the policy, the binding and the parameter object.
/// Admission uses the id to remember which evaluations to repeat in the reinvocation round.
fn id(invocation: &Invocation<'_>) -> String {
    let params = invocation.params.as_deref();
    let (namespace, name) = params.map_or(("", ""), |p| (p.namespace(), p.name()));
    let (policy, binding) = (&invocation.policy.name, &invocation.binding.name);
    format!("{policy}/{binding}/{namespace}/{name}")
}

/// Returns the write's object as mutated by one policy, or `None` if the policy does not change it.
async fn change(
    shared: &Shared,
    invocation: &Invocation<'_>,
    write: &Attributes,
    lookups: &Lookups<'_>,
    versioned_cache: &mut VersionedAttributesCache,
    failures: &mut Failures,
) -> Result<Option<Value>, Status> {
    let (policy, binding) = (invocation.policy, invocation.binding);
    let mapping = &invocation.mapping;
    let versioned = versioned_cache.get(&*shared.interfaces, write, mapping.clone()).await?;
    let namespace = if policy.reads.namespace { lookups.own_namespace(write).await? } else { None };
    let mut source = ActivationSource::new(&shared.authorization, write, &versioned).within(namespace);
    let params = invocation.params.as_deref();
    match policy.matches_conditions(&source, params) {
        Ok(true) => {}
        Ok(false) => return Ok(None),
        Err(why) => {
            failures.add(policy, Some(binding), &why, Reason::Invalid);
            return Ok(None);
        }
    }
    if !write.reinvocation.wants(PLUGIN, &id(invocation)) || source.object().is_null() {
        return Ok(None);
    }
    for (change, expression) in &policy.mutations {
        let step = Step { shared, policy, mapping, params };
        match step.mutated(*change, expression, &source) {
            Ok(Some(object)) => source.set_object(object),
            Ok(None) => {}
            Err(Failure::OfPolicy(why)) => {
                failures.add(policy, Some(binding), &why, Reason::Invalid);
            }
            Err(Failure::Fatal(status)) => return Err(status),
        }
    }
    let changed = source.object();
    if Some(changed) == versioned.object(write) {
        return Ok(None);
    }
    let (changed, own) = (changed.clone(), request_mapping(write));
    let converted = shared.interfaces.convert(changed, mapping, &own).await;
    converted.map(Some)
}

/// The context that all mutations of one policy invocation share.
struct Step<'s> {
    shared: &'s Shared,
    policy: &'s Policy,
    mapping: &'s ResourceMapping,
    params: Option<&'s Value>,
}

impl Step<'_> {
    /// Returns the object after one mutation, or `None` if the mutation does not change it.
    fn mutated(
        &self,
        change: Change,
        expression: &Expression,
        source: &ActivationSource<'_>,
    ) -> Result<Option<Value>, Failure> {
        let stated = self.stated(expression, source)?;
        let mut object = match change {
            Change::Patch => match patched(source.object(), &stated)? {
                Some(object) => object,
                None => return Ok(None),
            },
            Change::Configuration => {
                let interfaces = &self.shared.interfaces;
                let merged = interfaces.merge(self.mapping, source.object(), stated);
                merged.map_err(|why| Failure::OfPolicy(format!("error applying patch: {why}")))?
            }
        };
        let unknown = self.shared.interfaces.complete(self.mapping, &mut object);
        let unknown = unknown.map_err(Failure::Fatal)?;
        if unknown.is_empty() {
            Ok(Some(object))
        } else {
            Err(Failure::Fatal(Status::internal_error(strict_decoding_message(&unknown))))
        }
    }

    /// Evaluates a mutation's expression, and returns its value as JSON.
    fn stated(&self, expression: &Expression, source: &ActivationSource<'_>) -> Result<Value, Failure> {
        let activation = self.policy.activation(source, self.params, true);
        let outcome = expression.evaluate(&activation, &mut Budget::new(LIMIT_PER_OBJECT));
        let value = outcome.map_err(|error| Failure::OfPolicy(error.to_string()))?;
        let value: Evaluated<'_> = value.map_err(Failure::OfPolicy)?;
        value.check_message_names().map_err(|why| Failure::OfPolicy(format!("type mismatch: {why}")))?;
        value.to_json().map_err(|error| {
            Failure::OfPolicy(format!(
                "JSONPath valueExpression evaluated to a type that could not marshal to JSON: {error}"
            ))
        })
    }
}

/// Applies a JSON Patch to the object, and returns the result. Returns `None` if a `test` operation fails, which leaves the object
/// unchanged.
fn patched(object: &Value, operations: &Value) -> Result<Option<Value>, Failure> {
    let patch = JsonPatch::parse(operations.to_string().as_bytes());
    let patch = patch.map_err(|status| wrong(&status.message))?;
    match patch.try_apply(object) {
        Ok(object) => Ok(Some(object)),
        Err(PatchError::Test(_)) => Ok(None),
        Err(error) => Err(wrong(&error)),
    }
}

fn wrong(why: &dyn Display) -> Failure {
    Failure::OfPolicy(format!("JSON Patch: {why}"))
}
