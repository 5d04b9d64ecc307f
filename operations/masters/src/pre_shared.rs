//! Pre-shared tokens, which the operator chooses before the cluster exists (docs/adr/0119).
//!
//! Unlike a join token, such a token does not identify the cluster's CA, and it may be guessable. So it is never sent over the network.
//! Instead, a machine and a master prove to each other that they know it (module `handshake`). The machine then receives an ordinary join
//! token (`client`, `api`), and joins with that. The store holds the pre-shared tokens in encrypted form (`record`).

pub mod agent_flag;
mod api;
mod client;
mod handshake;
pub(crate) mod record;
mod spake2;

use std::collections::BTreeSet;

use aws_lc_rs::hmac;

pub use api::{Api, Issuer};
pub use client::{ExchangeError, check, exchange};
pub use handshake::Scope;
pub use record::adopt_flags;

/// The API path of the pre-shared tokens. `PUT` and `DELETE` of its subpath `server` or `agent` change a token.
pub const PATH: &str = "/xebec/pre-shared-token";
/// The subpath of [`PATH`] at which a machine exchanges a pre-shared token for a join token. It is open to anonymous requests.
const EXCHANGE: &str = "exchange";
/// The length below which a pre-shared token counts as weak. Twenty random hexadecimal digits have about as many bits as a generated token.
const STRONG_LENGTH: usize = 20;
const STRONG_DISTINCT_CHARACTERS: usize = 8;

#[derive(Clone, PartialEq, Eq)]
pub struct PreSharedToken(pub(crate) String);

impl PreSharedToken {
    /// Returns the token that a rotation to `server_token` gives `scope`. It is derived, so that it is in no request or response, which an
    /// audit log could keep.
    pub fn after_rotation(server_token: &crate::join_token::JoinToken, scope: Scope) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, server_token.to_string().as_bytes());
        let purpose = if scope == Scope::Server { "pre-shared token" } else { "pre-shared agent token" };
        Self(hex::encode(&hmac::sign(&key, purpose.as_bytes()).as_ref()[..16]))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns a warning if the token is obviously weak: it is short, or has few distinct characters. `None` does not prove that the token
    /// is strong.
    pub fn weakness(&self) -> Option<&'static str> {
        let distinct = self.0.chars().collect::<BTreeSet<_>>().len();
        let is_weak = self.0.chars().count() < STRONG_LENGTH || distinct < STRONG_DISTINCT_CHARACTERS;
        is_weak.then_some("the pre-shared token is weak, and whoever guesses it can join the cluster")
    }
}

/// The advice that is shown for a weak pre-shared token.
pub const WEAKNESS_FIX: &str =
    "use the output of `openssl rand -hex 16`; `xebec token rotate` changes the token of a running cluster";
