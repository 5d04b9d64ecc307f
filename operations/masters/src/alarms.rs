//! Clears the store's alarms once their cause is gone. etcd leaves that to an operator; k3s does it when it starts.

use std::time::Duration;

use raft_store::{Alarm, AlarmKind, Store};

/// The interval at which the store's alarms are checked.
const PERIOD: Duration = Duration::from_secs(3);
const LARGE_OBJECT_BYTES: u64 = 2 << 20;

/// The state of the store member that has raised an alarm: it is this member, another one that responds, one that is down, or one that was
/// removed.
#[derive(Clone, Copy, Debug)]
enum Owner {
    Own,
    Responding,
    Down,
    Removed,
}

/// Returns whether an alarm should be cleared. Each master has its own storage quota, so the decision about its `NoSpace` alarm is left to
/// that master as long as it responds. The alarms of a removed member are always cleared.
fn is_obsolete(kind: AlarmKind, owner: Owner, has_space: bool) -> bool {
    match (kind, owner) {
        (_, Owner::Removed) => true,
        (AlarmKind::NoSpace, Owner::Own | Owner::Down) => has_space,
        _ => false,
    }
}

/// Returns whether the store is far enough below its quota for the NOSPACE alarm to be cleared. A quota of 0 means no quota.
///
/// The free part of the quota must be at least a tenth, and must hold a large object, or the next few writes would raise the alarm again.
/// Of a small quota, a fifth is enough.
pub(crate) fn has_space(used_bytes: u64, quota_bytes: u64) -> bool {
    quota_bytes == 0 || used_bytes + LARGE_OBJECT_BYTES.clamp(quota_bytes / 10, quota_bytes / 5) < quota_bytes
}

/// Periodically clears the store's obsolete alarms, until the future is dropped.
pub(crate) async fn keep_clearing(store: &Store) {
    loop {
        health::tick(PERIOD).await;
        clear_obsolete(store).await;
    }
}

/// Makes one pass over the store's alarms, and clears those whose cause is gone. A starting master runs it before its first write.
pub async fn clear_obsolete(store: &Store) {
    for Alarm { member_id, kind } in store.stored_alarms() {
        let status = store.status();
        let owner = match status.members.iter().find(|member| member.id == member_id) {
            None => Owner::Removed,
            Some(_) if member_id == status.member_id => Owner::Own,
            Some(member) if crate::member::runs(member).await => Owner::Responding,
            Some(_) => Owner::Down,
        };
        if is_obsolete(kind, owner, has_space(status.db_size_in_use, store.quota_bytes())) {
            match store.alarm_deactivate(member_id, kind).await {
                Ok(_) => {
                    tracing::info!(?kind, member = format!("{member_id:x}"), "cleared an alarm whose cause is gone")
                }
                Err(error) => tracing::debug!(%error, "failed to clear an alarm; retrying"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_nospace_and_corruption_alarms_are_cleared_only_when_their_cause_is_gone() {
        use AlarmKind::{Corrupt, NoSpace};
        for (kind, owner, used, quota, expected) in [
            (NoSpace, Owner::Own, 95, 100, false),
            (NoSpace, Owner::Own, 80, 100, true),
            (NoSpace, Owner::Own, 4, 5, false),
            (NoSpace, Owner::Own, 95, 0, true),
            (NoSpace, Owner::Responding, 10, 100, false),
            (NoSpace, Owner::Down, 10, 100, true),
            (Corrupt, Owner::Down, 10, 100, false),
            (Corrupt, Owner::Removed, 95, 100, true),
        ] {
            assert_eq!(
                is_obsolete(kind, owner, has_space(used << 20, quota << 20)),
                expected,
                "{kind:?} of {owner:?} at {used} of {quota}"
            );
        }
    }
}
