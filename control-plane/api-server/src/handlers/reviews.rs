//! The review kinds, such as SubjectAccessReview and TokenReview, which ask about permissions and identity. They are evaluated at once and
//! never stored.
//!
//! A client creates a review like any other object, and finds the result in its status. This module does not depend on HTTP.
//!
//! Upstream: `pkg/registry/authorization`.

mod access;
mod resources;

use api_machinery::{ObjectExt, Status, StatusResult};
use auth::rbac::PolicyRule;
use auth::{Authentication, Authorization, UserInfo};
use jiff::Timestamp;
use serde_json::{Value, json};

pub(crate) use resources::review_resources;

/// Evaluates the authentication and authorization review kinds, such as TokenReview and SubjectAccessReview. Cheap to clone.
#[derive(Clone)]
pub struct Reviews {
    authentication: Authentication,
    authorization: Authorization,
}

impl Reviews {
    pub fn new(authentication: Authentication, authorization: Authorization) -> Self {
        Self { authentication, authorization }
    }

    /// Evaluates a review that `user` has submitted, and returns the same object with its status. `namespace` is the request's namespace.
    pub async fn create(&self, user: &UserInfo, namespace: &str, kind: &str, mut object: Value) -> StatusResult<Value> {
        object["status"] = match kind {
            "SubjectAccessReview" => access::subject(self, &object).await,
            "SelfSubjectAccessReview" => access::own(self, user, &object).await,
            "LocalSubjectAccessReview" => access::local(self, namespace, &object).await,
            "SelfSubjectRulesReview" => own_rules(self, user, &object),
            "SelfSubjectReview" => Ok(json!({"userInfo": user_value(user)})),
            "TokenReview" => token(self, &object).await,
            _ => Err(Status::internal_error(format!("{kind} is not a review kind"))),
        }?;
        Ok(object)
    }
}

fn own_rules(reviews: &Reviews, user: &UserInfo, object: &Value) -> StatusResult<Value> {
    let namespace = object.text(&["spec", "namespace"]);
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }
    let (rules, errors) = reviews.authorization.rules_for(user, namespace);
    let pick = |keep: fn(&PolicyRule) -> bool, rule: fn(&PolicyRule) -> Value| -> Vec<Value> {
        rules.iter().filter(|r| keep(r)).map(rule).collect()
    };
    let resource_rules = pick(
        |r| !r.resources.is_empty(),
        |r| {
            let mut rule = json!({"verbs": r.verbs, "apiGroups": r.api_groups, "resources": r.resources});
            if !r.resource_names.is_empty() {
                rule["resourceNames"] = json!(r.resource_names);
            }
            rule
        },
    );
    let path_rules = pick(
        |r| !r.non_resource_urls.is_empty(),
        |r| json!({"verbs": r.verbs, "nonResourceURLs": r.non_resource_urls}),
    );
    let mut status = json!({
        "resourceRules": resource_rules,
        "nonResourceRules": path_rules,
        "incomplete": !errors.is_empty(),
    });
    if !errors.is_empty() {
        status["evaluationError"] = errors.join(", ").into();
    }
    Ok(status)
}

async fn token(reviews: &Reviews, object: &Value) -> StatusResult<Value> {
    let token = object.text(&["spec", "token"]);
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }
    let asked = object.list(&["spec", "audiences"]).iter();
    let audiences: Vec<String> = asked.filter_map(|a| a.as_str().map(String::from)).collect();
    Ok(match reviews.authentication.token(token, &audiences, Timestamp::now()).await {
        Ok((user, good_for)) => {
            json!({"authenticated": true, "user": user_value(&user), "audiences": good_for})
        }
        Err(error) => json!({"user": {}, "error": format!("[invalid bearer token, {error}]")}),
    })
}

fn user_value(user: &UserInfo) -> Value {
    let mut value = json!({"username": user.name});
    if !user.uid.is_empty() {
        value["uid"] = json!(user.uid);
    }
    if !user.groups.is_empty() {
        value["groups"] = json!(user.groups);
    }
    if !user.extra.is_empty() {
        value["extra"] = json!(user.extra);
    }
    value
}

#[cfg(test)]
mod tests;
