//! Authorization: a request is checked first against the superuser group, and then by the configured authorizers (Node and RBAC by
//! default). The first that allows or denies it decides.
//!
//! Only webhook authorizers make a caller wait. `AccessQuery` corresponds to upstream's `authorizer.Attributes`. The pipeline's
//! [`RequestInfo`] is converted to an `AccessQuery`. The two types are separate because access reviews and checks inside the server use
//! verbs that no URL has.
//!
//! Upstream: `pkg/kubeapiserver/authorizer`.

mod configuration;
mod node;
mod review;
mod webhook;

use std::pin::pin;
use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{DeniedRequest, Status};
use config_files::Reloadable;
use dyn_async::dyn_async;
use features::Features;
use futures::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use self::configuration::Mode;
use self::node::NodeAuthorizer;
use crate::identity::{Authorizer, Decision, UserInfo, Verdict};
use crate::rbac::{PolicyRule, Rbac};
use crate::request_info::RequestInfo;

pub use self::configuration::AuthorizationConfiguration;
pub use self::node::node_name;
pub use self::webhook::WebhookAuthorizer;

/// Limits the number of threads that block on an authorization webhook at once.
static BLOCKED_THREADS: Semaphore = Semaphore::const_new(128);

/// The group that may do everything.
pub const SUPERUSERS: &str = "system:masters";

/// The action that a user wants to perform, in the terms of `SubjectAccessReview`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccessQuery<'a> {
    pub verb: &'a str,
    /// Whether this is a resource request. If not, only `verb` and `path` are used.
    pub is_resource: bool,
    pub group: &'a str,
    pub version: &'a str,
    /// The resource's plural name.
    pub resource: &'a str,
    pub subresource: &'a str,
    /// The namespace, which is empty for cluster-scoped requests and for requests across all namespaces.
    pub namespace: &'a str,
    /// The object's name, which is empty for requests on a collection.
    pub name: &'a str,
    pub path: &'a str,
    /// The field selector of a list or watch; empty if there is none.
    pub field_selector: &'a str,
    pub label_selector: &'a str,
}

impl<'a> AccessQuery<'a> {
    /// The authorization attributes of a request.
    pub fn of(info: &'a RequestInfo) -> Self {
        Self {
            verb: info.verb,
            is_resource: info.is_resource,
            group: &info.group,
            version: &info.version,
            resource: &info.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
            name: &info.name,
            path: &info.path,
            field_selector: &info.field_selector,
            label_selector: &info.label_selector,
        }
    }
}

/// All authorizers together. Cheap to clone.
#[derive(Clone)]
pub struct Authorization {
    node: Arc<NodeAuthorizer>,
    rbac: Rbac,
    configuration: Reloadable<AuthorizationConfiguration>,
}

impl Authorization {
    pub fn new(reader: Arc<dyn ObjectReader>, features: Features) -> Self {
        Self {
            node: Arc::new(NodeAuthorizer::new(reader.clone(), features)),
            rbac: Rbac::new(reader),
            configuration: Reloadable::default(),
        }
    }

    pub fn with_configuration(self, configuration: Reloadable<AuthorizationConfiguration>) -> Self {
        Self { configuration, ..self }
    }

    pub fn rbac(&self) -> &Rbac {
        &self.rbac
    }

    /// Returns the decision of the first authorizer that has an opinion. If none has, their reasons are joined as upstream joins them.
    pub async fn decide_async(&self, user: &UserInfo, query: &AccessQuery<'_>) -> Decision {
        if user.is_in_group(SUPERUSERS) {
            return Decision::allow("");
        }
        let mut reasons = Vec::new();
        for mode in &self.configuration.get().0 {
            let decision = match mode {
                Mode::Node => self.node.decide(user, query),
                Mode::Rbac => self.rbac.decide(user, query),
                Mode::AlwaysAllow => Decision::allow(""),
                Mode::Webhook(webhook) => Box::pin(webhook.decide(user, query)).await,
            };
            if decision.verdict != Verdict::NoOpinion {
                return decision;
            }
            reasons.extend(Some(decision.reason).filter(|reason| !reason.is_empty()));
        }
        Decision::no_opinion(reasons.join("\n"))
    }

