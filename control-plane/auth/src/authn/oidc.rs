//! The ID tokens of an OpenID Connect issuer: algorithm, signature, audience and time are verified, then the claims name a user.
//!
//! Upstream: `staging/src/k8s.io/apiserver/plugin/pkg/authenticator/token/oidc`.

mod claims;
mod jws;
mod keys;

use std::sync::Arc;
use std::time::Duration;

use config_files::{ConfigError, require};
use features::Features;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use webhook_client::{CallError, ResponseCache};

use crate::UserInfo;
use crate::expression::EvaluationError;
use claims::{ClaimMapper, MappingsSpec, RuleSpec, strings};
use jws::Jws;
pub use jws::signing_algorithms;
use keys::{IssuerKeys, KeySource};

/// The leeway for a token's `nbf` claim, because an issuer's clock may be ahead.
const NOT_BEFORE_LEEWAY_SECONDS: f64 = 60.0;
const DISTRIBUTED_CLAIM_TTL: Duration = Duration::from_secs(10);

/// Why a token of a configured issuer is not valid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OidcError {
    #[error("the issuer's keys have not been fetched yet")]
    NoKeys,
    #[error("id token signed with unsupported algorithm, expected {0:?}")]
    Algorithm(Vec<String>),
    #[error("failed to verify signature")]
    Signature,
    #[error("expected audience in {expected:?} got {got:?}")]
    Audience { expected: Vec<String>, got: Vec<String> },
    #[error("token is expired")]
    Expired,
    #[error("current time is before the nbf (not before) time")]
    NotValidYet,
    #[error("email not verified")]
    EmailNotVerified,
    #[error("{0} is missing, empty or of the wrong type")]
    Claim(String),
    #[error("required claim {0} is missing or has another value")]
    RequiredClaim(String),
    #[error("validation expression '{expression}' failed: {message}")]
    Rule { expression: String, message: String },
    #[error(transparent)]
    Evaluation(#[from] EvaluationError),
    #[error("could not expand distributed claims: {0}")]
    Distributed(#[from] CallError),
}

/// One item of the configuration's `jwt` list, as written in the file.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct JwtSpec {
    issuer: IssuerSpec,
    claim_validation_rules: Vec<RuleSpec>,
    claim_mappings: MappingsSpec,
    user_validation_rules: Vec<RuleSpec>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct IssuerSpec {
    url: String,
    #[serde(rename = "discoveryURL")]
    discovery_url: String,
    certificate_authority: String,
    audiences: Vec<String>,
    audience_match_policy: String,
    egress_selector_type: String,
}

impl IssuerSpec {
    fn validate(&self, own_issuers: &[String]) -> Result<(), ConfigError> {
        require(!own_issuers.contains(&self.url), "url", "must differ from --service-account-issuer")?;
        let has_audiences = !self.audiences.is_empty() && !self.audiences.iter().any(String::is_empty);
        require(has_audiences, "audiences", "needs at least one, and none may be empty")?;
        let policy = (self.audience_match_policy.as_str(), self.audiences.len());
        require(matches!(policy, ("MatchAny", _) | ("", 1)), "audienceMatchPolicy", "must be MatchAny")?;
        let is_direct = matches!(self.egress_selector_type.as_str(), "" | "controlplane");
        require(
            is_direct,
            "egressSelectorType",
            "only controlplane is supported: masters connect to the issuer themselves",
        )
    }
}

pub(super) struct JwtAuthenticator {
    pub keys: Arc<IssuerKeys>,
    algorithms: Vec<String>,
    audiences: Vec<String>,
    mapper: ClaimMapper,
    distributed: ResponseCache<Arc<str>>,
}

impl JwtAuthenticator {
    pub fn new(
        spec: JwtSpec,
        algorithms: &[String],
        own_issuers: &[String],
        previous: &[Self],
        features: Features,
    ) -> Result<Self, ConfigError> {
        let issuer = spec.issuer;
        issuer.validate(own_issuers).map_err(|error| error.below("issuer"))?;
        let source = KeySource {
            issuer: issuer.url,
            discovery_url: issuer.discovery_url,
            ca_bundle: issuer.certificate_authority,
        };
        let keys = match previous.iter().find(|known| known.keys.source == source) {
            Some(known) => known.keys.clone(),
            None => Arc::new(IssuerKeys::new(source).map_err(|error| error.below("issuer"))?),
        };
        Ok(Self {
            keys,
            algorithms: algorithms.to_vec(),
            audiences: issuer.audiences,
            mapper: ClaimMapper::new(
                spec.claim_mappings,
                spec.claim_validation_rules,
                spec.user_validation_rules,
                features,
            )?,
            distributed: ResponseCache::default(),
        })
    }

    /// Verifies a token and returns its claims.
    async fn verify(&self, token: Jws<'_>, now: Timestamp) -> Result<Value, OidcError> {
        if !self.algorithms.contains(&token.header.alg) {
            return Err(OidcError::Algorithm(self.algorithms.clone()));
        }
        self.keys.verify(&token).await?;
        let claims = token.claims().ok_or_else(|| OidcError::Claim("the payload".into()))?;
        let got = strings(&claims["aud"]).unwrap_or_default();
        if !got.iter().any(|audience| self.audiences.contains(audience)) {
            return Err(OidcError::Audience { expected: self.audiences.clone(), got });
        }
        let time = |name: &str| {
            // Some issuers write times as strings.
            let quoted = claims[name].as_str().and_then(|text| text.parse::<u32>().ok());
            let seconds = claims[name].as_f64().or(quoted.map(f64::from));
            seconds.ok_or_else(|| OidcError::Claim(name.into()))
        };
        let now = now.as_duration().as_secs_f64();
        if time("exp")? < now {
            return Err(OidcError::Expired);
        }
        if !claims["nbf"].is_null() && time("nbf")? > now + NOT_BEFORE_LEEWAY_SECONDS {
            return Err(OidcError::NotValidYet);
        }
        Ok(claims)
    }

    /// Resolves a distributed groups claim, which only says where the groups can be fetched (OpenID Connect Core, 5.6.2).
    async fn expand_groups(&self, claims: &mut Value, all: &[Self], now: Timestamp) -> Result<(), OidcError> {
        let claim = self.mapper.groups_claim().filter(|claim| claims.get(claim).is_none());
        let Some((claim, source)) = claim.and_then(|claim| Some((claim, claims["_claim_names"][claim].as_str()?)))
        else {
            return Ok(());
        };
        let source = claims["_claim_sources"].get(source).cloned();
        let source = source.ok_or_else(|| OidcError::Claim("_claim_sources".into()))?;
        let Some(url) = source["endpoint"].as_str().map(str::to_owned) else {
            return Ok(());
        };
        let (client, key) = (self.keys.client.clone(), source.to_string());
        let fetch = async move {
            let body = client.get(&url, source["access_token"].as_str()).await?;
            Ok((String::from_utf8_lossy(&body).trim().into(), DISTRIBUTED_CLAIM_TTL))
        };
        let text = self.distributed.get(&key, fetch).await?;
        let unknown = || CallError::Response("expected a JWT of a configured issuer".into());
        let (issuer, token) = issuer_of(all, &text).ok_or_else(unknown)?;
        let groups = issuer.verify(token, now).await?.get(claim).cloned();
        claims[claim] = groups.ok_or_else(|| OidcError::Claim(claim.into()))?;
        Ok(())
    }
}

fn issuer_of<'a>(all: &'a [JwtAuthenticator], token: &'a str) -> Option<(&'a JwtAuthenticator, Jws<'a>)> {
    let token = Jws::parse(token)?;
    let url = match token.issuer.as_str() {
        // Google omits the scheme in some tokens.
        "accounts.google.com" => "https://accounts.google.com",
        url => url,
    };
    Some((all.iter().find(|one| one.keys.issuer() == url)?, token))
}

/// Returns the user of a token, or `None` if it is not a JWT of one of the issuers in `all`.
pub(super) async fn authenticate(
    all: &[JwtAuthenticator],
    token: &str,
    now: Timestamp,
) -> Result<Option<UserInfo>, OidcError> {
    let Some((issuer, token)) = issuer_of(all, token) else {
        return Ok(None);
    };
    let mut claims = issuer.verify(token, now).await?;
    issuer.expand_groups(&mut claims, all, now).await?;
    issuer.mapper.user(claims).map(Some)
}
