//! An authorizer that asks a webhook by a SubjectAccessReview.
//!
//! Upstream: `staging/src/k8s.io/apiserver/plugin/pkg/authorizer/webhook`.

use std::path::PathBuf;
use std::time::Duration;

use api_machinery::parse_duration;
use config_files::{ConfigError, each, require};
use features::Features;
use serde::Deserialize;
use serde_json::Value;
use webhook_client::{CallError, ResponseCache, Webhook};

use super::{AccessQuery, review};
use crate::expression::{EvaluationError, Expression, Variable};
use crate::{Decision, UserInfo, Verdict};

const MAX_TIMEOUT: Duration = Duration::from_secs(30);
const CONDITIONS_LIMIT: usize = 64;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct WebhookSpec {
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: Option<String>,
    cache_authorized_requests: Option<bool>,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: Option<String>,
    cache_unauthorized_requests: Option<bool>,
    timeout: String,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: Option<String>,
    failure_policy: String,
    connection_info: ConnectionInfo,
    match_conditions: Vec<MatchCondition>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ConnectionInfo {
    r#type: String,
    kube_config_file: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MatchCondition {
    expression: String,
}

#[derive(Deserialize)]
struct ReviewStatus {
    allowed: Option<bool>,
    denied: Option<bool>,
    reason: Option<String>,
}

pub struct WebhookAuthorizer {
    name: String,
    webhook: Webhook,
    version: String,
    authorized_ttl: Duration,
    unauthorized_ttl: Duration,
    timeout: Duration,
    on_failure: Verdict,
    conditions: Vec<Expression>,
    cache: ResponseCache<Decision>,
}

impl WebhookAuthorizer {
    /// Creates an authorizer that has no match conditions, and no opinion when the webhook fails. `version` is `v1` or `v1beta1`.
    pub fn new(webhook: Webhook, version: &str, authorized_ttl: Duration, unauthorized_ttl: Duration) -> Self {
        Self {
            name: "default".into(),
            webhook,
            version: version.into(),
            authorized_ttl,
            unauthorized_ttl,
            timeout: MAX_TIMEOUT,
            on_failure: Verdict::NoOpinion,
            conditions: Vec::new(),
            cache: ResponseCache::default(),
        }
    }

    pub(super) fn of_spec(name: String, spec: WebhookSpec, features: Features) -> Result<Self, ConfigError> {
        let timeout = duration("timeout", &spec.timeout)?;
        require(!timeout.is_zero() && timeout <= MAX_TIMEOUT, "timeout", "must be > 0s and <= 30s")?;
        let version = spec.subject_access_review_version.as_str();
        require(matches!(version, "v1" | "v1beta1"), "subjectAccessReviewVersion", "must be v1 or v1beta1")?;
        let is_v1 = spec.match_condition_subject_access_review_version.is_none_or(|version| version == "v1");
        require(is_v1, "matchConditionSubjectAccessReviewVersion", "must be v1")?;
        let on_failure = match spec.failure_policy.as_str() {
            "NoOpinion" => Verdict::NoOpinion,
            "Deny" => Verdict::Deny,
            _ => {
                return Err(ConfigError::field("failurePolicy", "must be NoOpinion or Deny"));
            }
        };
        let is_short = spec.match_conditions.len() <= CONDITIONS_LIMIT;
        require(is_short, "matchConditions", format!("must have at most {CONDITIONS_LIMIT} items"))?;
        let conditions = each("matchConditions", spec.match_conditions, |one| {
            Expression::condition(&one.expression, Variable::Request, features)
        })?;
        let ttl = |field, text: Option<String>, default, is_cached| match is_cached {
            Some(false) => Ok(Duration::ZERO),
            _ => duration(field, text.as_deref().unwrap_or(default)),
        };
        let authorized = ttl("authorizedTTL", spec.authorized_ttl, "5m", spec.cache_authorized_requests)?;
        let unauthorized = ttl("unauthorizedTTL", spec.unauthorized_ttl, "30s", spec.cache_unauthorized_requests)?;
        let webhook = spec.connection_info.load().map_err(|error| error.below("connectionInfo"))?;
        Ok(Self { name, timeout, on_failure, conditions, ..Self::new(webhook, version, authorized, unauthorized) })
    }

    pub(super) async fn decide(&self, user: &UserInfo, query: &AccessQuery<'_>) -> Decision {
        let failed = |verdict, cause: String| Decision {
            verdict,
            reason: format!("authorization webhook {:?} failed: {cause}", self.name),
        };
        let spec = review::spec(user, query);
        match self.matches(&spec) {
            Ok(true) => {}
            Ok(false) => return Decision::no_opinion(""),
            Err(error) => return failed(self.on_failure, error.to_string()),
        }
        self.call(spec).await.unwrap_or_else(|error| match error {
            // A flood of requests must not get past a webhook that would deny them.
            CallError::Busy => failed(Verdict::Deny, error.to_string()),
            _ => failed(self.on_failure, error.to_string()),
        })
    }

    /// Evaluates the match conditions. A false condition decides the result, even if other conditions fail with an error.
    fn matches(&self, spec: &Value) -> Result<bool, EvaluationError> {
        let mut outcome = Ok(true);
        for condition in &self.conditions {
            match condition.holds(spec) {
                Ok(false) => return Ok(false),
                other => outcome = outcome.and(other),
            }
        }
        outcome
    }

    async fn call(&self, spec: Value) -> Result<Decision, CallError> {
        let (key, review) = (spec.to_string(), review::request(spec, &self.version));
        let (webhook, timeout) = (self.webhook.clone(), self.timeout);
        let (authorized, unauthorized) = (self.authorized_ttl, self.unauthorized_ttl);
        let call = async move {
            let status: ReviewStatus = webhook.review(&review, timeout).await?;
            let reason = status.reason.unwrap_or_default();
            Ok(match (status.denied, status.allowed) {
                (Some(true), _) => (Decision::deny(reason), unauthorized),
                (_, Some(true)) => (Decision::allow(reason), authorized),
                _ => (Decision::no_opinion(reason), unauthorized),
            })
        };
        self.cache.get(&key, call).await
    }

    pub(super) fn problem(&self) -> Option<String> {
        Some(format!("{}: {}", self.webhook, self.webhook.failure()?))
    }
}

impl ConnectionInfo {
    fn load(&self) -> Result<Webhook, ConfigError> {
        require(self.r#type == "KubeConfigFile", "type", "must be KubeConfigFile")?;
        require(self.kube_config_file.is_absolute(), "kubeConfigFile", "must be an absolute path")?;
        Webhook::load(&self.kube_config_file).map_err(|error| error.below("kubeConfigFile"))
    }
}

fn duration(field: &str, text: &str) -> Result<Duration, ConfigError> {
    let duration = parse_duration(text).ok().and_then(|signed| signed.try_into().ok());
    duration.ok_or_else(|| ConfigError::field(field, "expected a duration such as 3s"))
}
