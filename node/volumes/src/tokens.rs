//! Service account tokens for pods: requested from the API, bound to the pod, and cached until most of their lifetime is over.
//!
//! Upstream: `pkg/kubelet/token`.

use std::collections::HashMap;

use health::ClockSteps;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount, ServiceAccountTokenProjection};
use k8s_openapi::jiff;
use kube::api::{Api, PostParams};
use node_core::spec;
use parking_lot::Mutex;

use super::OperationError;

/// How long a token is valid unless the pod asks for another time, in seconds.
const DEFAULT_EXPIRATION_SECONDS: i64 = 3600;
/// The age at which a token is renewed even if it would be valid for longer.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(24);
/// The retry delay after a failed token renewal, while the old token is still valid.
const RETRY: SignedDuration = SignedDuration::from_secs(30);

/// The cache key of a token: the pod's uid, the audience, and the lifetime in seconds.
type Key = (String, String, i64);

#[derive(Clone)]
struct Token {
    text: String,
    expires: Timestamp,
    refresh_at: Timestamp,
    /// Detects steps of the wall clock since the token was issued. After such a step, `expires` and `refresh_at` are meaningless.
    issued: ClockSteps,
}

/// The cache of the service account tokens that pods currently hold.
pub struct Tokens {
    client: kube::Client,
    cached: Mutex<HashMap<Key, Token>>,
}

impl Tokens {
    pub fn new(client: kube::Client) -> Tokens {
        Tokens { client, cached: Mutex::default() }
    }

    pub(super) fn forget(&self, pod_uid: &str) {
        self.cached.lock().retain(|(uid, _, _), _| uid != pod_uid);
    }

    /// Returns a valid service account token for a driver or a credential provider, and its expiry time.
    pub(super) async fn plain(
        &self,
        pod: &Pod,
        audience: &str,
        seconds: Option<i64>,
    ) -> Result<(String, Timestamp), OperationError> {
        let seconds = seconds.unwrap_or(DEFAULT_EXPIRATION_SECONDS);
        let (token, _) = self.valid(pod, audience.to_string(), seconds).await?;
        Ok((token.text, token.expires))
    }

    /// Returns a valid token for a projected volume, and the time at which to renew it.
    pub(super) async fn get(
        &self,
        pod: &Pod,
        projection: &ServiceAccountTokenProjection,
    ) -> Result<(String, Timestamp), OperationError> {
        let audience = projection.audience.clone().unwrap_or_default();
        let seconds = projection.expiration_seconds.unwrap_or(DEFAULT_EXPIRATION_SECONDS);
        let (token, refresh_at) = self.valid(pod, audience, seconds).await?;
        Ok((token.text, refresh_at))
    }

    async fn valid(&self, pod: &Pod, audience: String, seconds: i64) -> Result<(Token, Timestamp), OperationError> {
        let key = (spec::uid(pod).to_string(), audience, seconds);
        let now = Timestamp::now();
        let cached = self.cached.lock().get(&key).cloned();
        let is_fresh = |t: &&Token| now < t.refresh_at && !t.issued.has_stepped();
        if let Some(token) = cached.as_ref().filter(is_fresh) {
            return Ok((token.clone(), token.refresh_at));
        }
        match self.request(pod, &key.1, seconds, now).await {
            Ok(token) => {
                self.cached.lock().insert(key, token.clone());
                let refresh_at = token.refresh_at;
                Ok((token, refresh_at))
            }
            Err(error) => match cached.filter(|t| now < t.expires) {
                Some(token) => Ok((token, now + RETRY)),
                None => Err(OperationError::Token(Box::new(error))),
            },
        }
    }

    async fn request(&self, pod: &Pod, audience: &str, seconds: i64, now: Timestamp) -> Result<Token, kube::Error> {
        let account =
            pod.spec.as_ref().and_then(|s| s.service_account_name.clone()).unwrap_or_else(|| "default".into());
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), spec::namespace(pod));
        let request = TokenRequest {
            spec: Some(TokenRequestSpec {
                attestations: None,
                audiences: (!audience.is_empty()).then(|| vec![audience.to_string()]),
                expiration_seconds: Some(seconds),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Pod".into()),
                    name: Some(spec::name(pod).into()),
                    uid: Some(spec::uid(pod).into()),
                }),
            }),
            ..Default::default()
        };
        let response = api.create_token_request(&account, &PostParams::default(), &request).await?;
        let status = response.status.unwrap_or_default();
        // Not from the time of expiry: that is by the master's clock, which may differ from ours.
        let granted = response.spec.and_then(|spec| spec.expiration_seconds);
        let lifetime = SignedDuration::from_secs(granted.unwrap_or(seconds));
        // Renewed after four fifths of its time.
        let age = (lifetime * 4 / 5).min(MAX_AGE);
        Ok(Token {
            text: status.token.unwrap_or_default(),
            expires: now.checked_add(lifetime).unwrap_or(Timestamp::MAX),
            refresh_at: now + age,
            issued: ClockSteps::new(),
        })
    }
}
