//! Authentication: identifies the sender of a request by front-proxy headers, client certificate or bearer token.
//!
//! The authenticators are tried in upstream's order, and the first that recognizes the sender decides. Credentials that none accepts get a
//! 401. A request without credentials is anonymous (and RBAC decides what it may see). Impersonation is a second step, because it needs
//! authorization.
//!
//! Upstream: `pkg/kubeapiserver/authenticator`.

mod configuration;
mod impersonation;
mod oidc;
mod options;
mod peer;
mod token_file;
mod webhook;
mod websocket;

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::Status;
use dyn_async::dyn_async;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use jiff::Timestamp;
use pki::{ClientTrust, PeerCertificate};

use crate::identity::{Authenticator, PeerCertificates, UserInfo};
use crate::request_info::RequestInfo;
use crate::tokens::{ServiceAccountTokens, TokenError, bootstrap_user, common_audiences};
pub use configuration::{AuthenticationConfiguration, AuthenticationFlags};
pub use oidc::{OidcError, signing_algorithms};
pub use options::AuthenticationOptions;
use peer::VerifiedPeers;
pub use token_file::TokenFile;
pub use webhook::TokenWebhook;
pub use websocket::without_token;

pub(crate) const AUTHENTICATED: &str = "system:authenticated";
pub(crate) const UNAUTHENTICATED: &str = "system:unauthenticated";
pub(crate) const ANONYMOUS: &str = "system:anonymous";
/// The name in the client certificate of the only front proxy that is trusted.
const FRONT_PROXY_NAME: &str = "front-proxy-client";

/// The chain of all authenticators. Cheap to clone.
#[derive(Clone)]
pub struct Authentication(Arc<Shared>);

struct Shared {
    peers: VerifiedPeers,
    tokens: ServiceAccountTokens,
    reader: Arc<dyn ObjectReader>,
    options: AuthenticationOptions,
}

impl Authentication {
    pub fn new(
        trust: ClientTrust,
        tokens: ServiceAccountTokens,
        reader: Arc<dyn ObjectReader>,
        options: AuthenticationOptions,
    ) -> Self {
        Self(Arc::new(Shared { peers: VerifiedPeers::new(trust), tokens, reader, options }))
    }

    /// Authenticates a bearer token. Returns its user, and those of `audiences` for which it is valid. Empty `audiences` means the API
    /// server's own.
    pub async fn token(
        &self,
        token: &str,
        audiences: &[String],
        now: Timestamp,
    ) -> Result<(UserInfo, Vec<String>), TokenError> {
        let (mut user, audiences) = match self.0.tokens.authenticate(token, audiences, now) {
            // Other clusters may have the same issuer, and a webhook may know their tokens.
            None | Some(Err(TokenError::Invalid)) => Box::pin(self.other_token(token, audiences, now)).await?,
            Some(response) => response?,
        };
        if user.name != ANONYMOUS && !user.is_in_group(UNAUTHENTICATED) {
            add_group(&mut user, AUTHENTICATED);
        }
        Ok((user, audiences))
    }

    /// Authenticates a token that is not a service account token, and returns the user and the audiences among `target` for which the token
    /// is valid. The token is valid for the API server's own audiences, unless the authentication webhook names others.
    async fn other_token(
        &self,
        token: &str,
        target: &[String],
        now: Timestamp,
    ) -> Result<(UserInfo, Vec<String>), TokenError> {
        let own = self.0.tokens.accepted_audiences();
        let target = if target.is_empty() { own } else { target };
        let (user, named) = match (self.local_user(token, now).await, &self.0.options.webhook) {
            (Err(_), Some(webhook)) => webhook.authenticate(token, target).await?,
            (user, _) => (user?, Vec::new()),
        };
        Ok((user, common_audiences(if named.is_empty() { own } else { &named }, target)?))
    }

    async fn local_user(&self, token: &str, now: Timestamp) -> Result<UserInfo, TokenError> {
        let Shared { options, reader, .. } = &*self.0;
        let listed = options.token_file.get().user(token);
        match listed.or_else(|| bootstrap_user(&**reader, token, now)) {
            Some(user) => Ok(user),
            None => oidc::authenticate(&options.configuration.get().jwt, token, now).await?.ok_or(TokenError::Invalid),
        }
    }

    async fn find(&self, headers: &HeaderMap, peer: Option<&PeerCertificates>) -> Result<Option<UserInfo>, Status> {
        let now = Timestamp::now();
        let peer = peer.map_or(PeerCertificate::None, |p| self.0.peers.verify(p, now));
        let mut rejected = None;
        match &peer {
            PeerCertificate::FrontProxy(proxy) => {
                match peer::forwarded_user(headers).filter(|_| proxy.common_name == FRONT_PROXY_NAME) {
                    Some(user) => return Ok(Some(user)),
                    // It is no client's certificate either.
                    None => rejected = Some("the front proxy sent no user name".to_owned()),
                }
            }
            PeerCertificate::Client(certificate) if certificate.common_name.is_empty() => {}
            PeerCertificate::Client(certificate) => {
                return Ok(Some(peer::certificate_user(certificate)));
            }
            PeerCertificate::Untrusted(reason) => rejected = Some(reason.clone()),
            PeerCertificate::None => {}
        }
        match bearer_token(headers) {
            Ok(Some(token)) => match self.token(&token, &[], now).await {
                Ok((user, _)) => return Ok(Some(user)),
                Err(error) => rejected = Some(error.to_string()),
            },
            Ok(None) => {}
            Err(reason) => rejected = Some(reason.into()),
        }
        match rejected {
            Some(reason) => {
                tracing::debug!(reason, "authentication failed");
                Err(Status::unauthorized("Unauthorized"))
            }
            None => Ok(None),
        }
    }
}

/// Returns the request's bearer token, if it has one.
///
/// # Errors
///
/// Fails if a token in the WebSocket protocols header is malformed or used incorrectly.
fn bearer_token(headers: &HeaderMap) -> Result<Option<String>, &'static str> {
    let value = headers.get(AUTHORIZATION).and_then(|v| v.to_str().ok());
    let bearer = value.and_then(|value| {
        let (scheme, token) = value.trim().split_once(' ')?;
        let token = token.trim();
        (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then(|| token.to_owned())
    });
    bearer.map_or_else(|| websocket::protocol_token(headers), |token| Ok(Some(token)))
}

fn add_group(user: &mut UserInfo, group: &str) {
    if !user.is_in_group(group) {
        user.groups.push(group.into());
    }
}

/// The user of requests without credentials.
pub(crate) fn anonymous() -> UserInfo {
    UserInfo { name: ANONYMOUS.into(), groups: vec![UNAUTHENTICATED.into()], ..UserInfo::default() }
}

#[dyn_async]
impl Authenticator for Authentication {
    async fn authenticate(
        &self,
        headers: &HeaderMap,
        peer: Option<&PeerCertificates>,
        info: &RequestInfo,
    ) -> Result<Option<UserInfo>, Status> {
        match self.find(headers, peer).await? {
            Some(user) => Ok(Some(user)),
            None if self.0.options.configuration.get().allows_anonymous(info) => Ok(Some(anonymous())),
            None => Err(Status::unauthorized("Unauthorized")),
        }
    }
}

#[cfg(test)]
mod tests;
