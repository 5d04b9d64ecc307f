//! Webhook configurations, prepared once for each change of any of them.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/configuration`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Memoized, ObjectReader};
use api_machinery::ObjectExt;
use serde_json::Value;
use validation::ExpressionCompiler;

use super::review::ReviewVersion;
use crate::plugins::expression::Conditions;
use crate::plugins::matching::MatchResources;
use crate::webhook::{WebhookServer, WebhookServers};

const GROUP: &str = "admissionregistration.k8s.io";
/// The default of `timeoutSeconds`.
const DEFAULT_TIMEOUT_SECONDS: i64 = 10;

/// One webhook of a configuration.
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
    /// Whether `sideEffects` allows a dry run; none if the field is not set.
    pub has_no_side_effects: Option<bool>,
    /// The first of the webhook's AdmissionReview versions that this server supports.
    pub review: Option<ReviewVersion>,
    pub server: Arc<WebhookServer>,
}

/// All webhooks of one kind of configuration, in the order in which they are called.
pub(super) type Webhooks = Arc<[Webhook]>;

/// The current webhook configurations, compiled.
pub(super) struct Configurations {
    reader: Arc<dyn ObjectReader>,
    servers: Arc<WebhookServers>,
    plural: &'static str,
    prepared: Memoized<Webhooks, 1>,
}

impl Configurations {
    pub fn new(
        reader: Arc<dyn ObjectReader>,
        servers: Arc<WebhookServers>,
        plural: &'static str,
    ) -> Self {
        Self {
            prepared: Memoized::new(&*reader, GROUP, [plural]),
            reader,
            servers,
            plural,
        }
    }

    /// The webhooks as the cache has them now.
    pub fn current(&self) -> Webhooks {
        self.prepared.get(|| self.prepare().into())
    }

    fn prepare(&self) -> Vec<Webhook> {
        let expressions = ExpressionCompiler::of_webhook();
        let mut configurations = self.reader.list(GROUP, self.plural, None);
        configurations.sort_by(|a, b| a.name().cmp(b.name()));
        let prepared = configurations.iter().flat_map(|configuration| {
            let mut names: HashMap<&str, usize> = HashMap::new();
            let webhooks = configuration.list(&["webhooks"]).iter();
            webhooks
                .map(|webhook| {
                    let count = names.entry(webhook.text(&["name"])).or_default();
                    *count += 1;
                    self.webhook(configuration.name(), *count - 1, webhook, &expressions)
                })
                .collect::<Vec<_>>()
        });
        prepared.collect()
    }

    fn webhook(
        &self,
        configuration: &str,
        number: usize,
        webhook: &Value,
        expressions: &ExpressionCompiler,
    ) -> Webhook {
        let name = webhook.text(&["name"]);
        let seconds = webhook.number(&["timeoutSeconds"]);
        let seconds = seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS).max(0);
        let versions = webhook.list(&["admissionReviewVersions"]).iter();
        Webhook {
            name: name.to_owned(),
            configuration: configuration.to_owned(),
            id: format!("{configuration}/{name}/{number}"),
            criteria: MatchResources::of_webhook(webhook),
            conditions: Conditions::new(webhook.list(&["matchConditions"]), expressions),
            ignores_failures: webhook.text(&["failurePolicy"]) == "Ignore",
            timeout: Duration::from_secs(seconds.unsigned_abs()),
            reinvoke_if_needed: webhook.text(&["reinvocationPolicy"]) == "IfNeeded",
            has_no_side_effects: match webhook.text(&["sideEffects"]) {
                "" => None,
                class => Some(matches!(class, "None" | "NoneOnDryRun")),
            },
            review: versions
                .filter_map(Value::as_str)
                .find_map(ReviewVersion::parse),
            server: self.servers.at(&webhook["clientConfig"]),
        }
    }
}
