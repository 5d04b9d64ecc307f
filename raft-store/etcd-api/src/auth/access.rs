//! Authorization: decides what a caller may do, and runs the request under that decision.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/apply/apply_auth.go`.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use raft_store::{
    AuthRows, DeleteRangeRequest, Error, KeyRange, PutRequest, RangeRequest, RequestOp, Store, TxnRequest,
};

use super::TokenProvider;
use super::credentials::{Claims, Credentials};
use super::error::AuthError;
use super::permissions::{Operation, Permissions};
use super::state::{AuthState, ROOT, User, require};
use crate::front::Front;

/// The maximum number of attempts at a request that keeps failing because etcd's users and roles are changed concurrently.
pub(super) const ATTEMPTS_LIMIT: usize = 16;

type Decision = Result<(), AuthError>;

/// A decoded snapshot of etcd's authentication state: its users and roles at one point in time.
pub(super) struct Snapshot {
    pub rows: Arc<AuthRows>,
    pub state: AuthState,
    /// The permissions of each user, merged from the user's roles at first use.
    permissions: HashMap<String, OnceLock<Permissions>>,
}

/// The authentication state that all calls to one member share.
#[derive(Default)]
pub(crate) struct AuthCache {
    newest: ArcSwapOption<Snapshot>,
    /// A lock that serializes this member's changes to users and roles. Concurrent changes would make each other fail with `Error::Fenced`.
    pub(super) changing: tokio::sync::Mutex<()>,
}

/// An authenticated caller.
pub(crate) struct Access<'a> {
    store: &'a Store,
    snapshot: &'a Snapshot,
    name: &'a str,
    /// The stored etcd user that the caller authenticated as, or `None` if the client certificate names a user who does not exist.
    user: Option<&'a User>,
    /// Whether the caller's JWT is older than the last change of users and roles, in which case it grants access to no keys.
    is_outdated: bool,
}

impl Access<'_> {
    pub fn root(&self) -> Decision {
        let user = self.user.ok_or(AuthError::UserNotFound)?;
        require(user.has_role(ROOT), AuthError::PermissionDenied)
    }

    pub(super) fn user(&self, name: &str) -> Decision {
        self.root().or_else(|error| require(self.name == name, error))
    }

    pub(super) fn role(&self, name: &str) -> Decision {
        self.root().or_else(|error| require(self.user.is_some_and(|user| user.has_role(name)), error))
    }

    pub fn range(&self, operation: Operation, range: &KeyRange) -> Decision {
        require(!self.is_outdated, AuthError::OldRevision)?;
        let user = self.user.ok_or(AuthError::PermissionDenied)?;
        let merged = || self.snapshot.permissions[self.name].get_or_init(|| self.snapshot.state.permissions(user));
        require(user.has_role(ROOT) || merged().cover(operation, range), AuthError::PermissionDenied)
    }

    pub fn keys(&self, operation: Operation, keys: &[Bytes]) -> Decision {
        keys.iter().try_for_each(|key| self.range(operation, &KeyRange::single(key.clone())))
    }

    /// Authorizes an operation on a lease, which requires the permission for all keys attached to the lease.
    pub fn lease(&self, operation: Operation, id: i64) -> Decision {
        if id == 0 || self.root().is_ok() { Ok(()) } else { self.keys(operation, &self.store.lease_keys(id)?) }
    }

    pub fn read(&self, request: &RangeRequest) -> Decision {
        self.range(Operation::Read, &request.range)
    }

    pub fn put(&self, request: &PutRequest) -> Decision {
        self.write(&KeyRange::single(request.key.clone()), request.prev_kv)?;
        self.lease(Operation::Write, request.lease)
    }

    pub fn delete(&self, request: &DeleteRangeRequest) -> Decision {
        self.write(&request.range, request.prev_kv)
    }

    /// Authorizes a transaction. Both branches are checked, regardless of which is taken.
    pub fn txn(&self, request: &TxnRequest) -> Decision {
        for compare in &request.compare {
            self.range(Operation::Read, &compare.range)?;
        }
        let mut operations = request.success.iter().chain(&request.failure);
        operations.try_for_each(|operation| match operation {
            RequestOp::Range(request) => self.read(request),
            RequestOp::Put(request) => self.put(request),
            RequestOp::DeleteRange(request) => self.delete(request),
            RequestOp::Txn(request) => self.txn(request),
        })
    }

    fn write(&self, range: &KeyRange, returns_previous: bool) -> Decision {
        if returns_previous {
            self.range(Operation::Read, range)?;
        }
        self.range(Operation::Write, range)
    }
}

