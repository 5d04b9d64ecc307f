//! The interfaces of authentication (who makes a request) and authorization (whether the request is allowed).
//!
//! The request pipeline calls only these traits, and mechanisms such as certificates, tokens and RBAC implement them. So the pipeline does
//! not depend on any mechanism, and no mechanism depends on the HTTP server.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/authentication/user`, `staging/src/k8s.io/apiserver/pkg/authorization/authorizer`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_machinery::Status;
use dyn_async::dyn_async;
use http::HeaderMap;
use rustls::pki_types::CertificateDer;

use crate::request_info::RequestInfo;

/// An authenticated user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserInfo {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: BTreeMap<String, Vec<String>>,
    /// A warning for the client about the credentials that it used.
    pub warning: Option<&'static str>,
}

impl UserInfo {
    pub fn is_in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }
}

/// The certificate chain that a client presented in its TLS handshake, with the leaf certificate first. It has not been verified against
/// any CA yet.
#[derive(Clone, Debug)]
pub struct PeerCertificates(pub Arc<[CertificateDer<'static>]>);

/// Finds out who sent a request.
#[dyn_async]
pub trait Authenticator: Send + Sync + 'static {
    /// Returns the request's user, or `None` if the request has no credentials that this authenticator recognizes. Invalid credentials are
    /// an error.
    async fn authenticate(
        &self,
        headers: &HeaderMap,
        peer: Option<&PeerCertificates>,
        info: &RequestInfo,
    ) -> Result<Option<UserInfo>, Status>;
}

/// The verdict of an authorizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Allow,
    Deny,
    /// Defers to the next authorizer. If no authorizer has an opinion, the request is denied.
    NoOpinion,
}

/// The verdict of an authorizer, with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub verdict: Verdict,
    /// The reason for the authorization decision, which appears in the response's message and the audit log. It may be empty.
    pub reason: String,
}

impl Decision {
    pub fn allow(reason: impl Into<String>) -> Self {
        Self { verdict: Verdict::Allow, reason: reason.into() }
    }

    pub fn deny(reason: impl Into<String>) -> Self {
        Self { verdict: Verdict::Deny, reason: reason.into() }
    }

    pub fn no_opinion(reason: impl Into<String>) -> Self {
        Self { verdict: Verdict::NoOpinion, reason: reason.into() }
    }

    pub fn is_allowed(&self) -> bool {
        self.verdict == Verdict::Allow
    }
}

/// Decides whether a user may do what a request asks.
#[dyn_async]
pub trait Authorizer: Send + Sync + 'static {
    /// Decides synchronously whether `user` may make the request `info`, and blocks while a webhook is called. It is meant for additional
    /// permission checks during a request that has already passed its own authorization.
    fn authorize(&self, user: &UserInfo, info: &RequestInfo) -> Decision;

    async fn authorize_async(&self, user: &UserInfo, info: &RequestInfo) -> Decision {
        self.authorize(user, info)
    }
}

/// Handles impersonation, in which a request acts as another user (`kubectl --as`).
#[dyn_async]
pub trait Impersonation: Send + Sync + 'static {
    /// Returns the user that the headers ask to impersonate, or `None` if they ask for no impersonation.
    ///
    /// # Errors
    ///
    /// Returns 403 if `user` lacks the permission.
    async fn impersonate(
        &self,
        user: &UserInfo,
        headers: &HeaderMap,
        info: &RequestInfo,
    ) -> Result<Option<UserInfo>, Status>;
}
