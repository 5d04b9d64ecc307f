//! MutatingAdmissionPolicy and ValidatingAdmissionPolicy: CEL expressions, stored as API objects, that mutate or reject writes.
//!
//! `policy` compiles a policy each time that it changes, and `hooks` keeps all policies with their bindings. `selection` finds the policies
//! that match a write, with the parameter objects of their bindings (`params`). `validating` and `mutating` evaluate them.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/policy`.

mod hooks;
mod mutating;
mod params;
mod policy;
mod selection;
mod validating;

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::Status;
use auth::Authorization;
use dyn_async::dyn_async;

use super::AdmissionContext;
use super::exempt::is_exempt_from_policies;
use super::manifests::{MUTATING_POLICIES, VALIDATING_POLICIES};
use crate::interfaces::{Admission, Attributes, ObjectInterfaces, Operation};
use hooks::Hooks;

const GROUP: &str = "admissionregistration.k8s.io";

/// The dependencies that the mutating and the validating policy plugin share.
struct Shared {
    converted: params::Converted,
    reader: Arc<dyn ObjectReader>,
    interfaces: Arc<dyn ObjectInterfaces>,
    authorization: Authorization,
    hooks: Hooks,
}

impl Shared {
    fn new(context: &AdmissionContext, is_mutating: bool) -> Self {
        let plugin = if is_mutating { &MUTATING_POLICIES } else { &VALIDATING_POLICIES };
        let manifests = context.options.manifests_of(plugin);
        Self {
            reader: context.reader.clone(),
            converted: params::Converted::default(),
            interfaces: context.interfaces.clone(),
            authorization: context.authorization.clone(),
            hooks: Hooks::new(context.reader.clone(), is_mutating, manifests),
        }
    }

    fn concerns(&self, write: &Attributes) -> bool {
        !self.hooks.for_write(write).is_empty() && !is_exempt_from_policies(write)
    }

    fn may_match(&self, write: &Attributes) -> bool {
        let hooks = self.hooks.for_write(write);
        hooks.iter().any(|hook| hook.policy.criteria.may_match(write))
    }
}

pub(super) struct MutatingPolicies(Shared);

impl MutatingPolicies {
    const NAME: &str = MUTATING_POLICIES.name;

    pub(super) fn new(context: &AdmissionContext) -> Self {
        Self(Shared::new(context, true))
    }
}

#[dyn_async]
impl Admission for MutatingPolicies {
    fn name(&self) -> &'static str {
        Self::NAME
    }

    fn reads_whole_object(&self, write: &Attributes) -> bool {
        self.0.may_match(write)
    }

    fn handles(&self, write: &Attributes) -> bool {
        write.operation != Operation::Delete && self.0.concerns(write)
    }

    async fn admit(&self, write: &mut Attributes) -> Result<(), Status> {
        mutating::run(&self.0, &self.0.hooks.for_write(write), write).await
    }
}

pub(super) struct ValidatingPolicies(Shared);

impl ValidatingPolicies {
    pub(super) fn new(context: &AdmissionContext) -> Self {
        Self(Shared::new(context, false))
    }
}

#[dyn_async]
impl Admission for ValidatingPolicies {
    fn name(&self) -> &'static str {
        VALIDATING_POLICIES.name
    }

    fn reads_whole_object(&self, write: &Attributes) -> bool {
        self.0.may_match(write)
    }

    fn handles(&self, write: &Attributes) -> bool {
        self.0.concerns(write)
    }

    async fn validate(&self, write: &Attributes) -> Result<(), Status> {
        validating::run(&self.0, &self.0.hooks.for_write(write), write).await
    }
}
