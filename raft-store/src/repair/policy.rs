//! The decisions of self-repair (ADR 0095): what a member does about its own data, and what a leader does about a member's data. This
//! module does no I/O.
//!
//! The decisions follow two rules. First, an acknowledged write that is still on some disk is never dropped without raising a persistent
//! alarm. Second, no safeguard stops a cluster that plain Raft would keep running, unless continuing would break the first rule.

use crate::damage::Damage;
use crate::planted::{Bug, planted};
use crate::raft::Finding;

/// A member's verdict on the integrity of its own data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Whole,
    /// A block of the member's state could not be read, but its log is intact. The member may still vote, and checksums prevent the damaged
    /// block from being served.
    BadBlock(String),
    /// The member's data is so damaged that it may have lost log entries that it acknowledged, or cannot apply its log.
    Unusable(Damage),
    /// The member's data is readable but wrong: it differs from the cluster's, or an interrupted repair has replaced only a part of it.
    Wrong(String),
}

impl Verdict {
    pub fn cause(&self) -> Option<String> {
        match self {
            Self::Whole => None,
            Self::BadBlock(cause) | Self::Wrong(cause) => Some(cause.clone()),
            Self::Unusable(damage) => Some(damage.to_string()),
        }
    }
}

/// Whether a member can be repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prospect {
    /// A repair is impossible: the cluster has no other members, or none can reach this member.
    Never,
    /// A repair is not possible yet: the other members have no healthy majority, or this member's disk has no space for their state.
    Later,
    Now,
}

impl Prospect {
    /// Returns whether a repair of this member is possible now or only later. It is possible now if the other healthy voters are a
    /// majority. `healthy_others` counts the healthy voters except this member, and `voters` counts all voters.
    pub fn among(healthy_others: usize, voters: usize) -> Self {
        if 2 * healthy_others > voters || planted(Bug::CountAbsentVoters) { Self::Now } else { Self::Later }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The member takes part in Raft with its data as it is.
    Run,
    /// The member stops voting, and waits for the leader to order a repair.
    AwaitRepair,
    /// The member stops with an error instead of repairing its data, which it leaves unchanged.
    Refuse,
}

/// Decides whether a member runs, waits for a repair or stops with an error. `verdict` says whether its data is intact, and `prospect`
/// whether it can be repaired. The decision is made at startup, while the member runs, and while it waits for a repair.
pub fn decide(verdict: &Verdict, prospect: Prospect) -> Action {
    match (verdict, prospect) {
        (Verdict::Whole, _) => Action::Run,
        (Verdict::BadBlock(_), Prospect::Now) if !planted(Bug::NoDefences) => Action::AwaitRepair,
        (Verdict::BadBlock(_), _) => Action::Run,
        (Verdict::Unusable(_) | Verdict::Wrong(_), Prospect::Never) => Action::Refuse,
        (Verdict::Unusable(_) | Verdict::Wrong(_), _) => Action::AwaitRepair,
    }
}

/// What a leader knows about a member to which it has not replicated anything yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Follower {
    pub finding: Option<Finding>,
    pub awaits_repair: bool,
    /// Whether the member needs a full copy of the state, because it has no data or lacks entries that the leader has purged.
    pub needs_copy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Replicate,
    /// The member's log has lost entries that the member had acknowledged. The leader tells the member which entries those are, and then
    /// replicates to it as usual.
    CatchUp(Finding),
    /// The leader tells the member to stop so that its data can be repaired, but only after a majority has confirmed that it is still the
    /// leader.
    Stop(Finding),
    /// The leader lets the member's repair begin, once a majority has confirmed that it is still the leader.
    Repair {
        diverged: bool,
    },
    /// The leader sends the member nothing. The member needs a full copy of the data, but the other members' data differs and it is not
    /// known whose is right. A copy of the leader's data would wrongly count as an independent confirmation of that data.
    Withhold,
}

/// Decides how a leader treats a follower: whether it replicates to it, lets it catch up, has it repaired, stops it, or withholds data from
/// it. `is_disputed` means that the members' data hashes differ, and no majority shows which hash is right.
pub fn admit(follower: Follower, is_disputed: bool) -> Admission {
    let diverged = matches!(follower.finding, Some(Finding::Diverged { .. }));
    match follower.finding {
        _ if is_disputed && (follower.needs_copy || follower.awaits_repair) => Admission::Withhold,
        _ if follower.awaits_repair => Admission::Repair { diverged },
        Some(finding) if diverged || planted(Bug::StopReverted) => Admission::Stop(finding),
        Some(finding) => Admission::CatchUp(finding),
        None => Admission::Replicate,
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{AwaitRepair, Refuse, Run};
    use super::*;

    #[test]
    fn damaged_member_stops_voting_only_if_its_data_is_unusable_or_it_can_be_repaired_now() {
        let unusable = Verdict::Unusable(Damage::State(String::new()));
        for (verdict, never_later_now) in [
            (Verdict::Whole, [Run, Run, Run]),
            (Verdict::BadBlock(String::new()), [Run, Run, AwaitRepair]),
            (unusable, [Refuse, AwaitRepair, AwaitRepair]),
            (Verdict::Wrong(String::new()), [Refuse, AwaitRepair, AwaitRepair]),
        ] {
            let prospects = [Prospect::Never, Prospect::Later, Prospect::Now];
            let actions = prospects.map(|prospect| decide(&verdict, prospect));
            assert_eq!(actions, never_later_now, "{verdict:?}");
        }
    }

    #[test]
    fn repair_needs_a_healthy_majority_among_the_other_voters() {
        for (voters, needed) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            assert_eq!(Prospect::among(needed, voters), Prospect::Now);
            assert_eq!(Prospect::among(needed - 1, voters), Prospect::Later);
        }
    }

    #[test]
    fn leader_replaces_the_data_of_a_follower_only_if_replication_cannot_bring_it_up_to_date() {
        use Admission::{CatchUp, Repair, Replicate, Stop, Withhold};
        let diverged = Finding::Diverged { index: 5 };
        let reverted = Finding::Reverted { last: 5, acknowledged: 9 };
        let repair = |diverged| Repair { diverged };
        for (finding, awaits_repair, needs_copy, undisputed_and_disputed) in [
            (None, false, false, [Replicate, Replicate]),
            (None, false, true, [Replicate, Withhold]),
            (None, true, false, [repair(false), Withhold]),
            (Some(reverted), false, false, [CatchUp(reverted); 2]),
            (Some(reverted), false, true, [CatchUp(reverted), Withhold]),
            (Some(diverged), false, false, [Stop(diverged); 2]),
            (Some(diverged), true, false, [repair(true), Withhold]),
        ] {
            let follower = Follower { finding, awaits_repair, needs_copy };
            let admissions = [false, true].map(|is_disputed| admit(follower, is_disputed));
            assert_eq!(admissions, undisputed_and_disputed, "{follower:?}");
        }
    }
}
