//! Flags of the authenticators.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use auth::{AuthenticationConfiguration, AuthenticationFlags, AuthenticationOptions, TokenFile, TokenWebhook};
use clap::Args;
use config_files::Reloadable;
use features::Features;

use super::oidc::OidcArgs;
use super::{Fingerprints, webhook};
use crate::cli::boolean;
use crate::cli::node_loss::time;

#[derive(Args, Debug, Clone)]
pub struct AuthenticationArgs {
    /// With false, requests without credentials get 401, except reads of /healthz, /livez, /readyz and the ConfigMap cluster-info,
    /// and the exchange of a pre-shared token, which probes and joins need [default: true].
    #[arg(long, value_name = "BOOL", value_parser = boolean, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    anonymous_auth: Option<bool>,
    /// AuthenticationConfiguration file: OIDC issuers with CEL rules, and anonymous paths. Reloaded when it changes.
    #[arg(long, value_name = "FILE", conflicts_with = "OidcArgs")]
    authentication_config: Option<PathBuf>,
    #[command(flatten)]
    oidc: OidcArgs,
    /// CSV file of static tokens: token,user,uid,"group1,group2". Reloaded when it changes.
    #[arg(long, value_name = "FILE")]
    token_auth_file: Option<PathBuf>,
    /// Kubeconfig of a webhook that is asked about bearer tokens that nothing else accepts.
    #[arg(long, value_name = "FILE")]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// Version of the TokenReviews sent to the webhook.
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"], value_name = "VERSION")]
    authentication_token_webhook_version: String,
    /// How long the webhook's responses are cached.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = time)]
    authentication_token_webhook_cache_ttl: Duration,
}

impl AuthenticationArgs {
    pub(super) fn load(
        &self,
        own_issuers: &[String],
        features: Features,
        fingerprints: &mut Fingerprints,
    ) -> Result<AuthenticationOptions> {
        let flags =
            AuthenticationFlags { anonymous_auth: self.anonymous_auth, service_account_issuers: own_issuers.to_vec() };
        let configuration = match &self.authentication_config {
            Some(file) => Reloadable::open(file, move |text, previous| {
                AuthenticationConfiguration::parse(text, &flags, previous, features)
            })
            .context("--authentication-config")?,
            None => Reloadable::fixed(self.oidc.load(&flags, features, fingerprints)?),
        };
        let token_file = match &self.token_auth_file {
            Some(file) => Reloadable::open(file, |text, _| TokenFile::parse(text)).context("--token-auth-file")?,
            None => Reloadable::default(),
        };
        let file = self.authentication_token_webhook_config_file.as_deref();
        let (version, ttl) = (&self.authentication_token_webhook_version, self.authentication_token_webhook_cache_ttl);
        let webhook = webhook("--authentication-token-webhook-config-file", file)?;
        let webhook = webhook.map(|webhook| Arc::new(TokenWebhook::new(webhook, version, ttl)));
        fingerprints.add("--anonymous-auth", self.anonymous_auth.filter(|is_on| !is_on));
        fingerprints.add("--authentication-token-webhook-*", webhook.as_ref());
        Ok(AuthenticationOptions { configuration, token_file, webhook })
    }
}
