//! The users and roles of etcd's authentication, and the operations that change them. It does no I/O.
//!
//! They are stored in the rows `revision` (eight bytes, big-endian), `user/NAME` and `role/NAME`, whose values are encoded as in etcd's
//! buckets.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/auth/store.go`.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use raft_store::AuthRows;
use xebec_proto::authpb::{Permission, UserAddOptions};

use super::error::AuthError;
use super::permissions::{self, Permissions};

/// The user without whom authentication cannot be enabled, and the role that may do everything.
pub(super) const ROOT: &str = "root";
const REVISION: &[u8] = b"revision";
const USERS: &str = "user/";
const ROLES: &str = "role/";

#[derive(Clone, PartialEq, Message)]
pub(super) struct User {
    #[prost(string, tag = "1")]
    name: String,
    /// The bcrypt hash of the user's password.
    #[prost(bytes = "vec", tag = "2")]
    pub password: Vec<u8>,
    /// The names of the user's roles, sorted.
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    options: Option<UserAddOptions>,
    /// The user's tokens are invalid if they were issued before this auth revision. etcd has no such field.
    #[prost(uint64, tag = "100")]
    pub tokens_since: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Role {
    #[prost(string, tag = "1")]
    name: String,
    /// The role's permissions, sorted by key.
    #[prost(message, repeated, tag = "2")]
    pub permissions: Vec<Permission>,
}

impl User {
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|own| own == role)
    }

    pub fn has_no_password(&self) -> bool {
        self.options.is_some_and(|options| options.no_password)
    }
}

/// The users and roles of a store. A failed change may leave the state half modified, so apply each change to a copy.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct AuthState {
    pub enabled: bool,
    /// The auth revision that clients see. Unlike the store's internal version of the users and roles, it is not incremented by `auth
    /// enable`.
    pub revision: u64,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Role>,
}

pub(super) type Changed = Result<(), AuthError>;

impl AuthState {
    pub fn decode(stored: &AuthRows) -> Self {
        let revision = stored.rows.get(REVISION).and_then(|raw| raw.first_chunk());
        Self {
            enabled: stored.enabled,
            revision: revision.copied().map_or(1, u64::from_be_bytes),
            users: decode_all(stored, USERS),
            roles: decode_all(stored, ROLES),
        }
    }

    pub fn encode(&self) -> BTreeMap<Bytes, Bytes> {
        let revision = self.revision.to_be_bytes().to_vec().into();
        auth_rows(revision, &encode_all(&self.users), &encode_all(&self.roles))
    }

    pub fn permissions(&self, user: &User) -> Permissions {
        let roles = user.roles.iter().filter_map(|name| self.roles.get(name));
        Permissions::new(&Vec::from_iter(roles.flat_map(|role| &role.permissions)))
    }

    pub fn enable(&mut self) -> Changed {
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        self.enabled = true;
        require(root.has_role(ROOT), AuthError::NoRootRole)
    }

    pub fn disable(&mut self) -> Changed {
        if std::mem::take(&mut self.enabled) {
            self.revision += 1;
            for user in self.users.values_mut() {
                user.tokens_since = self.revision;
            }
        }
        Ok(())
    }

    /// Adds a user. Without a `hash`, the user has no password.
    pub fn add_user(&mut self, name: &str, hash: Option<&[u8]>) -> Changed {
        require(!name.is_empty(), AuthError::UserEmpty)?;
        require(!self.users.contains_key(name), AuthError::UserExists)?;
        let user = User {
            name: name.to_owned(),
            options: Some(UserAddOptions { no_password: hash.is_none() }),
            ..User::default()
        };
        self.users.insert(name.to_owned(), user);
        self.change_password(name, hash.unwrap_or_default())
    }

    pub fn delete_user(&mut self, name: &str) -> Changed {
        self.protect_root(name == ROOT)?;
        self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        self.commit()
    }

    pub fn change_password(&mut self, name: &str, hash: &[u8]) -> Changed {
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        if !user.has_no_password() {
            user.password = hash.to_vec();
        }
        user.tokens_since = self.revision + 1;
        self.commit()
    }

