//! The alarm calls of the store's public API, and the quota check of writes.

use std::time::Duration;

use crate::command::{Command, Outcome};
use crate::mvcc::{alarm, usage};
use crate::*;

impl Store {
    /// Returns the active alarms of all members.
    pub async fn alarms(&self) -> Result<AlarmResponse, Error> {
        self.inner.read_index.wait().await?;
        Ok(AlarmResponse { revision: self.revision(), alarms: self.known_alarms() })
    }

    /// Returns the alarms in this member's state, which stay until they are deactivated.
    pub fn stored_alarms(&self) -> Vec<Alarm> {
        self.inner.view.load().alarms.list()
    }

    /// Returns the active alarms that this member knows of, without contacting other members. While low disks stop writes, their members are
    /// listed with NOSPACE, so that etcd's tools show why.
    pub fn known_alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.stored_alarms();
        for member_id in self.inner.disk.blocking_members() {
            let kind = AlarmKind::NoSpace;
            let alarm = Alarm { member_id, kind };
            if !alarms.contains(&alarm) {
                alarms.push(alarm);
            }
        }
        alarms
    }

    /// Returns whether writes that need space are currently rejected, because a `NOSPACE` alarm is active or too many disks are low.
    pub fn is_out_of_space(&self) -> bool {
        self.inner.disk.refuses_writes() || self.inner.view.load().alarms.has(AlarmKind::NoSpace)
    }

    /// Returns the quota that this member enforces, in bytes, or 0 if it has none. It enforces none while damage keeps it from removing
    /// compacted history, because its alarm would then stop the writes of all members for good.
    pub fn quota_bytes(&self) -> u64 {
        if self.inner.cleaned.borrow().stopped_at.is_some() { 0 } else { self.inner.quota.bytes() }
    }

    /// Returns the quota that this member enforces if it is larger than [`Config::quota_backend_bytes`]. After a restore, or an upgrade from
    /// version 0.5, a store has room for half as much again as it held then, until the configured quota is raised to that.
    pub fn quota_allowance(&self) -> Option<u64> {
        self.inner.quota.allowance()
    }

    /// Returns the bytes that count against the quota.
    pub fn used_bytes(&self) -> u64 {
        let view = self.inner.view.load();
        let engine = view.snapshot.engine();
        match usage::load(&**engine) {
            Ok(Some(bytes)) => bytes + (self.inner.lessor.count() * alarm::LEASE_OVERHEAD) as u64,
            // The state is damaged, which the watchdog reports.
            Ok(None) | Err(_) => engine.size().1,
        }
    }

    /// Returns a counter of the bytes that writes have added to [`Self::used_bytes`]. Only its differences have a meaning.
    pub fn written_bytes(&self) -> u64 {
        usage::ADDED.load(&self.inner.view.load().snapshot).ok().flatten().unwrap_or(0)
    }

    /// Returns the status of this member's disk.
    pub fn disk_status(&self) -> DiskStatus {
        self.inner.disk.status()
    }

    /// Returns a handle to the same member for the few writes that must continue while disk space is low. Writes through this handle may
    /// use the member's reserved disk space. An active alarm still rejects them, as it does all other writes.
    pub fn with_reserve(&self) -> Store {
        Store { uses_reserve: true, ..self.clone() }
    }

    /// For the next `duration`, releases a little of the store's reserved disk space to other programs whenever the disk is full. This
    /// helps because a program may have to write something before it can free space.
    pub fn share_reserve(&self, duration: Duration) {
        self.inner.disk.share_reserve(duration);
    }

    /// Activates an alarm. The response lists the alarm, even if it was already active.
    pub async fn alarm_activate(&self, member_id: u64, kind: AlarmKind) -> Result<AlarmResponse, Error> {
        self.set_alarm(Alarm { member_id, kind }, true).await
    }

    /// Deactivates an alarm. The response lists the alarm if it was active, and is empty otherwise.
    pub async fn alarm_deactivate(&self, member_id: u64, kind: AlarmKind) -> Result<AlarmResponse, Error> {
        self.set_alarm(Alarm { member_id, kind }, false).await
    }

    async fn set_alarm(&self, alarm: Alarm, on: bool) -> Result<AlarmResponse, Error> {
        let command = Command::Alarm { alarm, on, automatic: false };
        match self.inner.proposals.propose(command).await? {
            Outcome::Alarm(response) => Ok(response),
            other => unreachable!("unexpected outcome of an alarm request: {other:?}"),
        }
    }

    /// Rejects a write for which there is no space. If the write would exceed the backend quota, it also raises this member's `NOSPACE`
    /// alarm, as etcd does.
    pub(super) async fn check_space(&self, command: &Command) -> Result<(), Error> {
        if self.inner.view.load().alarms.check(command).is_err() {
            // Apply would refuse it; the log of a member without space need not hold it. The alarm may be off since.
            self.inner.read_index.wait().await?;
            self.inner.view.load().alarms.check(command)?;
        }
        let Some(cost) = alarm::cost(command) else {
            return Ok(());
        };
        if self.inner.disk.refuses_writes() && !self.uses_reserve {
            return Err(Error::NoSpace);
        }
        self.inner.quota.settle_when_caught_up(&self.inner.read_index, &self.inner.view).await?;
        if self.inner.quota.admits(cost, || self.used_bytes()) || self.quota_bytes() == 0 {
            return Ok(());
        }
        let alarm = Alarm { member_id: self.inner.data_dir.identity.member_id, kind: AlarmKind::NoSpace };
        if self.inner.view.load().alarms.is_automatic(alarm) != Some(false) {
            tracing::warn!(
                "the backend quota is exceeded: writes are refused; compact, raise the quota or delete keys, then disarm the alarm"
            );
            // The write is refused all the same.
            let _ = self.set_alarm(alarm, true).await;
        }
        Err(Error::NoSpace)
    }

    /// Fails if the cluster or this member is known to be corrupt, so that nothing is read from it.
    pub(super) fn check_whole(&self) -> Result<(), Error> {
        let integrity = &self.inner.node.prober.integrity;
        if self.inner.view.load().alarms.has(AlarmKind::Corrupt) || integrity.is_ending() {
            Err(Error::Corrupt)
        } else if integrity.is_stalled() {
            // As for its other requests. Clients then try another member.
            Err(Error::NoLeader)
        } else {
            Ok(())
        }
    }
}
