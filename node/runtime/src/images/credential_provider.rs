//! Image credential providers: programs that return a registry's credentials, with the cache of their responses.
//!
//! Upstream: `pkg/credentialprovider/plugin`.

mod config;
#[cfg(test)]
mod tests;
mod token;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use node_io::truncate;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Mutex;

pub(super) use config::{ConfigError, load};
pub(super) use token::Requester;
use token::{Account, Subject};
pub use token::{ApiError, ServiceAccounts};

use super::keyring;
use super::keyring::Credential;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of bytes of a credential provider's error output that are logged.
const MAX_ERROR_BYTES: usize = 500;

/// Credentials, each with the pattern of the images that it is for.
type Entries = Vec<(String, Credential)>;

pub(super) struct Provider {
    spec: config::Spec,
    program: PathBuf,
    default_cache_duration: SignedDuration,
    caches: parking_lot::Mutex<HashMap<Option<Scope>, Arc<Cache>>>,
}

/// A credential provider's cached responses for one `Scope`, the set of pods that share them. The key is a repository, a registry, or the
/// empty string for all images. The lock is held while the provider runs, so that it runs only once for many concurrent pods.
type Cache = Mutex<HashMap<String, Cached>>;

/// A set of pods that share a credential provider's cached responses: the pods of one service account with the same annotations, or the
/// pods with one token.
#[derive(PartialEq, Eq, Hash)]
struct Scope {
    account_uid: String,
    annotations: BTreeMap<String, String>,
    token: Option<String>,
}

/// A provider's cached credentials. Their validity is measured by the wall clock, which also runs while the machine sleeps.
struct Cached {
    entries: Entries,
    valid: std::ops::Range<Timestamp>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    api_version: String,
    kind: String,
    cache_key_type: CacheKeyType,
    cache_duration: Option<String>,
    #[serde(default)]
    auth: Value,
}

#[derive(Deserialize)]
enum CacheKeyType {
    Image,
    Registry,
    Global,
}

/// An error of a credential provider. It never quotes the response, which holds passwords.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProviderError {
    #[error("cannot run it: {0}")]
    Run(#[from] std::io::Error),
    #[error("no response within {TIMEOUT:?}")]
    Timeout,
    #[error("{0}: {1}")]
    Failed(ExitStatus, String),
    #[error("its output is not a CredentialProviderResponse of {0} with a valid cacheKeyType and cacheDuration")]
    Response(String),
    #[error("cannot get the pod's service account: {0}")]
    Account(ApiError),
    #[error("cannot get a token of the pod's service account: {0}")]
    Token(ApiError),
    #[error("it returned the token as a password, which needs tokenAttributes.cacheType: Token")]
    TokenAsPassword,
}

impl Provider {
    pub(super) fn name(&self) -> &str {
        &self.spec.name
    }

    pub(super) fn uses_tokens(&self) -> bool {
        self.spec.token_attributes.is_some()
    }

    /// Returns the provider's credentials for `repository`, which is an image's full name without tag and digest.
    pub(super) async fn provide(&self, repository: &str, requester: Requester<'_>) -> Result<Entries, ProviderError> {
        let mut patterns = self.spec.match_images.iter();
        if !patterns.any(|pattern| keyring::covers(pattern, repository)) {
            return Ok(Vec::new());
        }
        let Some(attributes) = &self.spec.token_attributes else {
            return self.provide_for(repository, None).await;
        };
        let subject = tokio::time::timeout(TIMEOUT, attributes.subject(requester)).await;
        match subject.map_err(|elapsed| ProviderError::Account(elapsed.into()))?? {
            Subject::Node => self.provide_for(repository, None).await,
            Subject::Account(account) => self.provide_for(repository, Some(&account)).await,
            Subject::Nobody => Ok(Vec::new()),
        }
    }

