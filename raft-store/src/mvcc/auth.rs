//! The replicated rows in which the etcd API layer keeps its users and roles, outside the key space and its revisions.
//!
//! The store does not interpret them. It guarantees that a request which was authorized by one version of them takes effect only while that
//! version is current (ADR 0081).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::engine::{EngineError, Family, Read, Step, WriteSet};
use crate::Error;
use crate::codec::{DecodeError, Reader, put_bytes, put_u64};
use crate::command::Command;

/// The key, in the column family `meta`, that stores whether authentication is enabled and the version number of the users and roles. The
/// users and roles themselves are stored under the prefix `ROWS`.
const HEAD: &[u8] = b"auth";
const ROWS: &[u8] = b"auth/";
const ROWS_END: &[u8] = b"auth0";
/// The auth version that marks a request from a trusted caller, which needs no authorization. For other requests, the auth version says
/// under which version of the users and roles they were authorized.
pub const TRUSTED: u64 = u64::MAX;
/// The format version of data directories and snapshots that contain etcd users and roles. Older releases, which would serve the data
/// without authorization, cannot open this format.
pub const AUTH_FORMAT: u32 = 2;

/// One version of the auth rows, which hold the users and roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuthRows {
    /// The version of the auth rows. It grows with every change, and is 0 in a store that never had any.
    pub version: u64,
    /// Whether etcd authentication is enabled, so that requests must be authorized.
    pub enabled: bool,
    pub rows: BTreeMap<Bytes, Bytes>,
}

/// One change to the stored users and roles of etcd authentication (the auth rows). It advances their version from `from_version` to the
/// next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthChange {
    pub from_version: u64,
    pub enabled: bool,
    /// The changed rows of etcd's users and roles, as pairs of key and new value. A value of `None` deletes the row.
    pub rows: Vec<(Bytes, Option<Bytes>)>,
}

/// An auth token that one member has issued, replicated so that all members keep it in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthToken {
    pub digest: Bytes,
    pub claims: Bytes,
    pub ttl_seconds: u64,
}

impl AuthRows {
    pub(crate) fn load(view: &dyn Read) -> Result<Self, EngineError> {
        let mut auth = Self::default();
        let Some(head) = view.get(Family::Meta, HEAD)? else {
            return Ok(auth);
        };
        let mut head = Reader::new(head);
        auth.version = head.u64().map_err(EngineError::damaged(Family::Meta))?;
        auth.enabled = head.bool().map_err(EngineError::damaged(Family::Meta))?;
        view.scan(Family::Meta, ROWS, Some(ROWS_END), &mut |key, value| {
            let [key, value] = [&key[ROWS.len()..], value].map(Bytes::copy_from_slice);
            auth.rows.insert(key, value);
            Ok(Step::Next)
        })?;
        Ok(auth)
    }

    pub(crate) fn change_to(&self, enabled: bool, rows: &BTreeMap<Bytes, Bytes>) -> AuthChange {
        let gone = self.rows.keys().filter(|key| !rows.contains_key(*key));
        let new = rows.keys().filter(|key| self.rows.get(*key) != rows.get(*key));
        let changed = gone.chain(new).map(|key| (key.clone(), rows.get(key).cloned()));
        AuthChange { from_version: self.version, enabled, rows: changed.collect() }
    }

    pub(crate) fn apply(&mut self, writes: &mut WriteSet, change: AuthChange) {
        (self.version, self.enabled) = (self.version + 1, change.enabled);
        let mut head = Vec::new();
        put_u64(&mut head, self.version);
        head.push(u8::from(self.enabled));
        writes.put(Family::Meta, HEAD, head);
        for (key, value) in change.rows {
            let row = [ROWS, &key].concat();
            if let Some(value) = value {
                // Copied: slices would keep their whole log entry in memory.
                self.rows.insert(key.to_vec().into(), value.to_vec().into());
                writes.put(Family::Meta, row, value);
            } else {
                self.rows.remove(&key);
                writes.delete(Family::Meta, row);
            }
        }
    }

    /// Checks that a request's authorization is still valid. `version` is the version of the users and roles against which the request was
    /// authorized. Fails if authentication is enabled and they have changed since.
    pub(crate) fn check(&self, version: u64) -> Result<(), Error> {
        let holds = !self.enabled || version == self.version || version == TRUSTED;
        holds.then_some(()).ok_or(Error::Fenced)
    }

    /// Checks that a command was authorized under the current version of the users and roles, and returns the command to apply. A command
    /// that names no such version was proposed by a member that knew of no users or roles.
    pub(crate) fn admit(&self, command: Command) -> Result<Command, Error> {
        match command {
            Command::Authorized { version, command } => self.check(version).map(|()| *command),
            Command::AuthChange(change) if change.from_version != self.version => Err(Error::Fenced),
            // Members also raise alarms and expire leases by themselves.
            Command::AuthChange(_) | Command::Alarm { .. } | Command::LeaseRevoke { .. } => Ok(command),
            _ => self.check(0).map(|()| command),
        }
    }
}

impl AuthChange {
    pub fn bytes(&self) -> usize {
        let rows = self.rows.iter();
        rows.map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len)).sum()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.from_version);
        out.push(u8::from(self.enabled));
        put_u64(out, self.rows.len() as u64);
        for (key, value) in &self.rows {
            put_bytes(out, key);
            out.push(u8::from(value.is_some()));
            if let Some(value) = value {
                put_bytes(out, value);
            }
        }
    }

    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (from_version, enabled, mut rows) = (reader.u64()?, reader.bool()?, Vec::new());
        for _ in 0..reader.count()? {
            let key = reader.bytes()?;
            rows.push((key, reader.bool()?.then(|| reader.bytes()).transpose()?));
        }
        Ok(Self { from_version, enabled, rows })
    }
}

impl AuthToken {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.digest);
        put_bytes(out, &self.claims);
        put_u64(out, self.ttl_seconds);
    }

    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { digest: reader.bytes()?, claims: reader.bytes()?, ttl_seconds: reader.u64()? })
    }
}
