//! Whether a follower must be notified at once that entries are committed, or with the next ones.
//!
//! Of a follower's clients somebody waits if the entry carries what they wrote, or if they asked for everything that is
//! committed. Otherwise the notice can wait a little: mostly more entries follow, and carry it along. A message less is a
//! process less that wakes, at either end, twice.

use std::collections::VecDeque;

use super::types::{Entry, LogId, Payload};

/// What one follower was notified, and what it waits for.
#[derive(Debug, Default)]
pub struct Notices {
    /// Index up to which it knows that entries are committed. None at first: it may wait for anything.
    told: Option<u64>,
    /// Entries that carry its own clients' writes and that it does not know to be committed, by index.
    own: VecDeque<u64>,
}

impl Notices {
    /// Notes what is sent to `member`: new entries, and up to where the log is committed.
    pub fn sent(&mut self, member: u64, entries: &[Entry], committed: Option<LogId>) {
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

    /// Whether somebody waits to hear that everything up to `committed` is. `asked` is the newest index that the follower was
    /// told to wait for.
    pub fn is_urgent(&self, committed: Option<LogId>, asked: u64) -> bool {
        let committed = committed.map_or(0, |id| id.index);
        let Some(told) = self.told else {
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

    fn entry(index: u64, member: u64) -> Entry {
        let origin = Origin {
            member,
            boot: 1,
            sequence: index,
        };
        let commands = Vec::new();
        Entry {
            log_id: log_id(1, index),
            payload: Payload::Normal(Proposal::from(Batch { origin, commands })),
        }
    }

    /// The follower is member 2; it has got entries 4 (its own), 5 and 6 (its own), and knows that 3 is committed.
    fn notices() -> Notices {
        let mut notices = Notices::default();
        let entries = [entry(4, 2), entry(5, 1), entry(6, 2)];
        notices.sent(2, &entries, Some(log_id(1, 3)));
        notices
    }

    fn check(notices: &Notices, committed: u64, asked: u64, urgent: bool) {
        let found = notices.is_urgent(Some(log_id(1, committed)), asked);
        assert_eq!(found, urgent, "{committed} {asked} {notices:?}");
    }

    #[test]
    fn a_follower_hears_at_once_of_what_its_own_clients_wrote() {
        let mut notices = notices();
        check(&notices, 3, 0, false);
        check(&notices, 4, 0, true);
        notices.sent(2, &[], Some(log_id(1, 4)));
        check(&notices, 5, 0, false);
        check(&notices, 6, 0, true);
        notices.sent(2, &[entry(7, 1)], Some(log_id(1, 6)));
        check(&notices, 7, 0, false);
    }

    #[test]
    fn a_follower_hears_at_once_of_what_it_was_told_to_wait_for() {
        let mut notices = notices();
        notices.sent(2, &[], Some(log_id(1, 4)));
        check(&notices, 5, 4, false);
        check(&notices, 5, 5, true);
        notices.sent(2, &[], Some(log_id(1, 5)));
        check(&notices, 5, 5, false);
    }

    #[test]
    fn the_first_notice_does_not_wait() {
        check(&Notices::default(), 9, 0, true);
    }
}
