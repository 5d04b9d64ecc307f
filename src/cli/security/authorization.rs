//! Flags of the authorizers.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use auth::{AuthorizationConfiguration, WebhookAuthorizer};
use clap::Args;
use config_files::{ConfigError, Reloadable};
use features::Features;

use super::{Fingerprints, webhook};
use crate::cli::node_loss::time;

/// Makes the authorizers that `--authorization-mode` names.
pub(super) type OfModes = fn(&[String], Option<WebhookAuthorizer>) -> Result<AuthorizationConfiguration, ConfigError>;

#[derive(Args, Debug, Clone)]
pub struct AuthorizationArgs {
    /// AuthorizationConfiguration file: the authorizers in their order, with any number of webhooks. Reloaded when it changes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["authorization_mode", "authorization_webhook_config_file"])]
    authorization_config: Option<PathBuf>,
    /// Authorizers in their order: Node, RBAC and, if wanted, Webhook.
    #[arg(long, value_name = "MODES", default_value = "Node,RBAC")]
    authorization_mode: String,
    /// Kubeconfig of the mode Webhook.
    #[arg(long, value_name = "FILE")]
    authorization_webhook_config_file: Option<PathBuf>,
    /// Version of the SubjectAccessReviews sent to the webhook.
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"], value_name = "VERSION")]
    authorization_webhook_version: String,
    /// How long responses that allow a request are cached.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = time)]
    authorization_webhook_cache_authorized_ttl: Duration,
    /// How long the other responses are cached.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = time)]
    authorization_webhook_cache_unauthorized_ttl: Duration,
}

impl AuthorizationArgs {
    pub(super) fn load(
        &self,
        of_modes: OfModes,
        features: Features,
        fingerprints: &mut Fingerprints,
    ) -> Result<Reloadable<AuthorizationConfiguration>> {
        if let Some(file) = &self.authorization_config {
            return Reloadable::open(file, move |text, _| AuthorizationConfiguration::parse(text, features))
                .context("--authorization-config");
        }
        let modes: Vec<String> = self.authorization_mode.split(',').map(|mode| mode.trim().to_owned()).collect();
        let webhook =
            webhook("--authorization-webhook-config-file", self.authorization_webhook_config_file.as_deref())?;
        let version = &self.authorization_webhook_version;
        let (authorized, unauthorized) =
            (self.authorization_webhook_cache_authorized_ttl, self.authorization_webhook_cache_unauthorized_ttl);
        let setting = webhook.as_ref().map(|webhook| (&modes, webhook, version, authorized, unauthorized));
        fingerprints.add("--authorization-mode or --authorization-webhook-*", setting);
        let webhook = webhook.map(|webhook| WebhookAuthorizer::new(webhook, version, authorized, unauthorized));
        Ok(Reloadable::fixed(of_modes(&modes, webhook)?))
    }
}
