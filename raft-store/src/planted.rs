//! Bugs that are planted on purpose, to show that the checkers of `chaos` and the simulation find them. Without the feature `planted-bugs`
//! there are none, and checking for them costs nothing.

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A planted bug: a put is acknowledged when it is proposed, before it is committed.
    AcknowledgeBeforeCommit,
    /// A planted bug: a linearizable read is answered from this member's local state, however stale.
    StaleRead,
    /// A planted bug: some events reach no watcher.
    DropWatchEvent,
    /// A bug that tests turn on deliberately: a write is applied although its fence, the condition that rejects the writes of a former
    /// leader, no longer holds.
    SkipFence,
    /// A planted bug: a member keeps applied entries that the leader does not have.
    KeepDiverged,
    /// A bug that is injected for testing: a process that runs on a copy of a member's data is accepted as that member, although the
    /// original still responds.
    AdmitClone,
    /// A planted bug: a missing log is treated as an empty log.
    TrustMissingLog,
    /// A planted bug: the leader does not notice that a follower has lost entries.
    IgnoreReversion,
    /// A bug injected for testing: the leader ignores a response to a heartbeat if it arrives later than one heartbeat interval.
    DropLateHeartbeat,
    /// A planted bug: a member votes in the middle of its repair.
    VoteDuringRepair,
    /// A bug that is injected for testing: an existing member that has lost its log and its state is treated as a new member.
    TrustEmptiedMember,
    /// A bug that tests can inject: a member raises no alarm when the data that it had before a repair contradicts the cluster's data.
    ForgetLostWrites,
    /// A bug injected for testing: the member's state database is opened for writing even though reading it has failed.
    WriteUnverified,
    /// A planted bug: a member whose data was rolled back is stopped for a repair, whether or not any member can repair it.
    StopReverted,
    /// A bug that tests can enable on purpose: a member that has an unreadable disk block stops for a repair, although the other healthy
    /// voters are not a majority without it.
    CountAbsentVoters,
    /// A planted bug: a member ends when the cleanup after a compaction meets a bad block.
    EndAtCleanup,
    /// A planted bug: a member stops Raft when a bad block keeps it from applying an entry.
    EndAtApply,
    /// A planted bug: the removal of a member counts on every voter that answers heartbeats.
    CountLaggingVoters,
    /// A planted bug: lag is measured against the commit index, which stands still when nothing commits.
    MeasureLagByCommit,
    /// Turns off the verification and repair of members, so that the simulation runs plain Raft as a baseline. As in etcd, a member that
    /// has lost its log does not run.
    NoDefences,
}

/// Returns whether the variable `XEBEC_PLANTED_BUG` names `bug`.
#[cfg(feature = "planted-bugs")]
pub fn planted(bug: Bug) -> bool {
    use std::sync::OnceLock;
    static CHOSEN: OnceLock<Option<Bug>> = OnceLock::new();
    let chosen = CHOSEN.get_or_init(|| match std::env::var("XEBEC_PLANTED_BUG").ok()?.as_str() {
        "acknowledge-before-commit" => Some(Bug::AcknowledgeBeforeCommit),
        "stale-read" => Some(Bug::StaleRead),
        "drop-watch-event" => Some(Bug::DropWatchEvent),
        "skip-fence" => Some(Bug::SkipFence),
        "keep-diverged" => Some(Bug::KeepDiverged),
        "admit-clone" => Some(Bug::AdmitClone),
        "trust-missing-log" => Some(Bug::TrustMissingLog),
        "ignore-reversion" => Some(Bug::IgnoreReversion),
        "drop-late-heartbeat" => Some(Bug::DropLateHeartbeat),
        "vote-during-repair" => Some(Bug::VoteDuringRepair),
        "trust-emptied-member" => Some(Bug::TrustEmptiedMember),
        "forget-lost-writes" => Some(Bug::ForgetLostWrites),
        "write-unverified" => Some(Bug::WriteUnverified),
        "stop-reverted" => Some(Bug::StopReverted),
        "count-absent-voters" => Some(Bug::CountAbsentVoters),
        "end-at-cleanup" => Some(Bug::EndAtCleanup),
        "end-at-apply" => Some(Bug::EndAtApply),
        "count-lagging-voters" => Some(Bug::CountLaggingVoters),
        "measure-lag-by-commit" => Some(Bug::MeasureLagByCommit),
        "no-defences" => Some(Bug::NoDefences),
        other => panic!("no such bug: {other}"),
    });
    *chosen == Some(bug)
}

#[cfg(not(feature = "planted-bugs"))]
pub const fn planted(_: Bug) -> bool {
    false
}