    pub fn grant_role(&mut self, name: &str, role: &str) -> Changed {
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        require(role == ROOT || self.roles.contains_key(role), AuthError::RoleNotFound)?;
        if user.has_role(role) {
            return Ok(());
        }
        user.roles.push(role.to_owned());
        user.roles.sort();
        self.commit()
    }

    pub fn revoke_role(&mut self, name: &str, role: &str) -> Changed {
        self.protect_root(name == ROOT && role == ROOT)?;
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        require(user.has_role(role), AuthError::RoleNotGranted)?;
        user.roles.retain(|own| own != role);
        self.commit()
    }

    pub fn add_role(&mut self, name: &str) -> Changed {
        require(!name.is_empty(), AuthError::RoleEmpty)?;
        require(!self.roles.contains_key(name), AuthError::RoleExists)?;
        self.roles.entry(name.to_owned()).or_default().name = name.to_owned();
        self.commit()
    }

    pub fn delete_role(&mut self, name: &str) -> Changed {
        self.protect_root(name == ROOT)?;
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        for user in self.users.values_mut() {
            user.roles.retain(|own| own != name);
        }
        self.commit()
    }

    /// Grants a permission to a role, replacing the role's existing permission for the same range.
    pub fn grant_permission(&mut self, role: &str, new: Option<&Permission>) -> Changed {
        let new = new.ok_or(AuthError::PermissionNotGiven)?;
        require(permissions::is_valid(new), AuthError::InvalidManagement)?;
        let all = &mut self.roles.get_mut(role).ok_or(AuthError::RoleNotFound)?.permissions;
        let same = all.iter_mut().filter(|old| old.key == new.key && old.range_end == new.range_end);
        same.for_each(|old| old.perm_type = new.perm_type);
        if !all.contains(new) {
            all.insert(all.partition_point(|old| old.key <= new.key), new.clone());
        }
        self.commit()
    }

    pub fn revoke_permission(&mut self, role: &str, key: &[u8], range_end: &[u8]) -> Changed {
        let all = &mut self.roles.get_mut(role).ok_or(AuthError::RoleNotFound)?.permissions;
        let before = all.len();
        all.retain(|old| old.key != key || old.range_end != range_end);
        require(all.len() < before, AuthError::PermissionNotGranted)?;
        self.commit()
    }

    fn protect_root(&self, concerns_root: bool) -> Changed {
        require(!(self.enabled && concerns_root), AuthError::InvalidManagement)
    }

    fn commit(&mut self) -> Changed {
        self.revision += 1;
        Ok(())
    }
}

pub(super) fn require(holds: bool, otherwise: AuthError) -> Result<(), AuthError> {
    holds.then_some(()).ok_or(otherwise)
}

/// Decodes all auth rows under `prefix`, keyed by name. A row that cannot be decoded grants nothing.
fn decode_all<M: Message + Default>(stored: &AuthRows, prefix: &str) -> BTreeMap<String, M> {
    let decoded = stored.rows.iter().filter_map(|(key, value)| {
        let name = std::str::from_utf8(key).ok()?.strip_prefix(prefix)?;
        Some((name.to_owned(), M::decode(value.clone()).ok()?))
    });
    decoded.collect()
}

fn encode_all<M: Message>(all: &BTreeMap<String, M>) -> Vec<(Bytes, Bytes)> {
    all.iter().map(|(name, one)| (name.clone().into(), one.encode_to_vec().into())).collect()
}

/// Converts etcd's authentication data to the key-value rows in which this store keeps it. `revision` is etcd's `authRevision`, and `users`
/// and `roles` are the entries of its buckets `authUsers` and `authRoles`.
pub fn auth_rows(revision: Bytes, users: &[(Bytes, Bytes)], roles: &[(Bytes, Bytes)]) -> BTreeMap<Bytes, Bytes> {
    let mut rows = BTreeMap::from([(Bytes::from_static(REVISION), revision)]);
    for (prefix, bucket) in [(USERS, users), (ROLES, roles)] {
        for (name, value) in bucket {
            rows.insert([prefix.as_bytes(), &name[..]].concat().into(), value.clone());
        }
    }
    rows
}
