//! Applies committed commands in order. Each produces a response, changes, events and lease effects.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/apply`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::alarm::Alarms;
use super::auth::{AuthRows, AuthToken};
use super::engine::{EngineError, Family, Overlay, Read, Step, WriteSet};
use super::read_budget::ReadBudget;
use super::txn::Write;
use super::{Failure, RevisionBounds, keys, range};
use crate::codec::{Reader, put_i64};
use crate::command::{Command, Outcome};
use crate::invariant::invariant;
use crate::planted::{Bug, planted};
use crate::types::FenceKind;
use crate::*;

/// The part of the MVCC state that is kept in memory. It is small, and is rebuilt from the storage engine at start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mvcc {
    pub horizon: RevisionBounds,
    /// The granted time to live of each lease in seconds, keyed by lease id.
    pub leases: BTreeMap<i64, i64>,
    pub alarms: Arc<Alarms>,
    pub auth: Arc<AuthRows>,
}

/// The effects of applying Raft commands, such as watch events and lease changes. The writes to the storage engine are not included.
#[derive(Debug, Default)]
pub struct Effects {
    /// The watch events, in order. The events of one revision are adjacent.
    pub events: Vec<Arc<Event>>,
    pub leases: Vec<LeaseEffect>,
    pub tokens: Vec<AuthToken>,
    /// Whether the compaction revision, before which history can no longer be read, has advanced.
    pub compacted: bool,
}

/// Whether a caller on this member is waiting for the results of a command's reads. If none is, as when another member proposed the command
/// or the log is being replayed, the reads are skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Respond {
    Wanted,
    Unwanted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEffect {
    Granted { id: i64, ttl: i64 },
    Revoked { id: i64 },
}

pub(super) const REVISION: &[u8] = b"revision";
const COMPACTED: &[u8] = b"compacted";

impl Mvcc {
    /// Loads the in-memory state from an engine. An empty engine is at revision 1, as in etcd.
    pub fn load(view: &dyn Read) -> Result<Self, EngineError> {
        let number = |key| -> Result<Option<i64>, EngineError> {
            let raw = view.get(Family::Meta, key)?;
            raw.map(|raw| Reader::new(raw).i64()).transpose().map_err(EngineError::damaged(Family::Meta))
        };
        let horizon =
            RevisionBounds { revision: number(REVISION)?.unwrap_or(1), compacted: number(COMPACTED)?.unwrap_or(0) };
        let mut leases = BTreeMap::new();
        view.scan(Family::Leases, b"L", Some(b"M"), &mut |key, value| {
            let id = keys::parse_tagged_id(key).ok_or(codec::DecodeError("not a lease id"));
            let id = id.map_err(EngineError::damaged(Family::Leases))?;
            let ttl = Reader::new(Bytes::copy_from_slice(value)).i64();
            leases.insert(id, ttl.map_err(EngineError::damaged(Family::Leases))?);
            Ok(Step::Next)
        })?;
        Ok(Self { horizon, leases, alarms: Arc::new(Alarms::load(view)?), auth: Arc::new(AuthRows::load(view)?) })
    }

    /// Applies one command that was appended to the log in `term`. The inner result is the command's outcome or its rejection. The outer
    /// `Err` is a failure of the storage engine, after which no further command may be applied.
    ///
    /// The resulting state is the same whether or not `response` asks for a response.
    pub fn apply(
        &mut self,
        base: &dyn Read,
        writes: &mut WriteSet,
        effects: &mut Effects,
        term: u64,
        command: Command,
        response: Respond,
    ) -> Result<Result<Outcome, Error>, EngineError> {
        let mut view = Overlay { base, writes };
        match self.run(&mut view, effects, term, command, response) {
            Ok(outcome) => Ok(Ok(outcome)),
            Err(Failure::Refused(error)) => Ok(Err(error)),
            Err(Failure::Engine(error)) => Err(error),
        }
    }

    fn run(
        &mut self,
        view: &mut Overlay<'_>,
        effects: &mut Effects,
        term: u64,
        command: Command,
        response: Respond,
    ) -> Result<Outcome, Failure> {
        let command = self.auth.admit(command)?;
        self.alarms.check(&command)?;
        match command {
            Command::Put(request) => self.write(view, effects, |write| write.put(request).map(Outcome::Put)),
            Command::DeleteRange(request) => {
                self.write(view, effects, |write| write.delete_range(&request).map(Outcome::DeleteRange))
            }
            Command::Txn(request) => {
                check_fence(view, term, request.fence.as_ref())?;
                let mut left = (response == Respond::Wanted).then(ReadBudget::of_write);
                let outcome = self.write(view, effects, |write| write.txn(request, &mut left).map(Outcome::Txn))?;
                if left.is_some_and(|left| left.is_exceeded()) { Err(Error::AnswerLost.into()) } else { Ok(outcome) }
            }
            Command::Compact { revision } => self.compact(view, effects, revision),
            Command::LeaseGrant { id, ttl } => self.grant(view, effects, id, ttl),
            Command::LeaseRevoke { id } => self.revoke(view, effects, id),
            Command::Alarm { alarm, on, automatic } => Ok(self.set_alarm(view.writes, alarm, on, automatic)),
            Command::AuthChange(change) => {
                Arc::make_mut(&mut self.auth).apply(view.writes, change);
                Ok(Outcome::Auth)
            }
            Command::AuthToken(token) => {
                effects.tokens.push(token);
                Ok(Outcome::Auth)
            }
            Command::Authorized { .. } => unreachable!("it was unwrapped, and none holds another"),
        }
    }

