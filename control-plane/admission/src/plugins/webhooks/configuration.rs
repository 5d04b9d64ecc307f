//! Compiles the mutating and validating webhook configurations into the form that admission uses. They are compiled again whenever one of
//! them changes.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/configuration`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api_client::{AdminKind, Memoized, ObjectReader};
use api_machinery::ObjectExt;
use features::Features;
use serde_json::Value;
use validation::ExpressionCompiler;

use super::failing::{IsStored, WebhookHealth};
use super::review::ReviewVersion;
use crate::interfaces::Attributes;
use crate::plugins::expression::Conditions;
use crate::plugins::manifests::{Compiled, Manifests, StaticHooks};
use crate::plugins::matching::MatchResources;
use crate::webhook::{WebhookServer, WebhookServers};

/// The default of a webhook's `timeoutSeconds`.
const DEFAULT_TIMEOUT_SECONDS: i64 = 10;

/// One webhook of a MutatingWebhookConfiguration or ValidatingWebhookConfiguration.
pub(super) struct Webhook {
    pub name: String,
    /// The name of the configuration that contains this webhook.
    pub configuration: String,
    /// An id that is unique even if two webhooks have the same name.
    pub id: String,
    pub criteria: MatchResources,
    pub conditions: Conditions,
    /// Whether the webhook has `failurePolicy: Ignore`.
    pub ignores_failures: bool,
    pub timeout: Duration,
    /// Whether the webhook has `reinvocationPolicy: IfNeeded`.
    pub reinvoke_if_needed: bool,
    /// Whether the webhook's `sideEffects` allows it to be called in a dry run, or `None` if that field is not set.
    pub has_no_side_effects: Option<bool>,
    /// The first of the webhook's AdmissionReview versions that this server supports.
    pub review: Option<ReviewVersion>,
    pub server: Arc<WebhookServer>,
    pub health: Arc<WebhookHealth>,
}

/// All webhooks of one kind of configuration, in the order in which they are called.
pub(super) type Webhooks = Compiled<Webhook>;

/// The compiled form of the current mutating or validating webhook configurations.
pub(super) struct Configurations {
    reader: Arc<dyn ObjectReader>,
    servers: Arc<WebhookServers>,
    kind: AdminKind,
    prepared: Memoized<Webhooks, 1>,
    from_files: StaticHooks<Webhook>,
}

impl Configurations {
    pub fn new(
        reader: Arc<dyn ObjectReader>,
        servers: Arc<WebhookServers>,
        kind: AdminKind,
        manifests: Option<Manifests>,
    ) -> Self {
        Self {
            prepared: Memoized::new(&*reader, kind.group(), [kind.plural()]),
            from_files: StaticHooks::new(manifests),
            reader,
            servers,
            kind,
        }
    }

    /// Returns the webhooks that apply to this write, from manifest files and from the watch cache.
    pub fn for_write(&self, write: &Attributes) -> Webhooks {
        let stored = self.prepared.get(|| {
            let mut configurations = self.reader.list(self.kind, None);
            configurations.sort_by(|a, b| a.name().cmp(b.name()));
            self.prepare(&configurations, "", write.features)
        });
        let compile = |objects: &[Arc<Value>]| self.prepare(objects, "manifest/", write.features);
        self.from_files.for_write(write, stored, compile)
    }

    fn prepare(&self, configurations: &[Arc<Value>], id_prefix: &str, features: Features) -> Webhooks {
        let expressions = ExpressionCompiler::of_webhook(features);
        let prepared = configurations.iter().flat_map(|configuration| {
            let mut names: HashMap<&str, usize> = HashMap::new();
            let webhooks = configuration.list(&["webhooks"]).iter();
            webhooks
                .map(|webhook| {
                    let count = names.entry(webhook.text(&["name"])).or_default();
                    *count += 1;
                    let (owner, name) = (configuration.name(), webhook.text(&["name"]));
                    let id = format!("{id_prefix}{owner}/{name}/{}", *count - 1);
                    Arc::new(self.webhook(owner, id, webhook, &expressions))
                })
                .collect::<Vec<_>>()
        });
        prepared.collect()
    }

    fn webhook(&self, configuration: &str, id: String, webhook: &Value, expressions: &ExpressionCompiler) -> Webhook {
        let name = webhook.text(&["name"]);
        let seconds = webhook.number(&["timeoutSeconds"]);
        let seconds = seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS).max(0);
        let versions = webhook.list(&["admissionReviewVersions"]).iter();
        let server = self.servers.at(&webhook["clientConfig"]);
        Webhook {
            name: name.to_owned(),
            configuration: configuration.to_owned(),
            id,
            criteria: MatchResources::of_webhook(webhook),
            conditions: Conditions::new(webhook.list(&["matchConditions"]), expressions),
            ignores_failures: webhook.text(&["failurePolicy"]) == "Ignore",
            timeout: Duration::from_secs(seconds.unsigned_abs()),
            reinvoke_if_needed: webhook.text(&["reinvocationPolicy"]) == "IfNeeded",
            has_no_side_effects: match webhook.text(&["sideEffects"]) {
                "" => None,
                class => Some(matches!(class, "None" | "NoneOnDryRun")),
            },
            review: versions.filter_map(Value::as_str).find_map(ReviewVersion::parse),
            health: WebhookHealth::new(server.clone(), self.is_stored(configuration.to_owned(), webhook.clone())),
            server,
        }
    }

    /// Returns a function that tells whether the API still has this webhook unchanged.
    fn is_stored(&self, configuration: String, webhook: Value) -> IsStored {
        let reader = self.reader.clone();
        let kind = self.kind;
        Box::new(move || {
            let stored = reader.get(kind.group(), kind.plural(), "", &configuration);
            stored.is_some_and(|stored| stored.list(&["webhooks"]).contains(&webhook))
        })
    }
}
