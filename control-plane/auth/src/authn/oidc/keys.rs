//! An issuer's public keys, found by OpenID discovery. They are fetched again on a timer, so that a withdrawn key stops working, and
//! whenever no known key verifies a token, so that a new key works at once. While the issuer is down, the last fetched keys stay in use.

use std::time::Duration;

use config_files::{ConfigError, require};
use parking_lot::RwLock;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use webhook_client::{CallError, HttpsClient, Url};

use super::OidcError;
use super::jws::{Jwk, Jws};

/// The minimum interval between key fetches from the issuer, because anybody can send tokens with wrong signatures.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The maximum number of tokens that wait for a key fetch. Further tokens are verified with the known keys only.
const WAITING_LIMIT: usize = 1024;

#[derive(PartialEq)]
pub(super) struct KeySource {
    pub issuer: String,
    /// The URL of the discovery document, or empty for the issuer's well-known URL.
    pub discovery_url: String,
    pub ca_bundle: String,
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot fetch the keys of {issuer}: {cause}")]
pub(crate) struct FetchError {
    issuer: String,
    cause: CallError,
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

#[derive(Default)]
struct Fetches {
    /// The time at which the last fetch of the OIDC issuer's keys started, even if that fetch was cancelled.
    started: Option<Instant>,
    /// The start time and outcome of the last completed fetch of the OIDC issuer's keys.
    ended: Option<(Instant, Result<(), FetchError>)>,
}

pub(crate) struct IssuerKeys {
    pub(super) source: KeySource,
    pub(super) client: HttpsClient,
    discovery: Url,
    keys: RwLock<Vec<Jwk>>,
    fetches: Mutex<Fetches>,
    waiting: Semaphore,
}

impl IssuerKeys {
    pub(super) fn new(source: KeySource) -> Result<Self, ConfigError> {
        let base = source.issuer.trim_end_matches('/');
        https_url("url", base)?;
        require(source.discovery_url.trim_end_matches('/') != base, "discoveryURL", "must differ from url")?;
        let discovery = match source.discovery_url.as_str() {
            "" => https_url("url", &format!("{base}/.well-known/openid-configuration"))?,
            url => https_url("discoveryURL", url)?,
        };
        let client = HttpsClient::new(&source.ca_bundle);
        Ok(Self {
            client: client.map_err(|error| ConfigError::field("certificateAuthority", error))?,
            source,
            discovery,
            keys: RwLock::default(),
            fetches: Mutex::default(),
            waiting: Semaphore::new(WAITING_LIMIT),
        })
    }

    pub fn issuer(&self) -> &str {
        &self.source.issuer
    }

    pub(super) async fn verify(&self, token: &Jws<'_>) -> Result<(), OidcError> {
        let is_signed = || self.keys.read().iter().any(|key| key.has_signed(token));
        if is_signed() {
            return Ok(());
        }
        let _waiting = self.waiting.try_acquire().map_err(|_| OidcError::Signature)?;
        let asked = Instant::now();
        let fetched = self.fetch_unless(|started, _| started >= asked).await;
        if is_signed() {
            Ok(())
        } else if fetched.is_err() && self.keys.read().is_empty() {
            Err(OidcError::NoKeys)
        } else {
            Err(OidcError::Signature)
        }
    }

    /// Fetches the OIDC issuer's public keys again if the refresh interval, or after a failure the retry interval, has passed. Returns the
    /// outcome of the last fetch.
    pub async fn keep_current(&self) -> Result<(), FetchError> {
        self.fetch_unless(|started, is_ok| started.elapsed() < if is_ok { REFRESH_INTERVAL } else { RETRY_INTERVAL })
            .await
    }

    async fn fetch_unless(&self, suffices: impl Fn(Instant, bool) -> bool) -> Result<(), FetchError> {
        let mut fetches = self.fetches.lock().await;
        if let Some((started, outcome)) = &fetches.ended
            && suffices(*started, outcome.is_ok())
        {
            return outcome.clone();
        }
        if let Some(started) = fetches.started {
            tokio::time::sleep_until(started + MIN_INTERVAL).await;
        }
        let started = *fetches.started.insert(Instant::now());
        let outcome = self.fetch().await.map_err(|cause| FetchError { issuer: self.source.issuer.clone(), cause });
        fetches.ended = Some((started, outcome.clone()));
        outcome
    }

    async fn fetch(&self) -> Result<(), CallError> {
        let Discovery { issuer, jwks_uri } = self.client.get_json(self.discovery.as_str()).await?;
        if issuer != self.source.issuer {
            return Err(CallError::Response(format!("the issuer calls itself {issuer:?}")));
        }
        let set: KeySet = self.client.get_json(&jwks_uri).await?;
        let mut keys = self.keys.write();
        *keys = set.keys.iter().filter_map(Jwk::parse).collect();
        if keys.is_empty() {
            Err(CallError::Response(format!("{jwks_uri} has no RSA or EC signing key")))
        } else {
            Ok(())
        }
    }
}

fn https_url(field: &str, text: &str) -> Result<Url, ConfigError> {
    let is_plain = |url: &Url| url.scheme() == "https" && !url.authority().contains('@') && !text.contains(['?', '#']);
    let url = Url::parse(text).ok().filter(is_plain);
    url.ok_or_else(|| ConfigError::field(field, "expected https://HOST[/PATH], without user, query or fragment"))
}
