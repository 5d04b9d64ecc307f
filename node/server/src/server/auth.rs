//! Authentication and authorization of the agent's API: identity by client certificate or bearer token, permission by the cluster
//! (SubjectAccessReview on `nodes`). The results are cached for a while.
//!
//! Upstream: `pkg/kubelet/server/auth.go`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::State;
use axum::http::{Method, Request, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use kube::api::{Api, PostParams};
use node_core::tls::ClientCertificate;
use parking_lot::Mutex;
use rustls::pki_types::UnixTime;
use tokio::sync::Semaphore;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{error_response, limits};

/// How long a successful authorization is cached, as in the kubelet.
pub(super) const AUTHORIZED_TTL: Duration = Duration::from_secs(300);
/// How long a denied authorization is cached, as in the kubelet.
pub(super) const UNAUTHORIZED_TTL: Duration = Duration::from_secs(30);
/// How long the result of a TokenReview is cached, as in the kubelet.
pub(super) const TOKEN_REVIEW_TTL: Duration = Duration::from_secs(120);
/// The maximum number of entries in a cache of authentication or authorization results.
const CACHE_LIMIT: usize = 1024;

/// The authenticated user of a request.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct User {
    name: String,
    uid: String,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
}

type TtlCache<K, V> = Mutex<HashMap<K, (V, Instant)>>;

/// Authenticates and authorizes requests through the cluster, and caches the results.
pub(super) struct Access {
    client: kube::Client,
    node: String,
    tokens: TtlCache<String, Option<User>>,
    reviews: Semaphore,
    /// The cached authorization decisions, keyed by user, verb and subresource.
    permissions: TtlCache<(User, &'static str, &'static str), bool>,
}

fn cache_get<K: std::hash::Hash + Eq, V: Clone>(cache: &TtlCache<K, V>, key: &K) -> Option<V> {
    let cache = cache.lock();
    cache.get(key).filter(|(_, until)| Instant::now() < *until).map(|(value, _)| value.clone())
}

fn cache_put<K: std::hash::Hash + Eq, V>(cache: &TtlCache<K, V>, key: K, value: V, limit: Duration) {
    let mut cache = cache.lock();
    if cache.len() >= CACHE_LIMIT {
        let now = Instant::now();
        cache.retain(|_, (_, until)| now < *until);
        if cache.len() >= CACHE_LIMIT {
            cache.clear();
        }
    }
    cache.insert(key, (value, Instant::now() + limit));
}

impl Access {
    pub(super) fn new(client: kube::Client, node: &str) -> Access {
        Access {
            client,
            node: node.into(),
            tokens: Mutex::default(),
            reviews: limits::token_reviews(),
            permissions: Mutex::default(),
        }
    }

    async fn by_token(&self, token: &str) -> Result<Option<User>, kube::Error> {
        use sha2::Digest;
        // Tokens are remembered by their hash: the memory holds no secret.
        let key = hex::encode(sha2::Sha256::digest(token));
        if let Some(cached) = cache_get(&self.tokens, &key) {
            return Ok(cached);
        }
        let review =
            TokenReview { spec: TokenReviewSpec { token: token.into(), ..Default::default() }, ..Default::default() };
        // Anybody can send tokens: the cluster is not to be asked about all of them at once.
        let _permit = self.reviews.acquire().await;
        let api: Api<TokenReview> = Api::all(self.client.clone());
        let status = api.create(&PostParams::default(), &review).await?.status.unwrap_or_default();
        let user = status.user.filter(|_| status.authenticated == Some(true)).map(|u| User {
            name: u.username.unwrap_or_default(),
            uid: u.uid.unwrap_or_default(),
            groups: u.groups.unwrap_or_default(),
            extra: u.extra.unwrap_or_default(),
        });
        cache_put(&self.tokens, key, user.clone(), TOKEN_REVIEW_TTL);
        Ok(user)
    }

