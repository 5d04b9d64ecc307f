//! The `--oidc-…` flags: one issuer, without a configuration file.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use auth::{AuthenticationConfiguration, AuthenticationFlags, signing_algorithms};
use clap::Args;
use config_files::ConfigError;
use features::Features;
use serde_json::{Value, json};

use super::Fingerprints;

/// The flag behind each field of an AuthenticationConfiguration that can be invalid.
const FIELDS: [(&str, &str); 4] = [
    ("issuer.url", "--oidc-issuer-url"),
    ("issuer.audiences", "--oidc-client-id"),
    ("issuer.certificateAuthority", "--oidc-ca-file"),
    ("claimMappings.username", "--oidc-username-claim"),
];

#[derive(Args, Debug, Clone)]
#[group(requires_all = ["oidc_issuer_url", "oidc_client_id"])]
pub struct OidcArgs {
    /// URL of an OpenID Connect issuer whose ID tokens are accepted. It may be down when the master starts.
    #[arg(long, value_name = "URL")]
    oidc_issuer_url: Option<String>,
    /// Audience that the tokens must have.
    #[arg(long, value_name = "ID")]
    oidc_client_id: Option<String>,
    /// CA of the issuer's certificate [default: the system's CAs].
    #[arg(long, value_name = "FILE")]
    oidc_ca_file: Option<PathBuf>,
    /// Claim that holds the user name.
    #[arg(long, value_name = "CLAIM", default_value = "sub")]
    oidc_username_claim: String,
    /// Prefix of user names; - for none [default: ISSUER#, and none for the claim email].
    #[arg(long, value_name = "TEXT")]
    oidc_username_prefix: Option<String>,
    /// Claim that holds the groups.
    #[arg(long, value_name = "CLAIM")]
    oidc_groups_claim: Option<String>,
    /// Prefix of groups. Without one the issuer can put users into system:masters.
    #[arg(long, value_name = "TEXT")]
    oidc_groups_prefix: Option<String>,
    /// Claim that the tokens must have with this value. May be repeated.
    #[arg(long, value_name = "CLAIM=VALUE", value_parser = required_claim)]
    oidc_required_claim: Vec<Value>,
    /// Signing algorithms to accept: RS, PS or ES with 256, 384 or 512.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "RS256", value_parser = algorithm)]
    oidc_signing_algs: Vec<String>,
}

fn required_claim(text: &str) -> Result<Value> {
    let (claim, value) = text.split_once('=').filter(|(claim, _)| !claim.is_empty()).context("expected CLAIM=VALUE")?;
    Ok(json!({"claim": claim.trim(), "requiredValue": value.trim()}))
}

fn algorithm(name: &str) -> Result<String> {
    let all = signing_algorithms();
    ensure!(all.contains(&name), "expected one of {}", all.join(", "));
    Ok(name.to_owned())
}

impl OidcArgs {
    pub(super) fn load(
        &self,
        flags: &AuthenticationFlags,
        features: Features,
        fingerprints: &mut Fingerprints,
    ) -> Result<AuthenticationConfiguration> {
        let jwt = self.oidc_issuer_url.as_deref().map(|url| self.jwt(url)).transpose()?;
        fingerprints.add("--oidc-*", jwt.as_ref().map(|jwt| (jwt.to_string(), &self.oidc_signing_algs)));
        AuthenticationConfiguration::of_flags(flags, jwt, &self.oidc_signing_algs, features).map_err(|mut error| {
            if let ConfigError::Field { field, .. } = &mut error
                && let Some((_, flag)) = FIELDS.iter().find(|(known, _)| known == field)
            {
                *field = flag.to_string();
            }
            error.into()
        })
    }

    fn jwt(&self, url: &str) -> Result<Value> {
        let text = |flag: &Option<String>| flag.clone().unwrap_or_default();
        let ca = self.oidc_ca_file.as_deref().map(config_files::read).transpose().context("--oidc-ca-file")?;
        ensure!(ca.as_deref() != Some(""), "--oidc-ca-file: the file is empty");
        let prefix = match text(&self.oidc_username_prefix).as_str() {
            "" if self.oidc_username_claim != "email" => format!("{url}#"),
            "-" => String::new(),
            prefix => prefix.to_owned(),
        };
        Ok(json!({
            "issuer": {"url": url, "audiences": [text(&self.oidc_client_id)], "certificateAuthority": text(&ca)},
            "claimValidationRules": self.oidc_required_claim,
            "claimMappings": {
                "username": {"claim": self.oidc_username_claim, "prefix": prefix},
                "groups": {"claim": text(&self.oidc_groups_claim), "prefix": text(&self.oidc_groups_prefix)},
            },
        }))
    }
}
