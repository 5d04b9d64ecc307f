//! Issuers, audiences and keys of service-account tokens.
//!
//! The cluster's own issuer and keys stay valid even if flags add others, because pods hold the tokens that were issued with them for up to
//! a year.
//!
//! Upstream: `pkg/serviceaccount/openidmetadata.go`.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use pki::TokenKeys;
use serde_json::{Value, json};

/// The values of the API server's service account flags. In the default value, none of the flags is set.
#[derive(Clone, Debug, Default)]
pub struct ServiceAccountOptions {
    /// The accepted issuers. The first is used for new tokens.
    pub issuers: Vec<String>,
    pub audiences: Vec<String>,
    pub jwks_uri: Option<String>,
    pub signing_key: Option<TokenKeys>,
    pub verifying_keys: Option<TokenKeys>,
    pub max_expiration: Option<Duration>,
    /// Whether pods' service account tokens expire at the requested time, rather than being extended to a year.
    pub strict_expiration: bool,
}

/// How tokens are issued and which are accepted.
#[derive(Clone, Debug)]
pub struct TokenConfig {
    /// The accepted issuers of service account tokens. The list is never empty, and the first issuer is used for new tokens.
    pub(super) issuers: Vec<String>,
    /// The default audiences of a TokenRequest.
    pub(super) audiences: Vec<String>,
    pub(super) accepted_audiences: Vec<String>,
    jwks_uri: String,
    pub(super) options: ServiceAccountOptions,
}

impl TokenConfig {
    /// Builds the configuration for service account tokens. `own_issuer` is `https://kubernetes.default.svc.DOMAIN`, and `server_url` is
    /// the URL at which clients reach this server.
    pub fn new(own_issuer: &str, server_url: &str, options: ServiceAccountOptions) -> Self {
        let with_own = |list: &[String]| {
            let own = Some(own_issuer.to_owned()).filter(|own| !list.contains(own));
            list.iter().cloned().chain(own).collect::<Vec<_>>()
        };
        let audiences = [&options.audiences, &options.issuers].into_iter().find(|list| !list.is_empty());
        let audiences = audiences.cloned().unwrap_or_else(|| with_own(&[]));
        Self {
            issuers: with_own(&options.issuers),
            accepted_audiences: with_own(&audiences),
            audiences,
            jwks_uri: options.jwks_uri.clone().unwrap_or_else(|| format!("{server_url}/openid/v1/jwks")),
            options,
        }
    }

    /// Returns all keys that can verify service account tokens. These are the keys that flags name, and `own`, the keys from the server's
    /// data directory.
    pub(super) fn keys<'a>(&'a self, own: &'a TokenKeys) -> impl Iterator<Item = &'a TokenKeys> {
        self.options.signing_key.iter().chain([own]).chain(&self.options.verifying_keys)
    }

    /// Builds the document `/.well-known/openid-configuration`.
    pub fn openid_configuration(&self, own: &TokenKeys) -> Value {
        let algorithms: BTreeSet<_> = self.keys(own).flat_map(TokenKeys::algorithm_names).collect();
        json!({
            "issuer": self.issuers[0],
            "jwks_uri": self.jwks_uri,
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": algorithms,
        })
    }

    /// Builds the JSON Web Key Set that `/openid/v1/jwks` serves.
    pub fn key_set(&self, own: &TokenKeys) -> Value {
        let mut ids = HashSet::new();
        let keys = self.keys(own).flat_map(TokenKeys::jwks).filter(|key| ids.insert(key["kid"].to_string()));
        json!({"keys": keys.collect::<Vec<_>>()})
    }
}