    fn write(
        &mut self,
        view: &mut Overlay<'_>,
        effects: &mut Effects,
        run: impl FnOnce(&mut Write<'_, '_>) -> Result<Outcome, Failure>,
    ) -> Result<Outcome, Failure> {
        let earlier_events = effects.events.len();
        let mut write = Write::new(view, self.horizon, &mut effects.events);
        let outcome = run(&mut write);
        let has_events = write.events.len() > earlier_events;
        invariant(
            (write.revision() > self.horizon.revision) == has_events,
            "a write takes a new revision exactly if it has watch events",
        );
        let is_rejected = matches!(outcome, Err(Failure::Refused(_)));
        invariant(!(is_rejected && has_events), "a rejected write changes no key");
        let outcome = outcome?;
        self.horizon.revision = write.revision();
        Ok(outcome)
    }

    /// Adds the current revision and compaction floor to `writes`. Call it once per batch, after the last command.
    pub fn save(&self, writes: &mut WriteSet) {
        invariant(self.horizon.compacted <= self.horizon.revision, "a compaction never passes the revision");
        writes.put(Family::Meta, REVISION, number(self.horizon.revision));
        writes.put(Family::Meta, COMPACTED, number(self.horizon.compacted));
    }

    fn compact(&mut self, _: &mut Overlay<'_>, effects: &mut Effects, revision: i64) -> Result<Outcome, Failure> {
        if revision <= self.horizon.compacted {
            return Err(Error::Compacted { compact_revision: self.horizon.compacted }.into());
        }
        if revision > self.horizon.revision {
            return Err(Error::FutureRevision { revision: self.horizon.revision }.into());
        }
        self.horizon.compacted = revision;
        effects.compacted = true;
        Ok(Outcome::Compact(CompactResponse { revision: self.horizon.revision }))
    }

    fn grant(&mut self, view: &mut Overlay<'_>, effects: &mut Effects, id: i64, ttl: i64) -> Result<Outcome, Failure> {
        if self.leases.contains_key(&id) {
            return Err(Error::LeaseExists.into());
        }
        self.leases.insert(id, ttl);
        view.writes.put(Family::Leases, keys::lease_key(id).to_vec(), number(ttl));
        effects.leases.push(LeaseEffect::Granted { id, ttl });
        Ok(Outcome::LeaseGrant(LeaseGrantResponse { revision: self.horizon.revision, id, ttl }))
    }

    /// Activates the alarm if `on` is set, and otherwise deactivates it. The response to an activation always lists the alarm. The response
    /// to a deactivation lists it only if this call has deactivated it.
    fn set_alarm(&mut self, writes: &mut WriteSet, alarm: Alarm, on: bool, automatic: bool) -> Outcome {
        let alarms = Arc::make_mut(&mut self.alarms);
        let concerned = if on {
            alarms.activate(writes, alarm, automatic);
            true
        } else {
            alarms.deactivate(writes, alarm, automatic)
        };
        Outcome::Alarm(AlarmResponse {
            revision: self.horizon.revision,
            alarms: concerned.then_some(alarm).into_iter().collect(),
        })
    }

    /// Revokes a lease, and deletes its keys in order, in one revision.
    fn revoke(&mut self, view: &mut Overlay<'_>, effects: &mut Effects, id: i64) -> Result<Outcome, Failure> {
        if self.leases.remove(&id).is_none() {
            return Err(Error::LeaseNotFound.into());
        }
        let attached = attached_keys(view, id)?;
        view.writes.delete(Family::Leases, keys::lease_key(id).to_vec());
        effects.leases.push(LeaseEffect::Revoked { id });
        self.write(view, effects, |write| {
            for key in attached {
                if let Some(current) = range::current(write.view, &key)? {
                    invariant(current.lease == id, "a key is attached only to its own lease");
                    write.delete(key, &current);
                }
            }
            Ok(Outcome::LeaseRevoke(LeaseRevokeResponse { revision: write.revision() }))
        })
    }
}

/// The keys attached to a lease, in order.
pub fn attached_keys(view: &dyn Read, id: i64) -> Result<Vec<Bytes>, EngineError> {
    let prefix = keys::attachments(id);
    let mut found = Vec::new();
    view.scan(Family::Leases, &prefix, None, &mut |row, _| {
        let Some(key) = row.strip_prefix(&prefix) else {
            return Ok(Step::Stop);
        };
        found.push(Bytes::copy_from_slice(key));
        Ok(Step::Next)
    })?;
    Ok(found)
}

fn check_fence(view: &dyn Read, term: u64, fence: Option<&Fence>) -> Result<(), Failure> {
    let holds = match fence.map(|fence| &fence.0) {
        None => true,
        Some(FenceKind::Term(wanted)) => *wanted == term,
        Some(FenceKind::Key { key, create_revision }) => {
            range::head(view, key)?.is_some_and(|head| head.create_revision == *create_revision)
        }
    };
    if holds || planted(Bug::SkipFence) { Ok(()) } else { Err(Error::Fenced.into()) }
}

pub fn number(value: i64) -> Vec<u8> {
    let mut out = Vec::with_capacity(4);
    put_i64(&mut out, value);
    out
}
