//! Benchmarks the requests that a metrics scrape through an authorizing proxy causes: a TokenRequest, a TokenReview and access reviews.

use anyhow::{Result, ensure};
use hyper::Method;
use prost::Message;

use crate::load::objects::core;
use crate::load::{NAMESPACE, Session};
use crate::messages::Object;

#[derive(Message)]
struct TokenRequestSpec {
    #[prost(int64, tag = "4")]
    expiration_seconds: i64,
}

/// A protobuf message that holds only a token. It serves as the status of a TokenRequest and as the spec of a TokenReview.
#[derive(Message)]
struct Token {
    #[prost(string, tag = "1")]
    token: String,
}

#[derive(Message)]
struct TokenReviewStatus {
    #[prost(bool, tag = "1")]
    authenticated: bool,
    #[prost(message, required, tag = "2")]
    user: UserInfo,
}

#[derive(Message)]
struct UserInfo {
    #[prost(string, tag = "1")]
    username: String,
    #[prost(string, repeated, tag = "3")]
    groups: Vec<String>,
}

#[derive(Message)]
struct AccessReviewSpec {
    #[prost(message, optional, tag = "1")]
    resource: Option<ResourceAttributes>,
    #[prost(message, optional, tag = "2")]
    non_resource: Option<NonResourceAttributes>,
    #[prost(string, tag = "3")]
    user: String,
    #[prost(string, repeated, tag = "4")]
    groups: Vec<String>,
}

#[derive(Message)]
struct ResourceAttributes {
    #[prost(string, tag = "1")]
    namespace: String,
    #[prost(string, tag = "2")]
    verb: String,
    #[prost(string, tag = "5")]
    resource: String,
}

#[derive(Message)]
struct NonResourceAttributes {
    #[prost(string, tag = "1")]
    path: String,
    #[prost(string, tag = "2")]
    verb: String,
}

pub async fn issue_and_review(session: &Session, number: usize) -> Result<()> {
    const AUTHENTICATION: &str = "authentication.k8s.io/v1";
    let proxy = session.typed("kube-rbac-proxy", number);
    let request = Object::new(Vec::new(), &TokenRequestSpec { expiration_seconds: 3600 });
    let path = core("serviceaccounts/default/token");
    let issued = proxy.protobuf(Method::POST, &path, (AUTHENTICATION, "TokenRequest"), &request).await?;

    let review = Object::new(Vec::new(), &Token::decode(issued.status.as_slice())?);
    let path = format!("/apis/{AUTHENTICATION}/tokenreviews");
    let reviewed = proxy.protobuf(Method::POST, &path, (AUTHENTICATION, "TokenReview"), &review).await?;
    let TokenReviewStatus { authenticated, user } = TokenReviewStatus::decode(reviewed.status.as_slice())?;
    ensure!(authenticated, "the server rejected a token that it had just issued");

    let secrets = ResourceAttributes { namespace: NAMESPACE.into(), verb: "list".into(), resource: "secrets".into() };
    let metrics = NonResourceAttributes { path: "/metrics".into(), verb: "get".into() };
    for (resource, non_resource) in [(Some(secrets), None), (None, Some(metrics))] {
        let spec =
            AccessReviewSpec { resource, non_resource, user: user.username.clone(), groups: user.groups.clone() };
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let kind = ("authorization.k8s.io/v1", "SubjectAccessReview");
        proxy.protobuf(Method::POST, path, kind, &Object::new(Vec::new(), &spec)).await?;
    }
    Ok(())
}
