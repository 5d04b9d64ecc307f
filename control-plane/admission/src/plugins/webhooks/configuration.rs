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
use crate::plugins::manifests::{Compiled, Manifests, StaticHooks, StaticOrder};
use crate::plugins::matching::MatchResources;
use crate::webhook::{WebhookServer, WebhookServers};

/// The default of a webhook's `timeoutSeconds`.
const DEFAULT_TIMEOUT_SECONDS: i64 = 10;
/// The beginning of the id of a webhook from a manifest file. No configuration's name has a slash at its start.
const FROM_FILE: &str = "/manifest/";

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
    order: StaticOrder,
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
            order: manifests.as_ref().map(|manifests| manifests.order).unwrap_or_default(),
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
        let compile = |objects: &[Arc<Value>]| self.prepare(objects, FROM_FILE, write.features);
        let webhooks = self.from_files.for_write(write, stored, compile);
        let compare: fn(&Arc<Webhook>, &Arc<Webhook>) -> _ = match self.order {
            StaticOrder::StaticFirst => return webhooks,
            StaticOrder::StaticLast => |a, b| a.id.starts_with(FROM_FILE).cmp(&b.id.starts_with(FROM_FILE)),
            StaticOrder::ByName => |a, b| a.configuration.cmp(&b.configuration),
        };
        let mut webhooks = webhooks.to_vec();
        webhooks.sort_by(compare);
        webhooks.into()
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

#[cfg(test)]
mod tests {
    use api_client::fake::Objects;
    use serde_json::json;

    use super::*;
    use crate::plugins::manifests::{MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS};
    use crate::testing::admission_context;

    fn configuration(name: &str) -> Value {
        let client = json!({"url": "https://webhook.example"});
        let webhook = json!({"name": "a.example.com", "clientConfig": client, "sideEffects": "None", "admissionReviewVersions": ["v1"]});
        json!({
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "MutatingWebhookConfiguration",
            "metadata": {"name": name},
            "webhooks": [webhook],
        })
    }

    #[test]
    fn static_order_places_the_mutating_webhooks_of_manifest_files() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("m.json"), configuration("m.static.k8s.io").to_string()).unwrap();
        let (objects, kind) = (Arc::new(Objects::default()), AdminKind::MUTATING_WEBHOOKS);
        for name in ["a", "z"] {
            objects.put(kind.group(), kind.plural(), configuration(name));
        }
        let open = |plugin, order: &str| {
            let document = json!({
                "apiVersion": "apiserver.config.k8s.io/v1",
                "kind": "WebhookAdmissionConfiguration",
                "staticManifestsDir": folder.path(),
                "staticOrder": order,
            });
            Manifests::open(plugin, document, Features::NEWEST)
        };
        for (order, expected) in [("StaticFirst", "maz"), ("ByName", "amz"), ("StaticLast", "azm")] {
            let (servers, manifests) = (admission_context(&objects).webhook_servers, open(&MUTATING_WEBHOOKS, order));
            let all = Configurations::new(objects.clone(), servers, kind, manifests.unwrap());
            let webhooks = all.for_write(&Attributes::default());
            assert_eq!(String::from_iter(webhooks.iter().map(|webhook| &webhook.configuration[..1])), expected);
        }
        let error = open(&VALIDATING_WEBHOOKS, "StaticLast").err().unwrap().to_string();
        assert!(error.contains("only mutating webhooks"), "{error}");
    }
}
