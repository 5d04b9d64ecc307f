//! etcd's users, roles and tokens.
//!
//! `state` holds the rules and does no I/O; `access` applies the rules to a caller; `service` is the Auth service. The store replicates the
//! rows that hold users and roles, and rejects a request that was authorized under an outdated version of them (ADR 0081).
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/auth`.

mod access;
mod credentials;
mod error;
mod jwt;
mod permissions;
mod service;
mod state;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use access::AuthCache;
pub(crate) use credentials::{CommonName, Credentials};
pub use jwt::{Jwt, JwtError};
pub(crate) use permissions::Operation;
pub use state::auth_rows;

/// How a member authenticates; the defaults are etcd's.
#[derive(Clone, Debug)]
pub struct AuthOptions {
    /// Whether users and roles may be added to a store that has none. Existing users and roles apply in any case.
    pub allows_users: bool,
    /// The kind of token that is issued (`--auth-token`).
    pub tokens: TokenProvider,
    /// The cost factor of password hashes (`--bcrypt-cost`).
    pub bcrypt_cost: u32,
    /// Whether the common name of a client's certificate is taken as its user name (`--client-cert-auth`).
    pub common_names: bool,
}

/// The kind of token that a client receives when it authenticates with a password.
#[derive(Clone, Debug)]
pub enum TokenProvider {
    /// etcd's simple auth tokens, which are random strings. A member forgets a token that has been unused for the given duration.
    Simple(Duration),
    Jwt(Arc<Jwt>),
    /// No tokens are issued: only certificates authenticate.
    None,
}

impl AuthOptions {
    pub const DEFAULT_BCRYPT_COST: u32 = 10;
    pub const DEFAULT_TOKEN_TTL: Duration = Duration::from_secs(300);
}

impl Default for AuthOptions {
    fn default() -> Self {
        Self {
            allows_users: true,
            tokens: TokenProvider::Simple(Self::DEFAULT_TOKEN_TTL),
            bcrypt_cost: Self::DEFAULT_BCRYPT_COST,
            common_names: false,
        }
    }
}
