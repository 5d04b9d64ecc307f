//! Parses and validates an AuthenticationConfiguration file, which names the issuers of JWTs and the paths that allow anonymous requests.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/apis/apiserver/validation`.

use std::collections::HashSet;

use config_files::{APISERVER_CONFIG, ConfigError, decode, decode_kind, each, parse, require};
use features::Features;
use serde::Deserialize;
use serde_json::Value;

use super::oidc::{JwtAuthenticator, JwtSpec, signing_algorithms};
use crate::RequestInfo;

const ISSUERS_LIMIT: usize = 64;
/// The path at which a joining machine reads the cluster's CA, before it can safely send its token.
const CLUSTER_INFO: &str = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
/// The path at which a machine proves that it knows a pre-shared token.
const TOKEN_EXCHANGE: &str = "/xebec/pre-shared-token/exchange";
/// The health endpoints, which allow anonymous requests because load balancers have no credentials.
const PROBES: [&str; 3] = ["/healthz", "/livez", "/readyz"];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Document {
    jwt: Vec<JwtSpec>,
    anonymous: Option<Anonymous>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Anonymous {
    enabled: bool,
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    path: String,
}

/// The command-line flags that an AuthenticationConfiguration must be consistent with.
#[derive(Clone, Debug, Default)]
pub struct AuthenticationFlags {
    pub anonymous_auth: Option<bool>,
    pub service_account_issuers: Vec<String>,
}

#[derive(Default)]
pub struct AuthenticationConfiguration {
    pub(super) jwt: Vec<JwtAuthenticator>,
    anonymous: Option<Anonymous>,
}

impl AuthenticationConfiguration {
    /// Parses the text of a configuration file. Issuers that are also in `previous` keep their fetched keys.
    pub fn parse(
        text: &str,
        flags: &AuthenticationFlags,
        previous: Option<&Self>,
        features: Features,
    ) -> Result<Self, ConfigError> {
        let document: Document = decode_kind(parse(text)?, "AuthenticationConfiguration", &APISERVER_CONFIG)?;
        let mut configuration = Self::of_flags(flags, None, &[], features)?;
        if let Some(anonymous) = document.anonymous {
            require(flags.anonymous_auth.is_none(), "anonymous", "must not be set together with --anonymous-auth")?;
            let has_effect = anonymous.enabled || anonymous.conditions.is_empty();
            require(has_effect, "anonymous.conditions", "need anonymous.enabled: true")?;
            configuration.anonymous = Some(anonymous);
        }
        require(document.jwt.len() <= ISSUERS_LIMIT, "jwt", format!("must have at most {ISSUERS_LIMIT} items"))?;
        let algorithms = signing_algorithms().map(str::to_owned);
        let previous = previous.map_or(&[][..], |previous| &previous.jwt);
        let mut urls = HashSet::new();
        configuration.jwt = each("jwt", document.jwt, |spec| {
            let jwt = JwtAuthenticator::new(spec, &algorithms, &flags.service_account_issuers, previous, features)?;
            require(urls.insert(jwt.keys.issuer().to_owned()), "issuer.url", "another item has the same")?;
            Ok(jwt)
        })?;
        Ok(configuration)
    }

    /// Builds the configuration from flags, when there is no file. `jwt` holds the `--oidc-…` flags in the form of one item of a file's
    /// `jwt` list.
    pub fn of_flags(
        flags: &AuthenticationFlags,
        jwt: Option<Value>,
        algorithms: &[String],
        features: Features,
    ) -> Result<Self, ConfigError> {
        let jwt = jwt.map(|spec| {
            JwtAuthenticator::new(decode(spec)?, algorithms, &flags.service_account_issuers, &[], features)
        });
        Ok(Self {
            jwt: Vec::from_iter(jwt.transpose()?),
            anonymous: flags.anonymous_auth.map(|enabled| Anonymous { enabled, conditions: Vec::new() }),
        })
    }

    /// Returns whether a request without credentials is accepted as anonymous, and so goes on to authorization (docs/adr/0082).
    pub(super) fn allows_anonymous(&self, info: &RequestInfo) -> bool {
        let reads = |path: &str| info.is_read_only() && info.path == path;
        match &self.anonymous {
            None => true,
            Some(_) if reads(CLUSTER_INFO) || info.path == TOKEN_EXCHANGE => true,
            Some(Anonymous { enabled: false, .. }) => PROBES.into_iter().any(reads),
            Some(Anonymous { conditions, .. }) => {
                conditions.is_empty() || conditions.iter().any(|one| one.path == info.path)
            }
        }
    }
}
