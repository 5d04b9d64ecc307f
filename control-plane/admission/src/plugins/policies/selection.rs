//! Selects the policies, bindings and parameter objects that apply to a write.

use std::collections::VecDeque;
use std::sync::Arc;

use serde_json::Value;

use super::Shared;
use super::hooks::{Binding, Hook};
use super::params::{Param, ParamResource};
use super::policy::Policy;
use crate::interfaces::{Attributes, ResourceMapping};
use crate::plugins::matching::Lookups;

/// A policy that matches a write, with one of its bindings and one parameter object.
pub(super) struct Invocation<'h, P = Arc<Value>> {
    pub policy: &'h Policy,
    pub binding: &'h Binding,
    /// The group, version, resource and kind under which the policy matched the write.
    pub mapping: ResourceMapping,
    pub params: Option<P>,
}

/// A policy, or one of its bindings, that is misconfigured and cannot be evaluated.
pub(super) struct Misconfigured<'h> {
    pub policy: &'h Policy,
    pub binding: Option<&'h Binding>,
    /// The message that tells users how the policy or its binding is misconfigured.
    pub why: String,
}

impl<'h> Misconfigured<'h> {
    fn binding(policy: &'h Policy, binding: &'h Binding, why: &str) -> Self {
        Self { policy, binding: Some(binding), why: format!("failed to configure binding: {why}") }
    }
}

pub(super) type Selected<'h> = Result<Invocation<'h, Param>, Misconfigured<'h>>;

/// Takes the next of `selected`, and parses its parameter object. Callers drop the result before they load the next.
///
/// If that object cannot be loaded, the rest of its binding is skipped, because each parameter might wait for the same conversion webhook.
pub(super) async fn load_next<'h>(
    shared: &Shared,
    selected: &mut VecDeque<Selected<'h>>,
) -> Option<Result<Invocation<'h>, Misconfigured<'h>>> {
    let Invocation { policy, binding, mapping, params } = match selected.pop_front()? {
        Ok(invocation) => invocation,
        Err(misconfigured) => return Some(Err(misconfigured)),
    };
    let params = match params {
        Some(param) => param.load(shared).await.map(Some),
        None => Ok(None),
    };
    Some(match params {
        Ok(params) => Ok(Invocation { policy, binding, mapping, params }),
        Err(why) => {
            selected.retain(|next| !next.as_ref().is_ok_and(|next| std::ptr::eq(next.binding, binding)));
            Err(Misconfigured::binding(policy, binding, &why))
        }
    })
}

/// Returns the invocations of all policies that match the write, in order.
pub(super) async fn select<'h>(
    shared: &Shared,
    hooks: &'h [Arc<Hook>],
    write: &Attributes,
    lookups: &Lookups<'_>,
) -> VecDeque<Selected<'h>> {
    let mut selected = Vec::new();
    for hook in hooks {
        let policy = &*hook.policy;
        let misconfigured = |why: String| {
            Err(Misconfigured { policy, binding: None, why: format!("failed to configure policy: {why}") })
        };
        let mapping = match policy.criteria.matches(write, lookups).await {
            Ok(Some(mapping)) => mapping,
            Ok(None) => continue,
            Err(status) => {
                selected.push(misconfigured(status.message));
                continue;
            }
        };
        let kind = policy.params.as_ref();
        let resource = match kind.map(|kind| kind.find(&*shared.interfaces)).transpose() {
            Ok(resource) => resource,
            Err(why) => {
                selected.push(misconfigured(why));
                continue;
            }
        };
        for binding in &hook.bindings {
            match params(shared, binding, resource.as_ref(), write, lookups).await {
                Ok(params) => selected.extend(
                    params
                        .into_iter()
                        .map(|params| Ok(Invocation { policy, binding, mapping: mapping.clone(), params })),
                ),
                Err(why) => selected.push(Err(Misconfigured::binding(policy, binding, &why))),
            }
        }
    }
    selected.into()
}

/// Returns the parameter objects that a binding passes to its policy for a write. The list is empty if the binding does not match the
/// write.
async fn params(
    shared: &Shared,
    binding: &Binding,
    resource: Option<&ParamResource>,
    write: &Attributes,
    lookups: &Lookups<'_>,
) -> Result<Vec<Option<Param>>, String> {
    if let Some(criteria) = &binding.criteria {
        let meant = criteria.matches(write, lookups).await;
        if meant.map_err(|status| status.message)?.is_none() {
            return Ok(Vec::new());
        }
    }
    match (resource, &binding.params) {
        (Some(resource), Some(reference)) => resource.collect(shared, reference, &write.namespace),
        // Expressions get null.
        _ => Ok(vec![None]),
    }
}
