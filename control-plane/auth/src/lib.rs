//! auth: determines who sent a request (authentication), and whether that user may make it (authorization).
//!
//! This crate reads the watch caches through `api_client::ObjectReader`. It does not depend on the HTTP server or on the store.
//!
//! Upstream: `pkg/kubeapiserver/authenticator`, `pkg/kubeapiserver/authorizer`.

mod authn;
mod authz;
mod expression;
mod identity;
pub mod rbac;
mod request_info;
mod tokens;

pub use authn::{
    Authentication, AuthenticationConfiguration, AuthenticationFlags, AuthenticationOptions, TokenFile, TokenWebhook,
    signing_algorithms, without_token,
};
pub use authz::{AccessQuery, Authorization, AuthorizationConfiguration, SUPERUSERS, WebhookAuthorizer, node_name};
pub use identity::{Authenticator, Authorizer, Decision, Impersonation, PeerCertificates, UserInfo, Verdict};
pub use request_info::{RequestInfo, decode, query_pairs};
pub use tokens::{LegacyToken, ServiceAccountOptions, ServiceAccountTokens, TokenConfig, TokenError};
