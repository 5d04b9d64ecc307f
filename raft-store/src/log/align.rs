//! Makes a recovered log continue the state. openraft does not start if the two name different terms for one index.

use super::record::Record;
use super::storage::LogStorage;
use crate::raft::LogId;

impl LogStorage {
    /// Corrects what contradicts `applied`, the last entry of the state. That entry is committed, so the state is right.
    pub fn align_with(&self, applied: LogId) {
        let shared = self.handle().shared;
        let mut state = shared.state.lock();
        // A reset by version 0.5 or older gave the purged entry the term of the member's vote.
        if state.purged.is_some_and(|purged| purged.index == applied.index && purged > applied) {
            if state.last == state.purged {
                state.last = Some(applied);
            }
            state.purged = Some(applied);
        }
        let kept = state.committed.max(state.purged);
        drop(state);
        // A member that crashes just after it has installed a snapshot may still have the entries of a deposed leader.
        if self.handle().contradicts(applied) && kept.is_none_or(|kept| kept.index < applied.index) {
            self.enqueue([Record::TruncatedAfter(kept)].into_iter(), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::data_dir::DataDir;
    use crate::engine::Engine;
    use crate::log::Offline;
    use crate::raft::{Entry, Payload, Vote, load_applied, log_id};
    use crate::{Config, NewCluster, PutRequest, StoppedMember, Store};

    /// The term of the member's vote, which is later than that of any entry.
    const TERM: u64 = 9;

    /// Runs the member for one write, and returns that write's revision.
    async fn write(path: &Path) -> i64 {
        let store = Store::open(Config::new(path)).await.unwrap();
        let response = store.put(PutRequest { key: "k".into(), ..Default::default() }).await.unwrap();
        store.shutdown().await;
        drop(store);
        let lock = std::fs::File::open(path.join("LOCK")).unwrap();
        tokio::task::spawn_blocking(move || lock.lock()).await.unwrap().unwrap();
        response.revision
    }

    /// Creates a member at revision 2, and replaces its log by a vote and `records`. Returns the last entry of its state.
    async fn member_with_log(path: &Path, records: impl FnOnce(LogId) -> Vec<Record>) -> LogId {
        assert_eq!(write(path).await, 2);
        let data_dir = DataDir::open_existing(path).unwrap().unwrap();
        let state = Engine::open_read_only(&data_dir.state()).unwrap().unwrap();
        let applied = load_applied(&state).unwrap().0.unwrap();
        let member = data_dir.identity.member_id;
        let mut records = records(applied);
        records.push(Record::Vote(Vote::new(TERM, member)));
        std::fs::remove_dir_all(data_dir.log()).unwrap();
        LogStorage::create(&data_dir.log(), member, records).unwrap();
        applied
    }

    fn entries_of(term: u64, end: u64) -> Vec<Record> {
        let entry = |index| Entry { log_id: log_id(term, index), payload: Payload::Blank };
        (0..end).map(entry).map(Record::Entry).collect()
    }

    /// Logs of a deposed leader, whose term is before or after that of the state's last entry.
    const SUPERSEDED: [fn(LogId) -> Vec<Record>; 3] = [
        |applied| entries_of(applied.leader_id.term - 1, applied.index + 5),
        |applied| entries_of(applied.leader_id.term + 1, applied.index + 5),
        |applied| entries_of(applied.leader_id.term + 1, applied.index),
    ];

    #[tokio::test]
    async fn reset_keeps_the_term_of_the_last_entry_apart_from_that_of_the_vote() {
        let purged: fn(LogId) -> Vec<Record> = |applied| vec![Record::Purged(applied)];
        for records in SUPERSEDED.into_iter().chain([purged]) {
            let dir = tempfile::tempdir().unwrap();
            let applied = member_with_log(dir.path(), records).await;
            let new = NewCluster { cluster_id: 1, name: "new".into(), peer_urls: vec![], revision: 0, puts: vec![] };
            StoppedMember::open(dir.path()).unwrap().bootstrap(new).unwrap();
            {
                let data_dir = DataDir::open_existing(dir.path()).unwrap().unwrap();
                let member = data_dir.identity.member_id;
                let log = Offline::read(&data_dir.log(), member).unwrap().log;
                assert_eq!(log.last(), Some(applied));
                assert_eq!(log.vote(), Some(Vote::new(TERM, member)));
            }
            assert_eq!(write(dir.path()).await, 3);
        }
    }

    #[tokio::test]
    async fn member_that_an_older_version_has_reset_after_an_election_starts() {
        let dir = tempfile::tempdir().unwrap();
        member_with_log(dir.path(), |applied| vec![Record::Purged(log_id(TERM, applied.index))]).await;
        assert_eq!(write(dir.path()).await, 3);
        assert_eq!(write(dir.path()).await, 4);
    }

    #[tokio::test]
    async fn member_whose_state_has_superseded_the_end_of_its_log_starts() {
        for records in SUPERSEDED {
            let dir = tempfile::tempdir().unwrap();
            member_with_log(dir.path(), records).await;
            assert_eq!(write(dir.path()).await, 3);
            assert_eq!(write(dir.path()).await, 4);
        }
    }
}
