//! Alarms: replicated facts about a member that restrict which requests the cluster accepts, until they are cleared.
//!
//! `NOSPACE` on any member rejects writes that need space, and `CORRUPT` rejects everything. Alarms are stored as rows of `meta`.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/v3alarm`.

use std::collections::BTreeMap;

use super::engine::{EngineError, Family, Read, Step, WriteSet};
use crate::codec::DecodeError;
use crate::command::Command;
use crate::{Alarm, AlarmKind, Error, RequestOp, TxnRequest};

const PREFIX: &[u8] = b"alarm/";
/// The bytes that a lease counts against the quota.
pub const LEASE_OVERHEAD: usize = 64;

/// The active alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    /// The active alarms, keyed by kind and member id. The value says whether the alarm is automatic, which means that the member clears it
    /// by itself once the cause is gone. Versions before 0.3 raise automatic alarms when a disk is low.
    on: BTreeMap<(AlarmKind, u64), bool>,
}

impl Alarms {
    pub fn load(view: &dyn Read) -> Result<Self, EngineError> {
        let mut on = BTreeMap::new();
        each(view, &mut |key, value| {
            let alarm = parse(key).zip(value.first());
            let (alarm, automatic) =
                alarm.ok_or(DecodeError("not an alarm")).map_err(EngineError::damaged(Family::Meta))?;
            on.insert(alarm, *automatic == 1);
            Ok(())
        })?;
        Ok(Self { on })
    }

    /// Activates an etcd alarm. If `automatic` is set, the member clears the alarm by itself once its cause is gone. Otherwise an operator
    /// must disarm it, even if it is later activated again as automatic.
    pub fn activate(&mut self, writes: &mut WriteSet, alarm: Alarm, automatic: bool) {
        let now = self.on.entry((alarm.kind, alarm.member_id)).or_insert(automatic);
        *now &= automatic;
        writes.put(Family::Meta, key(alarm), vec![u8::from(*now)]);
    }

    /// Deactivates an alarm, and returns whether it did. `automatic` is set if a member clears the alarm by itself. In that case an alarm
    /// that an operator must disarm stays active.
    pub fn deactivate(&mut self, writes: &mut WriteSet, alarm: Alarm, automatic: bool) -> bool {
        let at = (alarm.kind, alarm.member_id);
        if self.on.get(&at).is_none_or(|now| automatic && !now) {
            return false;
        }
        self.on.remove(&at);
        writes.delete(Family::Meta, key(alarm));
        true
    }

    pub fn list(&self) -> Vec<Alarm> {
        let alarm = |(kind, member_id): &(AlarmKind, u64)| Alarm { member_id: *member_id, kind: *kind };
        self.on.keys().map(alarm).collect()
    }

    /// Returns whether the alarm is automatic, which means that its member has raised it and will clear it by itself. Returns `None` if the
    /// alarm is not active.
    pub fn is_automatic(&self, alarm: Alarm) -> Option<bool> {
        self.on.get(&(alarm.kind, alarm.member_id)).copied()
    }

    pub fn has(&self, kind: AlarmKind) -> bool {
        self.on.keys().any(|(on, _)| *on == kind)
    }

    /// Fails if an active alarm forbids the command, by the same rules as in etcd.
    pub fn check(&self, command: &Command) -> Result<(), Error> {
        // Who disarms an alarm must be able to authenticate.
        let is_exempt = matches!(command, Command::Alarm { .. } | Command::AuthChange(_) | Command::AuthToken(_));
        if self.on.is_empty() || is_exempt {
            return Ok(());
        }
        if self.has(AlarmKind::Corrupt) {
            return Err(Error::Corrupt);
        }
        match cost(command) {
            Some(_) if self.has(AlarmKind::NoSpace) => Err(Error::NoSpace),
            _ => Ok(()),
        }
    }
}

