//! The outcomes and durations of authentication and authorization.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/filters/metrics.go`.

use std::time::Instant;

use api_machinery::Status;
use auth::{Decision, UserInfo, Verdict};
use component_metrics::Component::ApiServer;
use component_metrics::{CounterVec, HistogramVec, exponential_buckets};

const BUCKETS: [f64; 15] = exponential_buckets(0.001, 2.0);
/// The user names that may appear as metric labels. Other names are left out of the metrics.
const NAMED_USERS: [&str; 5] =
    ["admin", "client", "kube_proxy", "kubelet", "system:serviceaccount:kube-system:default"];

static USERS: CounterVec<1> =
    ApiServer.counter("authenticated_user_requests", "Authenticated requests, by the kind of user name", ["username"]);
static AUTHENTICATIONS: CounterVec<1> =
    ApiServer.counter("authentication_attempts", "Authentications of requests", ["result"]);
static AUTHENTICATION_TIME: HistogramVec<1> =
    ApiServer.histogram("authentication_duration_seconds", "Time of authentication", ["result"], &BUCKETS);
static AUTHORIZATIONS: CounterVec<1> =
    ApiServer.counter("authorization_attempts_total", "Authorizations of requests", ["result"]);
static AUTHORIZATION_TIME: HistogramVec<1> =
    ApiServer.histogram("authorization_duration_seconds", "Time of authorization", ["result"], &BUCKETS);

pub(crate) fn authenticated(outcome: &Result<Option<UserInfo>, Status>, started: Instant) {
    let result = match outcome {
        Ok(Some(user)) => {
            USERS.with([user_label(&user.name)]).inc();
            "success"
        }
        Ok(None) => "failure",
        Err(_) => "error",
    };
    AUTHENTICATIONS.with([result]).inc();
    AUTHENTICATION_TIME.with([result]).observe_since(started);
}

pub(crate) fn authorized(decision: &Decision, started: Instant) {
    let result = match decision.verdict {
        Verdict::Allow => "allowed",
        Verdict::Deny => "denied",
        Verdict::NoOpinion => "no-opinion",
    };
    AUTHORIZATIONS.with([result]).inc();
    AUTHORIZATION_TIME.with([result]).observe_since(started);
}

fn user_label(name: &str) -> &str {
    match name {
        _ if NAMED_USERS.contains(&name) => name,
        _ if name.contains('@') => "email_id",
        _ => "other",
    }
}
