//! The store's public API for users and roles, which the etcd API layer uses. It gives access to the stored rows of users and roles and to
//! their tokens. It also rejects requests that were authorized against an outdated version of these rows.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::command::Command;
use crate::mvcc::Failure;
use crate::mvcc::apply::attached_keys;
use crate::mvcc::auth::AuthToken;
use crate::*;

/// The maximum number of tokens that a member remembers. Beyond it the longest-idle tokens are evicted, and their clients authenticate
/// again.
const TOKENS_LIMIT: usize = 100_000;

impl Store {
    /// Returns the stored users, roles and other authentication data, as far as this member has applied them.
    pub fn auth_rows(&self) -> Arc<AuthRows> {
        self.inner.view.load().auth.clone()
    }

    /// Returns a handle to the same member for a request that was authorized against version `auth_version` of the users and roles. If
    /// authorization is enabled and the users or roles have changed since, the handle's reads and writes of keys fail with
    /// [`Error::Fenced`] and change nothing.
    pub fn authorized_by(&self, auth_version: u64) -> Store {
        Store { auth_version, ..self.clone() }
    }

    /// Replaces the stored users and roles `old` with `rows`, and sets whether authentication is enabled.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Fenced`] if `old` is no longer the newest version.
    pub async fn replace_auth_rows(
        &self,
        old: &AuthRows,
        enabled: bool,
        rows: &BTreeMap<Bytes, Bytes>,
    ) -> Result<(), Error> {
        let change = old.change_to(enabled, rows);
        if change.bytes() > limits::PEER_FRAME_BYTES / 2 {
            return Err(Error::RequestTooLarge);
        }
        self.inner.proposals.propose(Command::AuthChange(change)).await.map(drop)
    }

    /// Makes every member remember a token until it has been unused on that member for `ttl`. Tokens are not included in snapshots.
    pub async fn add_auth_token(&self, digest: Bytes, claims: Bytes, ttl: Duration) -> Result<(), Error> {
        let token = AuthToken { digest, claims, ttl_seconds: ttl.as_secs() };
        self.propose(Command::AuthToken(token)).await.map(drop)
    }

    /// Returns the claims of the auth token whose hash is `digest`, or `None` if the token is unknown or has expired. The lookup counts as
    /// a use of the token.
    pub fn auth_token(&self, digest: &[u8]) -> Option<Bytes> {
        self.inner.tokens.get(digest, Instant::now())
    }

    /// The keys that are attached to a lease, as this member has applied them.
    pub fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, Error> {
        Ok(attached_keys(&self.inner.view.load().snapshot, id).map_err(Failure::from)?)
    }

    /// Wraps `command` with the version of the users and roles under which this `Store` handle's requests were authorized. If the store has
    /// never had users or roles, the command is returned unwrapped, so that releases without auth support can still read the log.
    pub(super) fn with_auth_version(&self, command: Command) -> Command {
        match self.inner.view.load().auth.version {
            0 => command,
            _ => Command::Authorized { version: self.auth_version, command: Box::new(command) },
        }
    }
}

/// The etcd auth tokens that this member knows, keyed by each token's digest.
#[derive(Default)]
pub struct Tokens(Mutex<HashMap<Vec<u8>, Token>>);

struct Token {
    claims: Bytes,
    ttl: Duration,
    used: Instant,
}

impl Tokens {
    pub fn add(&self, token: &AuthToken, now: Instant) {
        let mut all = self.0.lock();
        if all.len() >= TOKENS_LIMIT {
            let mut times: Vec<_> = all.values().map(|token| token.used).collect();
            let median = *times.select_nth_unstable(TOKENS_LIMIT / 2).1;
            all.retain(|_, token| token.used > median);
        } else if all.len() == all.capacity() {
            all.retain(|_, token| now - token.used < token.ttl);
        }
        let known =
            Token { claims: token.claims.to_vec().into(), ttl: Duration::from_secs(token.ttl_seconds), used: now };
        all.insert(token.digest.to_vec(), known);
    }

    fn get(&self, digest: &[u8], now: Instant) -> Option<Bytes> {
        let mut all = self.0.lock();
        let token = all.get_mut(digest).filter(|token| now - token.used < token.ttl)?;
        token.used = now;
        Some(token.claims.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_token_does_not_expire_while_it_is_used() {
        let (tokens, start) = (Tokens::default(), Instant::now());
        tokens.add(&AuthToken { digest: "d".into(), claims: "c".into(), ttl_seconds: 10 }, start);
        let is_known = |at| tokens.get(b"d", start + Duration::from_secs(at)).is_some();
        assert_eq!([9, 18, 28, 29].map(is_known), [true, true, false, false]);
    }
}
