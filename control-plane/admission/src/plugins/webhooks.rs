//! MutatingAdmissionWebhook and ValidatingAdmissionWebhook: sends writes to the servers that webhook configurations name, which may mutate
//! or reject them.
//!
//! `configuration` compiles the configurations whenever they change, `review` is the request and response document, and `call` makes one
//! call and interprets its failure. `mutating` calls webhooks in sequence, and `validating` in parallel.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/webhook`.

mod call;
mod configuration;
mod failing;
mod mutating;
mod review;
mod validating;

use std::sync::Arc;

use api_client::{AdminKind, ObjectReader};
use api_machinery::Status;
use auth::Authorization;
use dyn_async::dyn_async;

use super::AdmissionContext;
use super::exempt::is_exempt_from_webhooks;
use super::manifests::{MUTATING_WEBHOOKS, Plugin, VALIDATING_WEBHOOKS};
use crate::interfaces::{Admission, Attributes, ObjectInterfaces};
use call::Dispatcher;
use configuration::Configurations;
pub(super) use failing::FailingWebhooks;

/// The state that the mutating and the validating webhook plugin both need.
struct Shared {
    reader: Arc<dyn ObjectReader>,
    interfaces: Arc<dyn ObjectInterfaces>,
    authorization: Authorization,
    dispatcher: Dispatcher,
    configurations: Configurations,
}

impl Shared {
    fn new(context: &AdmissionContext, plugin: &Plugin, step: &'static str, kind: AdminKind) -> Self {
        let reader = context.reader.clone();
        let servers = match context.options.credentials_of(plugin) {
            Some(credentials) => Arc::new(context.webhook_servers.with_credentials(credentials)),
            None => context.webhook_servers.clone(),
        };
        Self {
            reader: reader.clone(),
            interfaces: context.interfaces.clone(),
            authorization: context.authorization.clone(),
            dispatcher: Dispatcher::new(step, context.options.failing_webhooks.clone()),
            configurations: Configurations::new(reader, servers, kind, context.options.manifests_of(plugin)),
        }
    }

    /// Returns whether any webhook is configured and the write is not exempt from webhooks. If it returns false, all further webhook
    /// processing is skipped, which is common because most clusters have few webhooks or none.
    fn concerns(&self, write: &Attributes) -> bool {
        !self.configurations.for_write(write).is_empty() && !is_exempt_from_webhooks(write)
    }

    fn may_match(&self, write: &Attributes) -> bool {
        let hooks = self.configurations.for_write(write);
        hooks.iter().any(|hook| hook.criteria.may_match(write))
    }
}

pub(super) struct MutatingWebhooks(Shared);

impl MutatingWebhooks {
    pub(super) const NAME: &str = MUTATING_WEBHOOKS.name;

    pub(super) fn new(context: &AdmissionContext) -> Self {
        Self(Shared::new(context, &MUTATING_WEBHOOKS, "admit", AdminKind::MUTATING_WEBHOOKS))
    }
}

#[dyn_async]
impl Admission for MutatingWebhooks {
    fn name(&self) -> &'static str {
        Self::NAME
    }

    fn reads_whole_object(&self, write: &Attributes) -> bool {
        self.0.may_match(write)
    }

    fn handles(&self, write: &Attributes) -> bool {
        self.0.concerns(write)
    }

    async fn admit(&self, write: &mut Attributes) -> Result<(), Status> {
        let webhooks = self.0.configurations.for_write(write);
        mutating::run(&self.0, &webhooks, write).await
    }
}

pub(super) struct ValidatingWebhooks(Shared);

impl ValidatingWebhooks {
    pub(super) fn new(context: &AdmissionContext) -> Self {
        Self(Shared::new(context, &VALIDATING_WEBHOOKS, "validating", AdminKind::VALIDATING_WEBHOOKS))
    }
}

#[dyn_async]
impl Admission for ValidatingWebhooks {
    fn name(&self) -> &'static str {
        VALIDATING_WEBHOOKS.name
    }

    fn reads_whole_object(&self, write: &Attributes) -> bool {
        self.0.may_match(write)
    }

    fn handles(&self, write: &Attributes) -> bool {
        self.0.concerns(write)
    }

    async fn validate(&self, write: &Attributes) -> Result<(), Status> {
        let webhooks = self.0.configurations.for_write(write);
        validating::run(&self.0, &webhooks, write).await
    }
}