    async fn allowed(
        &self,
        user: &User,
        verb: &'static str,
        subresources: &[&'static str],
    ) -> Result<bool, kube::Error> {
        for subresource in subresources {
            let key = (user.clone(), verb, *subresource);
            let allowed = match cache_get(&self.permissions, &key) {
                Some(cached) => cached,
                None => {
                    let allowed = self.review(user, verb, subresource).await?;
                    cache_put(&self.permissions, key, allowed, if allowed { AUTHORIZED_TTL } else { UNAUTHORIZED_TTL });
                    allowed
                }
            };
            if allowed {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn review(&self, user: &User, verb: &str, subresource: &str) -> Result<bool, kube::Error> {
        let attributes = ResourceAttributes {
            verb: Some(verb.into()),
            version: Some("v1".into()),
            resource: Some("nodes".into()),
            subresource: Some(subresource.into()),
            name: Some(self.node.clone()),
            ..Default::default()
        };
        let review = SubjectAccessReview {
            spec: SubjectAccessReviewSpec {
                user: Some(user.name.clone()),
                uid: (!user.uid.is_empty()).then(|| user.uid.clone()),
                groups: Some(user.groups.clone()),
                extra: (!user.extra.is_empty()).then(|| user.extra.clone()),
                resource_attributes: Some(attributes),
                ..Default::default()
            },
            ..Default::default()
        };
        let api: Api<SubjectAccessReview> = Api::all(self.client.clone());
        let response = api.create(&PostParams::default(), &review).await?;
        Ok(response.status.is_some_and(|s| s.allowed))
    }
}

/// The name and groups in a client's certificate. As for a kubelet, one that does not verify is ignored: the client may still have a token.
fn by_certificate(peer: &ClientCertificate) -> Option<User> {
    let (_, certificate) = X509Certificate::from_der(peer.verified(UnixTime::now())?).ok()?;
    let subject = certificate.subject();
    // Of several names Go, and so the API server, takes the last.
    let name = subject.iter_common_name().last()?.as_str().ok()?;
    if name.is_empty() {
        return None;
    }
    let mut groups: Vec<String> =
        subject.iter_organization().filter_map(|o| o.as_str().ok()).map(str::to_string).collect();
    groups.push("system:authenticated".into());
    Some(User { name: name.to_string(), uid: String::new(), groups, extra: BTreeMap::new() })
}

/// Returns the name of the node whose certificate this is.
pub(super) fn node_of(peer: &ClientCertificate) -> Option<String> {
    let user = by_certificate(peer).filter(|user| user.groups.iter().any(|group| group == "system:nodes"))?;
    user.name.strip_prefix("system:node:").map(str::to_owned)
}

fn verb(method: &Method) -> &'static str {
    match *method {
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        Method::GET => "get",
        // Only who may do everything may do this.
        _ => "",
    }
}

/// Returns the subresources of `nodes` that grant access to a path, the narrowest first (KEP-2862).
fn subresources(path: &str) -> &'static [&'static str] {
    let begins = |prefix: &str| path == prefix || path.starts_with(&format!("{prefix}/"));
    match path {
        _ if begins("/stats") => &["stats"],
        _ if begins("/metrics") => &["metrics"],
        _ if begins("/logs") => &["log"],
        _ if begins("/checkpoint") => &["checkpoint"],
        _ if begins("/statusz") => &["statusz"],
        _ if begins("/flagz") => &["configz"],
        _ if begins("/configz") => &["configz", "proxy"],
        _ if begins("/healthz") => &["healthz", "proxy"],
        _ if begins("/pods") || begins("/runningpods") => &["pods", "proxy"],
        _ => &["proxy"],
    }
}

/// Middleware that passes a request on only if the cluster authenticates and authorizes it.
pub(super) async fn require(State(access): State<Arc<Access>>, request: Request<Body>, next: Next) -> Response {
    let peer = request.extensions().get::<Arc<ClientCertificate>>().cloned();
    let header = request.headers().get(http::header::AUTHORIZATION).and_then(|v| v.to_str().ok());
    let token = header
        .and_then(|v| v.trim().split_once(' '))
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
        .map(|(_, token)| token.trim().to_string())
        .filter(|token| !token.is_empty());
    let user = match (peer.as_deref().and_then(by_certificate), token) {
        (Some(user), _) => Ok(Some(user)),
        (None, Some(token)) => access.by_token(&token).await,
        (None, None) => Ok(None),
    };
    let user = match user {
        Ok(Some(user)) => user,
        // The client can present a renewed certificate only on a new connection.
        Ok(None) if peer.is_some() => {
            return (StatusCode::UNAUTHORIZED, [(http::header::CONNECTION, "close")], "Unauthorized").into_response();
        }
        Ok(None) => return error_response(StatusCode::UNAUTHORIZED, "Unauthorized"),
        Err(error) => {
            tracing::warn!(%error, "failed to review a token");
            return error_response(StatusCode::UNAUTHORIZED, "Unauthorized");
        }
    };
    let (verb, needed) = (verb(request.method()), subresources(request.uri().path()));
    match access.allowed(&user, verb, needed).await {
        Ok(true) => next.run(request).await,
        Ok(false) => {
            let attributes = needed.join(" ");
            error_response(
                StatusCode::FORBIDDEN,
                format!("Forbidden (user={}, verb={verb}, resource=nodes, subresource(s)=[{attributes}])\n", user.name),
            )
        }
        Err(error) => {
            let message = format!(
                "Authorization error (user={}, verb={verb}, resource=nodes, subresource(s)=[{}])",
                user.name,
                needed.join(" ")
            );
            tracing::warn!(%error, "{message}");
            error_response(StatusCode::INTERNAL_SERVER_ERROR, message)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelet_api_authorization_maps_paths_to_node_subresources_and_http_methods_to_verbs() {
        assert_eq!(subresources("/exec/a/b/c"), ["proxy"]);
        assert_eq!(subresources("/stats/summary"), ["stats"]);
        assert_eq!(subresources("/statsx"), ["proxy"]);
        assert_eq!(subresources("/pods"), ["pods", "proxy"]);
        assert_eq!([verb(&Method::GET), verb(&Method::POST)], ["get", "create"]);
        assert_eq!(verb(&Method::HEAD), "");
    }
}