/// Returns the bytes that a command may add to the state, by etcd's estimate, or `None` if the command needs no space.
pub fn cost(command: &Command) -> Option<u64> {
    const KEY_OVERHEAD: usize = 256;
    fn branch(ops: &[RequestOp]) -> usize {
        let cost = |op: &RequestOp| match op {
            RequestOp::Put(put) => KEY_OVERHEAD + put.key.len() + put.value.len(),
            RequestOp::Txn(request) => txn(request),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => 0,
        };
        ops.iter().map(cost).sum()
    }
    fn txn(request: &TxnRequest) -> usize {
        branch(&request.success).max(branch(&request.failure))
    }
    let bytes = match command {
        Command::Put(put) => KEY_OVERHEAD + put.key.len() + put.value.len(),
        Command::Txn(request) => txn(request),
        Command::LeaseGrant { .. } => LEASE_OVERHEAD,
        _ => 0,
    };
    (bytes > 0).then_some(bytes as u64)
}

/// Removes all alarms from a state that is about to be used for a new cluster.
pub fn clear(view: &dyn Read, writes: &mut WriteSet) -> Result<(), EngineError> {
    each(view, &mut |key, _| {
        writes.delete(Family::Meta, key.to_vec());
        Ok(())
    })
}

type VisitRow<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), EngineError> + 'a;

fn each(view: &dyn Read, visit: &mut VisitRow<'_>) -> Result<(), EngineError> {
    view.scan(Family::Meta, PREFIX, None, &mut |key, value| {
        if !key.starts_with(PREFIX) {
            return Ok(Step::Stop);
        }
        visit(key, value)?;
        Ok(Step::Next)
    })
}

fn key(alarm: Alarm) -> Vec<u8> {
    let mut key = PREFIX.to_vec();
    key.push(alarm.kind as u8);
    key.extend_from_slice(&alarm.member_id.to_be_bytes());
    key
}

fn parse(key: &[u8]) -> Option<(AlarmKind, u64)> {
    let (kind, member) = key.strip_prefix(PREFIX)?.split_first()?;
    let kind = AlarmKind::from_number(*kind)?;
    Some((kind, u64::from_be_bytes(member.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::engine::MemoryEngine;

    #[test]
    fn alarms_persist_and_only_an_operator_clears_a_manual_alarm() {
        let (mut engine, mut writes) = (MemoryEngine::default(), WriteSet::default());
        let no_space = Alarm { member_id: 9, kind: AlarmKind::NoSpace };
        let corrupt = Alarm { member_id: 3, kind: AlarmKind::Corrupt };
        let mut alarms = Alarms::default();
        alarms.activate(&mut writes, no_space, true);
        alarms.activate(&mut writes, corrupt, false);
        engine.commit(&mut writes);
        assert_eq!(Alarms::load(&engine).unwrap(), alarms);
        assert_eq!(alarms.list(), [no_space, corrupt]);
        alarms.activate(&mut writes, no_space, false);
        assert!(!alarms.deactivate(&mut writes, no_space, true), "an operator must");
        assert!(alarms.deactivate(&mut writes, no_space, false));
        assert!(!alarms.deactivate(&mut writes, no_space, false), "it is off");
        engine.commit(&mut writes);
        assert_eq!(Alarms::load(&engine).unwrap().list(), [corrupt]);
        clear(&engine, &mut writes).unwrap();
        engine.commit(&mut writes);
        assert_eq!(Alarms::load(&engine).unwrap(), Alarms::default());
    }

    #[test]
    fn nospace_alarm_rejects_only_commands_that_need_space() {
        let mut alarms = Alarms::default();
        let alarm = Alarm { member_id: 1, kind: AlarmKind::NoSpace };
        alarms.activate(&mut WriteSet::default(), alarm, false);
        let put = || RequestOp::Put(Default::default());
        let delete = || RequestOp::DeleteRange(Default::default());
        let txn = |success, failure| Command::Txn(TxnRequest { success, failure, ..Default::default() });
        let nested = RequestOp::Txn(TxnRequest { failure: vec![put()], ..Default::default() });
        let check = |command: Command, refused: bool| {
            let expect = if refused { Err(Error::NoSpace) } else { Ok(()) };
            assert_eq!(alarms.check(&command), expect, "{command:?}");
        };
        check(Command::Put(Default::default()), true);
        check(Command::LeaseGrant { id: 1, ttl: 1 }, true);
        check(txn(vec![delete()], vec![put()]), true);
        check(txn(vec![nested], vec![]), true);
        check(txn(vec![delete()], vec![]), false);
        check(Command::DeleteRange(Default::default()), false);
        check(Command::LeaseRevoke { id: 1 }, false);
        check(Command::Compact { revision: 1 }, false);
    }
}