impl Front {
    /// Runs a request if `check` authorizes the caller. `run` receives a store handle whose reads and writes fail if users or roles have
    /// changed since the check. In that case the request is authorized and run again.
    pub(crate) async fn authorized<R: Clone, T, F>(
        &self,
        mut request: R,
        check: impl Fn(&Access<'_>, &R) -> Decision,
        run: impl Fn(Store, R) -> F,
    ) -> Result<T, AuthError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        for _ in 0..ATTEMPTS_LIMIT {
            let version = self.authorize(|access| check(access, &request)).await?.version;
            // A store without users pays for no copy.
            let again = (version > 0).then(|| request.clone());
            match (run(self.store.authorized_by(version), request).await, again) {
                (Err(Error::Fenced), Some(again)) => request = again,
                (outcome, _) => return Ok(outcome?),
            }
        }
        Err(AuthError::OldRevision)
    }

    /// Authorizes the caller by running `check` against the stored users and roles, and returns the users and roles that were used. Before
    /// the member rejects a caller, it catches up with the leader and checks again, because the token or the permission may just have been
    /// granted on another member.
    pub(crate) async fn authorize(&self, check: impl Fn(&Access<'_>) -> Decision) -> Result<Arc<AuthRows>, AuthError> {
        match self.decide(&check) {
            Err(_) if self.store.leader().leader.is_some() => {
                let _ = Box::pin(self.store.read_index()).await;
                self.decide(&check)
            }
            decision => decision,
        }
    }

    pub(crate) async fn require_root(&self) -> Decision {
        self.authorize(|access| access.root()).await.map(drop)
    }

    pub(crate) async fn require_user(&self) -> Decision {
        self.authorize(|_| Ok(())).await.map(drop)
    }

    pub(crate) fn auth_revision(&self) -> u64 {
        self.decoded(self.store.auth_rows()).state.revision
    }

    fn decide(&self, check: &dyn Fn(&Access<'_>) -> Decision) -> Result<Arc<AuthRows>, AuthError> {
        let rows = self.store.auth_rows();
        if !rows.enabled {
            return Ok(rows);
        }
        let snapshot = self.decoded(rows.clone());
        let claims = self.identify(&snapshot.state)?;
        check(&Access {
            store: &self.store,
            snapshot: &snapshot,
            name: &claims.username,
            user: snapshot.state.users.get(&claims.username),
            is_outdated: claims.revision < snapshot.state.revision,
        })?;
        Ok(rows)
    }

    fn identify(&self, state: &AuthState) -> Result<Claims, AuthError> {
        let (tokens, revision) = (&self.options.auth.tokens, state.revision);
        let token = match self.credentials.as_ref().ok_or(AuthError::UserEmpty)? {
            Credentials::Token(token) => token.as_bytes(),
            Credentials::Certificate(name) => {
                return Ok(Claims { username: name.0.to_string(), revision });
            }
        };
        let claims = tokens.verify(&self.store, token).ok_or(AuthError::InvalidToken)?;
        let user = state.users.get(&claims.username);
        match (tokens, user.is_some_and(|user| user.tokens_since <= claims.revision)) {
            (TokenProvider::Jwt(_), true) => Ok(claims),
            (TokenProvider::Jwt(_), false) => Err(AuthError::OldRevision),
            (_, true) => Ok(Claims { revision, ..claims }),
            (_, false) => Err(AuthError::InvalidToken),
        }
    }

    pub(super) fn decoded(&self, rows: Arc<AuthRows>) -> Arc<Snapshot> {
        if let Some(known) = self.auth.newest.load_full()
            && known.rows.version == rows.version
        {
            return known;
        }
        let state = AuthState::decode(&rows);
        let permissions = state.users.keys().map(|name| (name.clone(), OnceLock::new())).collect();
        let snapshot = Arc::new(Snapshot { rows, state, permissions });
        self.auth.newest.store(Some(snapshot.clone()));
        snapshot
    }
}
