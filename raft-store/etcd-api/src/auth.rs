//! etcd's users, roles and tokens.
//!
//! `state` holds the rules, purely; `access` applies them to a caller; `service` is the Auth service. The store replicates the rows
//! and fences requests by their version (ADR 0081).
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
    /// Whether a store without users and roles may get some. Those that it has count in any case.
    pub allows_users: bool,
    /// `--auth-token`.
    pub tokens: TokenProvider,
    /// `--bcrypt-cost`.
    pub bcrypt_cost: u32,
    /// The common name of a client's certificate is its user (`--client-cert-auth`).
    pub common_names: bool,
}

/// What a client gets for its password.
#[derive(Clone, Debug)]
pub enum TokenProvider {
    /// A random text, which a member forgets when it is unused for this long.
    Simple(Duration),
    Jwt(Arc<Jwt>),
    /// Nothing: only certificates authenticate.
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
