//! Inspects a data directory for damage, without writing anything. A member's start, a reset and a restore all use this check.

use super::policy::Verdict;
use super::{Defect, read_marker};
use crate::OpenError;
use crate::damage::DataError;
use crate::data_dir::DataDir;
use crate::engine::Engine;
use crate::log::Offline;
use crate::mvcc::apply::Mvcc;
use crate::mvcc::engine::EngineError;
use crate::planted::{Bug, planted};
use crate::raft::query::{Condition, LogSummary};
use crate::raft::{LogId, Membership, load_applied};

/// The result of inspecting a data directory.
pub struct Inspection {
    pub verdict: Verdict,
    /// The membership in the flushed state, or `None` if the state cannot be read or has applied nothing.
    pub members: Option<Membership>,
    /// A summary of the member's Raft history that is still readable, for the leader to compare with its own.
    pub summary: LogSummary,
}

/// Checks a member's data by reading its whole log and the metadata records of its state. Damaged data is reported in the result, and only
/// other problems are returned as errors. This call blocks.
pub fn inspect(data_dir: &DataDir) -> Result<(Inspection, Offline), OpenError> {
    let (flushed, state_damage) = match read_state(data_dir) {
        Ok(flushed) => (flushed, None),
        Err(_) if planted(Bug::WriteUnverified) => (None, None),
        Err(error) => (None, Some(DataError::from(error).into_damage()?)),
    };
    let log = Offline::read(&data_dir.log(), data_dir.identity.member_id)?;
    let applied = flushed.as_ref().and_then(|(applied, _)| *applied);
    // Version 0.4 and older left this when a founder's first start failed.
    let never_ran = flushed.is_some() && applied.is_none() && log.is_unused() && !data_dir.identity.joined;
    let damage = state_damage.or_else(|| log.damage(applied).filter(|_| !never_ran));
    let marker =
        read_marker(data_dir).map_err(|source| OpenError::DataDir { path: data_dir.path().to_owned(), source })?;
    let marker = marker.filter(|marker| marker.member == data_dir.identity.member_id);
    let verdict = match (marker, damage) {
        (Some(marker), _) if marker.defect == Defect::Wrong => Verdict::Wrong(marker.repair.cause),
        (_, Some(damage)) => Verdict::Unusable(damage),
        (Some(marker), None) => Verdict::BadBlock(marker.repair.cause),
        (None, None) => Verdict::Whole,
    };
    let committed = log.committed().max(applied);
    let summary = LogSummary {
        condition: Condition::AwaitsRepair,
        vote: log.log.vote(),
        committed: committed.map(|id| log.log.mark_of(id)),
        last: log.log.last().max(committed).map(|id| log.log.mark_of(id)),
        ..LogSummary::default()
    };
    let inspection = Inspection { verdict, members: applied.and(flushed).map(|(_, members)| members), summary };
    Ok((inspection, log))
}

/// Reads the id of the last applied entry and the membership from the flushed state. Returns `None` if there is no database.
fn read_state(data_dir: &DataDir) -> Result<Option<(Option<LogId>, Membership)>, EngineError> {
    let Some(engine) = Engine::open_read_only(&data_dir.state())? else {
        return Ok(None);
    };
    Mvcc::load(&engine)?;
    let (applied, stored) = load_applied(&engine)?;
    Ok(Some((applied, stored.membership().clone())))
}
