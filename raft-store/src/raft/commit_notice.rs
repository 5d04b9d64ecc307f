//! Decides whether a follower must be notified at once that entries are committed, or together with the next entries.
//!
//! A client of the follower is waiting if an entry carries its write, or if it has asked to read everything that is committed. Otherwise
//! the notification can be delayed a little while the log is busy, so that more entries carry it. Each message saved spares the follower a
//! wake-up. On a quiet log, the delay would only add one for the leader's timer.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::types::{Entry, LogId, Payload};
use crate::limits;

/// Tracks which commits one follower has been notified of, and which it is waiting for.
#[derive(Debug, Default)]
pub struct Notices {
    /// The commit index that the follower was last notified of. It is `None` until the first notification, when the leader cannot know
    /// which index the follower is waiting for.
    told: Option<u64>,
    /// The indexes of the log entries that this follower proposed for its clients, and that it does not yet know to be committed.
    own: VecDeque<u64>,
    /// When entries were last sent.
    entries_sent: Option<Instant>,
    /// Whether the last entries followed the ones before them so closely that more are likely to come.
    is_busy: bool,
}

impl Notices {
    /// Records that the leader has sent `entries` and the commit position `committed` to the follower `member`.
    pub fn sent(&mut self, member: u64, entries: &[Entry], committed: Option<LogId>, now: Instant) {
        if !entries.is_empty() {
            self.is_busy = self.entries_sent.replace(now).is_some_and(|before| now - before < limits::BUSY_LOG_GAP);
        }
        let written_by_it = |entry: &&Entry| match &entry.payload {
            Payload::Normal(proposal) => proposal.batch().origin.member == member,
            Payload::Blank | Payload::Membership(_) => false,
        };
        let own = entries.iter().filter(written_by_it);
        self.own.extend(own.map(|entry| entry.log_id.index));
        let told = committed.map_or(0, |id| id.index);
        self.told = self.told.max(Some(told));
        while self.own.front().is_some_and(|index| *index <= told) {
            self.own.pop_front();
        }
    }

    /// Returns whether the follower must learn now that the log is committed up to `committed`. `asked` is the newest read index that the
    /// follower was told to wait for.
    pub fn is_urgent(&self, committed: Option<LogId>, asked: u64) -> bool {
        let committed = committed.map_or(0, |id| id.index);
        let Some(told) = self.told.filter(|_| self.is_busy) else {
            return true;
        };
        let waits = |index: u64| told < index && index <= committed;
        waits(asked) || self.own.front().is_some_and(|index| waits(*index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Batch, Origin};
    use crate::raft::{Proposal, log_id};

    static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);

    fn entry(index: u64, member: u64) -> Entry {
        let origin = Origin { member, boot: 1, sequence: index };
        let commands = Vec::new();
        Entry { log_id: log_id(1, index), payload: Payload::Normal(Proposal::from(Batch { origin, commands })) }
    }

    /// Returns the test state for follower 2, which has been sent the entries 4, 5 and 6, and knows that 3 is committed. Entries 4 and 6
    /// carry writes of its own clients.
    fn notices() -> Notices {
        let mut notices = Notices::default();
        let entries = [entry(4, 2), entry(5, 1), entry(6, 2)];
        notices.sent(2, &[entry(3, 1)], None, *START);
        notices.sent(2, &entries, Some(log_id(1, 3)), *START);
        notices
    }

    fn check(notices: &Notices, committed: u64, asked: u64, urgent: bool) {
        let found = notices.is_urgent(Some(log_id(1, committed)), asked);
        assert_eq!(found, urgent, "{committed} {asked} {notices:?}");
    }

    #[test]
    fn follower_is_notified_at_once_when_a_write_of_one_of_its_own_clients_is_committed() {
        let mut notices = notices();
        check(&notices, 3, 0, false);
        check(&notices, 4, 0, true);
        notices.sent(2, &[], Some(log_id(1, 4)), *START);
        check(&notices, 5, 0, false);
        check(&notices, 6, 0, true);
        notices.sent(2, &[entry(7, 1)], Some(log_id(1, 6)), *START);
        check(&notices, 7, 0, false);
    }

    #[test]
    fn follower_is_notified_at_once_of_commits_up_to_its_read_index() {
        let mut notices = notices();
        notices.sent(2, &[], Some(log_id(1, 4)), *START);
        check(&notices, 5, 4, false);
        check(&notices, 5, 5, true);
        notices.sent(2, &[], Some(log_id(1, 5)), *START);
        check(&notices, 5, 5, false);
    }

    #[test]
    fn notification_is_not_delayed_on_a_quiet_log() {
        let mut notices = notices();
        notices.sent(2, &[entry(7, 1)], Some(log_id(1, 6)), *START + limits::BUSY_LOG_GAP);
        check(&notices, 7, 0, true);
    }

    #[test]
    fn first_notification_of_a_commit_to_a_follower_is_not_delayed() {
        check(&Notices::default(), 9, 0, true);
    }
}
