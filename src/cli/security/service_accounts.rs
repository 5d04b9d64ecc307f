//! Flags of service-account tokens.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use auth::ServiceAccountOptions;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use pki::TokenKeys;
use webhook_client::Url;

use crate::cli::boolean;
use crate::cli::node_loss::time;

#[derive(Args, Debug, Clone)]
pub struct ServiceAccountArgs {
    /// Issuer of new tokens. If repeated, the others are accepted too. The default, https://kubernetes.default.svc.DOMAIN, is always
    /// accepted.
    #[arg(long, value_name = "URL", value_parser = NonEmptyStringValueParser::new())]
    service_account_issuer: Vec<String>,
    /// Where the discovery document says that the public keys are [default: /openid/v1/jwks of this master].
    #[arg(long, value_name = "URL", value_parser = https_url)]
    service_account_jwks_uri: Option<String>,
    /// Audiences of tokens for the API [default: the issuers].
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    api_audiences: Vec<String>,
    /// Private key (RSA or P-256) that signs new tokens [default: the cluster's own, which stays valid].
    #[arg(long, value_name = "FILE")]
    service_account_signing_key_file: Option<PathBuf>,
    /// Public keys, private keys or certificates whose tokens are accepted too. May be repeated.
    #[arg(long, value_name = "FILE")]
    service_account_key_file: Vec<PathBuf>,
    /// Longest lifetime that a TokenRequest gets; at least 1h.
    #[arg(long, value_name = "DURATION", value_parser = time)]
    service_account_max_token_expiration: Option<Duration>,
    /// Let the tokens that pods mount by default live for a year, for clients that never read them again [default: true].
    #[arg(long, value_name = "BOOL", value_parser = boolean, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    service_account_extend_token_expiration: Option<bool>,
}

fn https_url(text: &str) -> Result<String> {
    ensure!(Url::parse(text).is_ok_and(|url| url.scheme() == "https"), "expected https://HOST/PATH");
    Ok(text.to_owned())
}

impl ServiceAccountArgs {
    pub(super) fn load(&self) -> Result<ServiceAccountOptions> {
        let max_expiration = self.service_account_max_token_expiration.filter(|max| !max.is_zero());
        ensure!(
            max_expiration.is_none_or(|max| max.as_secs() >= 3600),
            "--service-account-max-token-expiration must be at least 1h"
        );
        let flag = "--service-account-signing-key-file";
        let signing_key = keys(self.service_account_signing_key_file.as_slice(), 1).context(flag)?;
        if let Some(key) = &signing_key {
            key.sign(&()).context(flag)?;
        }
        Ok(ServiceAccountOptions {
            issuers: self.service_account_issuer.clone(),
            audiences: self.api_audiences.clone(),
            jwks_uri: self.service_account_jwks_uri.clone(),
            signing_key,
            verifying_keys: keys(&self.service_account_key_file, usize::MAX).context("--service-account-key-file")?,
            max_expiration,
            strict_expiration: self.service_account_extend_token_expiration == Some(false),
        })
    }
}

/// Reads up to `most` service-account keys from each PEM file. Returns `None` if `files` is empty.
fn keys(files: &[PathBuf], most: usize) -> Result<Option<TokenKeys>> {
    let mut pems = Vec::new();
    for file in files {
        let (text, before) = (config_files::read(file)?, pems.len());
        pems.extend(pki::keys_in_pem(&text).into_iter().take(most));
        ensure!(pems.len() > before, "{} has no key in PEM of the types RSA or P-256", file.display());
    }
    let keys = (!pems.is_empty()).then(|| TokenKeys::from_pems(&pems)).transpose();
    keys.context("expected RSA or P-256 keys, or certificates of such keys")
}
