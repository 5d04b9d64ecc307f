//! AuthorizationConfiguration: the authorizers in their order.
//!
//! Upstream: `pkg/kubeapiserver/authorizer/reload.go`.

use std::collections::HashSet;
use std::time::Duration;

use config_files::{APISERVER_CONFIG, ConfigError, Reloadable, decode_kind, each, parse, require};
use features::Features;
use health::Health;
use serde::Deserialize;

use super::webhook::{WebhookAuthorizer, WebhookSpec};

const MODE_FLAG: &str = "--authorization-mode";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    authorizers: Vec<AuthorizerSpec>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AuthorizerSpec {
    #[serde(rename = "type")]
    mode: String,
    name: String,
    webhook: Option<WebhookSpec>,
}

pub(super) enum Mode {
    Node,
    Rbac,
    /// Allows every request. Available only in test clusters.
    AlwaysAllow,
    Webhook(Box<WebhookAuthorizer>),
}

impl Mode {
    fn new(name: &str, webhook: Option<WebhookAuthorizer>) -> Result<Self, ConfigError> {
        match (name, webhook) {
            ("Node", None) => Ok(Self::Node),
            ("RBAC", None) => Ok(Self::Rbac),
            ("Webhook", Some(webhook)) => Ok(Self::Webhook(Box::new(webhook))),
            ("Node" | "RBAC" | "Webhook", _) => {
                Err(ConfigError::field("webhook", "must be set for the type Webhook, and only for it"))
            }
            _ => Err(ConfigError::field("type", format!("{name} is not supported: use Node, RBAC or Webhook"))),
        }
    }
}

pub struct AuthorizationConfiguration(pub(super) Vec<Mode>);

impl Default for AuthorizationConfiguration {
    fn default() -> Self {
        Self(vec![Mode::Node, Mode::Rbac])
    }
}

impl AuthorizationConfiguration {
    pub fn parse(text: &str, features: Features) -> Result<Self, ConfigError> {
        let document: Document = decode_kind(parse(text)?, "AuthorizationConfiguration", &APISERVER_CONFIG)?;
        let mut names = HashSet::new();
        let modes = each("authorizers", document.authorizers, |spec| {
            require(names.insert(spec.name.clone()), "name", "another item has the same")?;
            let webhook = spec.webhook.map(|webhook| WebhookAuthorizer::of_spec(spec.name, webhook, features));
            Mode::new(&spec.mode, webhook.transpose().map_err(|error| error.below("webhook"))?)
        })?;
        Self::new("authorizers", modes)
    }

    /// Builds the configuration from `--authorization-mode` and the webhook that the flags name.
    pub fn of_flags(names: &[String], webhook: Option<WebhookAuthorizer>) -> Result<Self, ConfigError> {
        Self::new(MODE_FLAG, Self::modes(names, webhook, Mode::new)?)
    }

    /// Builds the authorization configuration from `--authorization-mode`, like `of_flags`, but for a standalone API server in a test. It
    /// does not require the modes Node and RBAC, and accepts `AlwaysAllow`.
    pub fn of_test_flags(names: &[String], webhook: Option<WebhookAuthorizer>) -> Result<Self, ConfigError> {
        let modes = Self::modes(names, webhook, |name, webhook| match name {
            "AlwaysAllow" => Ok(Mode::AlwaysAllow),
            _ => Mode::new(name, webhook),
        });
        modes.map(Self)
    }

    fn modes(
        names: &[String],
        mut webhook: Option<WebhookAuthorizer>,
        mode: fn(&str, Option<WebhookAuthorizer>) -> Result<Mode, ConfigError>,
    ) -> Result<Vec<Mode>, ConfigError> {
        let agree = names.iter().filter(|name| *name == "Webhook").count() == usize::from(webhook.is_some());
        require(agree, MODE_FLAG, "Webhook and --authorization-webhook-config-file need each other")?;
        each(MODE_FLAG, names, |name| mode(name, webhook.take_if(|_| name == "Webhook")))
    }

    fn new(field: &str, modes: Vec<Mode>) -> Result<Self, ConfigError> {
        let is_whole =
            modes.iter().any(|mode| matches!(mode, Mode::Node)) && modes.iter().any(|mode| matches!(mode, Mode::Rbac));
        require(is_whole, field, "must include Node and RBAC, which nodes and controllers rely on")?;
        Ok(Self(modes))
    }

    fn webhooks(&self) -> impl Iterator<Item = &WebhookAuthorizer> {
        self.0.iter().filter_map(|mode| match mode {
            Mode::Webhook(webhook) => Some(&**webhook),
            _ => None,
        })
    }

    pub(super) fn has_webhook(&self) -> bool {
        self.webhooks().next().is_some()
    }

    /// Reloads the authorization configuration file when it changes, and reports failing authorization webhooks to `health`. Never returns.
    pub async fn maintain(current: &Reloadable<Self>, health: &Health) {
        let report = async {
            while current.has_file() || current.get().has_webhook() {
                let check = health.check("authorization-webhook", "check the webhook and its kubeconfig");
                let problem = current.get().webhooks().find_map(WebhookAuthorizer::problem);
                check.record(&problem.map_or(Ok(()), Err));
                health::tick(CHECK_INTERVAL).await;
            }
        };
        tokio::join!(current.watch(health, "authorization-config"), report);
    }
}