    /// Returns the cache of this credential provider's responses for the service account `account`, or the cache for requests without a
    /// service account if it is `None`. It also drops the caches whose responses have all expired.
    fn cache(&self, account: Option<&Account>) -> Arc<Cache> {
        let scope = account.map(|account| Scope {
            account_uid: account.uid.clone(),
            annotations: account.annotations.clone(),
            token: account.is_cached_by_token.then(|| account.token.clone()),
        });
        let (mut caches, now) = (self.caches.lock(), Timestamp::now());
        caches.retain(|_, cache| {
            // A cache that is shared is in use.
            let unused = Arc::get_mut(cache).map(Mutex::get_mut);
            unused.is_none_or(|all| all.values().any(|cached| cached.valid.contains(&now)))
        });
        caches.entry(scope).or_default().clone()
    }

    async fn provide_for(&self, repository: &str, account: Option<&Account>) -> Result<Entries, ProviderError> {
        let registry = repository.split('/').next().unwrap_or_default();
        let cache = self.cache(account);
        let mut cache = cache.lock().await;
        let now = Timestamp::now();
        cache.retain(|_, cached| cached.valid.contains(&now));
        if let Some(cached) = [repository, registry, ""].iter().find_map(|k| cache.get(*k)) {
            return Ok(cached.entries.clone());
        }
        let output = tokio::time::timeout(TIMEOUT, self.run(repository, account)).await;
        let output = output.map_err(|_| ProviderError::Timeout)??;
        let invalid = || ProviderError::Response(self.spec.api_version.clone());
        let (response, duration) = self.parse(&output).ok_or_else(invalid)?;
        let key = match response.cache_key_type {
            CacheKeyType::Image => repository,
            CacheKeyType::Registry => registry,
            CacheKeyType::Global => "",
        };
        let holder = account.map_or("", |account| &account.uid);
        let entries = keyring::entries(&response.auth, holder).unwrap_or_default();
        // The cache would give one pod's token to other pods.
        if let Some(account) = account.filter(|account| !account.is_cached_by_token)
            && entries.iter().any(|(_, c)| c.auth.password == account.token)
        {
            return Err(ProviderError::TokenAsPassword);
        }
        let cached =
            Cached { entries: entries.clone(), valid: now..now.checked_add(duration).unwrap_or(Timestamp::MAX) };
        cache.insert(key.to_owned(), cached);
        Ok(entries)
    }

    async fn run(&self, repository: &str, account: Option<&Account>) -> Result<Vec<u8>, ProviderError> {
        let environment = self.spec.env.iter().flatten();
        let mut child = Command::new(&self.program)
            .args(self.spec.args.iter().flatten())
            .env_remove("NOTIFY_SOCKET")
            .env_remove("XEBEC_TOKEN")
            .envs(environment.map(|variable| (&variable.name, &variable.value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut request =
            json!({"kind": "CredentialProviderRequest", "apiVersion": self.spec.api_version, "image": repository});
        if let Some(account) = account {
            request["serviceAccountToken"] = json!(account.token);
            if !account.annotations.is_empty() {
                request["serviceAccountAnnotations"] = json!(account.annotations);
            }
        }
        if let Some(mut input) = child.stdin.take() {
            // A plugin need not read it.
            let _ = input.write_all(format!("{request}\n").as_bytes()).await;
        }
        let output = child.wait_with_output().await?;
        if !output.status.success() {
            let mut errors = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            if let Some(account) = account {
                errors = errors.replace(&account.token, "[token]");
            }
            truncate(&mut errors, MAX_ERROR_BYTES);
            return Err(ProviderError::Failed(output.status, errors));
        }
        Ok(output.stdout)
    }

    fn parse(&self, output: &[u8]) -> Option<(Response, SignedDuration)> {
        let response: Response = serde_json::from_slice(output).ok()?;
        let duration = match &response.cache_duration {
            Some(text) => component_helpers::parse_duration(text).ok()?,
            None => self.default_cache_duration,
        };
        let is_valid = response.kind == "CredentialProviderResponse" && response.api_version == self.spec.api_version;
        is_valid.then_some((response, duration))
    }
}