    /// Blocking variant of `decide_async` for callers that cannot await, such as CEL expressions. While a webhook is called, the thread
    /// blocks and its other tasks move to another thread (docs/adr/0083).
    pub fn decide(&self, user: &UserInfo, query: &AccessQuery<'_>) -> Decision {
        block_on(self.decide_async(user, query))
    }

    /// Returns `Ok` if the query is allowed, and upstream's 403 otherwise.
    pub fn require(&self, user: &UserInfo, query: &AccessQuery<'_>) -> Result<(), Status> {
        outcome(user, query, &self.decide(user, query))
    }

    /// Returns `Ok` if all queries are allowed, and otherwise the 403 of the first that is not.
    pub(crate) async fn require_all(&self, user: &UserInfo, queries: &[AccessQuery<'_>]) -> Result<(), Status> {
        for query in queries {
            outcome(user, query, &self.decide_async(user, query).await)?;
        }
        Ok(())
    }

    /// Returns the policy rules that can be listed for a user in a namespace, and the reasons why the list may be incomplete.
    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<PolicyRule>, Vec<String>) {
        let (mut rules, mut errors) = self.rbac.rules_for(user, namespace);
        if user.is_in_group(SUPERUSERS) {
            rules.extend(PolicyRule::everything());
        }
        if node_name(user).is_some() {
            errors.insert(0, "node authorizer does not support user rule resolution".into());
        }
        if self.configuration.get().has_webhook() {
            errors.push("webhook authorizer does not support user rule resolution".into());
        }
        (rules, errors)
    }
}

#[dyn_async]
impl Authorizer for Authorization {
    fn authorize(&self, user: &UserInfo, info: &RequestInfo) -> Decision {
        self.decide(user, &AccessQuery::of(info))
    }

    async fn authorize_async(&self, user: &UserInfo, info: &RequestInfo) -> Decision {
        self.decide_async(user, &AccessQuery::of(info)).await
    }
}

fn outcome(user: &UserInfo, query: &AccessQuery<'_>, decision: &Decision) -> Result<(), Status> {
    if decision.is_allowed() { Ok(()) } else { Err(denied(user, query, &decision.reason)) }
}

/// Returns the 403 Status for a request that the authorizer has denied.
pub fn denied(user: &UserInfo, query: &AccessQuery<'_>, reason: &str) -> Status {
    let request = DeniedRequest {
        user: &user.name,
        verb: query.verb,
        group: query.group,
        resource: if query.is_resource { query.resource } else { "" },
        subresource: query.subresource,
        namespace: query.namespace,
        name: query.name,
        path: query.path,
    };
    Status::access_denied(&request, reason)
}

fn block_on(decision: impl Future<Output = Decision>) -> Decision {
    let mut decision = pin!(decision);
    if let Some(known) = decision.as_mut().now_or_never() {
        return known;
    }
    let Ok(_thread) = BLOCKED_THREADS.try_acquire() else {
        return Decision::deny("too many requests are waiting for an authorization webhook");
    };
    let decision = flow_control::release_while(decision);
    tokio::task::block_in_place(|| Handle::current().block_on(decision))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn authorization_check_that_waits_for_a_webhook_releases_its_flow_control_seat() {
        let pool = Arc::new(flow_control::WorkerSeats::new(1, 10));
        let seats = pool.enter().await.expect("the only seat");
        let other = tokio::spawn(async move { pool.enter().await.is_ok() });
        let webhook = async {
            let other = tokio::time::timeout(Duration::from_secs(60), other).await;
            assert!(matches!(other, Ok(Ok(true))), "{other:?}");
            Decision::deny("by the webhook")
        };
        let request = tokio::spawn(seats.hold(async { block_on(webhook) }));
        assert_eq!(request.await.expect("ended").reason, "by the webhook");
    }
}
