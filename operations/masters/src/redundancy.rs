//! Decides whether the cluster can lose a master now, from one store member's probes, which also fetch every other member's
//! view. Only [`Redundancy::of`] does I/O.

#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use health::Problem;
use jiff::Timestamp;
use raft_store::limits::{MAX_LAG, MAX_ROUND_TRIP};
use raft_store::{MemberHealth, Repair, Store};
use serde::{Deserialize, Serialize};

/// The name of the health check that fails for a member that the other members cannot reach.
pub const PEER: &str = "peer";
/// The round-trip time at or above which a member counts as distant. At this latency, users notice that writes wait for the member.
const DISTANT: Duration = Duration::from_millis(50);
/// How long a finished repair of a store member is still reported, if the member's data from before the repair has already been deleted.
const REPAIR_SHOWN: Duration = Duration::from_secs(24 * 3600);

/// One member of the store.
struct Member {
    /// The member's display name: `master NAME` or `witness NAME`.
    who: String,
    votes: bool,
    is_witness: bool,
    health: MemberHealth,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Redundancy {
    pub voters: usize,
    /// The size of the largest group of healthy voters that have disk space and reach each other.
    pub healthy_voters: usize,
    /// The number of voters that would be healthy if their disks had space.
    pub full_voters: usize,
    /// The masters of which it is not known whom they reach, or `None` in the report of a master that does not check that.
    pub unknown_views: Option<Vec<String>>,
    /// The voters without which the others have no healthy majority, although the cluster has one. Each is `master NAME` or `witness NAME`.
    pub needed: Vec<String>,
    /// Whether the cluster has no leader. Healthy voters may still be unable to elect one, for example while one of them has a new address.
    pub lacks_leader: bool,
    /// The longest round-trip time from this member of the store to another member, in milliseconds.
    pub round_trip_ms: u64,
    /// The problems that affect the cluster's redundancy. Each comes with the subject that it concerns: `master NAME`, `witness NAME` or
    /// `masters`.
    pub problems: Vec<(String, Problem)>,
    /// Notes that need no action now: distant members, finished repairs, and disks that could not take a copy of the data.
    pub notes: Vec<String>,
}

impl Redundancy {
    pub fn of(store: &Store) -> Self {
        let (health, status) = (store.health(), store.status());
        let members = health.members.into_iter().map(|health| {
            let id = health.id;
            let named = status.members.iter().find(|member| member.id == id && !member.name.is_empty());
            let name = named.map_or_else(|| format!("{id:x}"), |member| member.name.clone());
            let is_witness = store.is_witness(id);
            let role = if is_witness { "witness" } else { "master" };
            Member { who: format!("{role} {name}"), votes: store.has_vote(id), is_witness, health }
        });
        Self {
            lacks_leader: status.leader.is_none(),
            ..Self::assess(&Vec::from_iter(members), health.election_timeout, Timestamp::now())
        }
    }

    fn assess(members: &[Member], election_timeout: Duration, now: Timestamp) -> Self {
        let mut all = Self::default();
        let (mut healthy, mut unknown_views) = (Vec::new(), Vec::new());
        for Member { who, votes, is_witness, health } in members {
            let problem = problem_of(health, election_timeout);
            all.voters += usize::from(*votes);
            if *votes && health.is_useful() && problem.is_none() {
                healthy.push(health);
                // The masters' probes say enough about a witness.
                unknown_views.extend((health.cannot_reach.is_none() && !is_witness).then(|| who.clone()));
            }
            all.problems.extend(cut_links(who, health, members));
            let round_trip = health.round_trip.unwrap_or_default();
            all.round_trip_ms = all.round_trip_ms.max(round_trip.as_millis() as u64);
            if round_trip >= DISTANT && problem.is_none() {
                all.notes.push(format!("{who} is distant: a round trip takes {} ms", round_trip.as_millis()));
            }
            if health.copy_shortage_bytes > 0 && problem.is_none() && members.len() > 1 {
                all.notes.push(format!(
                    "{who} could not catch up after a long outage: a copy of the datastore needs {} MiB more on its disk",
                    health.copy_shortage_bytes.div_ceil(1 << 20)
                ));
            }
            all.problems.extend(problem.map(|problem| (who.clone(), problem)));
            // The member itself is healthy again, so these cost no redundancy.
            let finished = health.diverged_data().filter(|_| !health.is_repairing());
            all.problems.extend(finished.map(|path| (who.clone(), diverged(path))));
            all.notes.extend(health.repairs.iter().filter_map(|repair| note_of(who, repair, now)));
        }
        all.healthy_voters = if all.voters > 2 { MemberHealth::largest_group(&healthy) } else { healthy.len() };
        all.full_voters = healthy.iter().filter(|member| member.is_disk_low).count();
        all.unknown_views = Some(unknown_views);
        let is_needed = |member: &&Member| MemberHealth::is_needed(&healthy, member.health.id, all.voters / 2 + 1);
        all.needed = members.iter().filter(is_needed).map(|member| member.who.clone()).collect();
        // A third member that has no vote yet is about to get one, or has a problem of its own.
        if all.voters == 2 && members.len() == 2 {
            let two = Problem::new(
                "redundancy",
                "the cluster has two voters, and stops when either fails",
                "add a master; or a witness, if it has none",
            );
            all.problems.push(("masters".to_owned(), two));
        }
        all
    }

    /// How many more members may fail before writes stop, or `None` if that depends on a view that is not known.
    pub fn failure_tolerance(&self) -> Option<usize> {
        let at_most = self.healthy_voters.saturating_sub(self.voters / 2 + 1);
        (at_most == 0 || self.unknown_views.as_ref().is_some_and(Vec::is_empty)).then_some(at_most)
    }

    pub fn summary(&self) -> String {
        let answer = match (self.voters, self.failure_tolerance()) {
            (1, _) => return "the only voting master must not fail".to_owned(),
            _ if self.healthy_voters <= self.voters / 2 && self.full_voters > 0 && !self.lacks_leader => {
                "there is a quorum, but too few voters have disk space".to_owned()
            }
            _ if self.healthy_voters <= self.voters / 2 => "there is no healthy majority".to_owned(),
            _ if self.lacks_leader => "there is no leader".to_owned(),
            (_, Some(0)) => "no master may fail now".to_owned(),
            (_, Some(1)) => "one master may fail".to_owned(),
            (_, Some(many)) => format!("{many} masters may fail"),
            (_, None) => {
                let who = self.unknown_views.iter().flatten().next().map_or("a master", String::as_str);
                format!("unknown, because {who} has not reported whom it reaches")
            }
        };
        format!("{answer} ({} of {} voters are healthy)", self.healthy_voters, self.voters)
    }
}

/// Returns a problem of each of the `members` that the member `who` cannot reach, although both respond.
fn cut_links(who: &str, caller: &MemberHealth, members: &[Member]) -> Vec<(String, Problem)> {
    let unreachable = caller.cannot_reach.as_ref().filter(|_| caller.responds);
    let problem = Problem::new(
        PEER,
        format!("the {who} cannot reach it"),
        "open the peer port between all members, and check the MTU of their links",
    );
    let cut = members.iter().filter(|called| unreachable.is_some_and(|ids| ids.contains(&called.health.id)));
    cut.map(|called| (called.who.clone(), problem.clone())).collect()
}

/// Returns the problem of a member whose data diverged from the cluster's. It is reported until an operator deletes the directory
/// `old_data`.
fn diverged(old_data: &Path) -> Problem {
    let path = old_data.display();
    Problem::new(
        "diverged",
        format!(
            "its data contradicted the cluster's and was replaced, so {path} may hold acknowledged writes that the cluster lacks"
        ),
        format!(
            "list and export them there with `xebec cluster diff {path}`, apply those that you need, and then delete that directory"
        ),
    )
}

/// Returns the problem of a member whose disk lacks `missing_bytes` for a snapshot from the leader.
pub(crate) fn lacks_space(missing_bytes: u64) -> Problem {
    Problem::new(
        "space",
        "it waits for disk space to take the leader's data",
        format!("free at least {} MiB more on the disk of its data directory", missing_bytes.div_ceil(1 << 20)),
    )
}

/// Returns the most serious problem that keeps this member from reliably contributing to a quorum, if there is one.
fn problem_of(member: &MemberHealth, election_timeout: Duration) -> Option<Problem> {
    let round_trip = member.round_trip.unwrap_or_default();
    let unfinished = member.repairs.iter().find(|repair| repair.finished_unix_seconds.is_none());
    Some(if member.is_incompatible {
        Problem::new(
            "protocol",
            "its responses do not parse, so it gets no data",
            "install a version on it that is at most one minor version from the other members'",
        )
    } else if member.responds && member.missing_bytes > 0 {
        lacks_space(member.missing_bytes)
    } else if let Some(repair) = unfinished {
        Problem::new(
            "repair",
            format!("it is replacing its data, because {}", repair.cause),
            "keep all members running until it has finished; without a healthy majority, see docs/disaster-recovery.md",
        )
    } else if !member.responds {
        Problem::new(
            PEER,
            "its member of the store cannot be reached",
            "start it, and open the peer port between all members",
        )
    } else if let Some(hung) = member.disk_hung {
        Problem::new(
            "disk-hung",
            format!("its disk has not finished a sync for {} s", hung.as_secs()),
            "check that disk and the kernel log, and stop no other master meanwhile",
        )
    } else if member.damaged {
        Problem::new(
            "damaged",
            "a part of its data is unreadable; it votes, but may serve nothing",
            "keep all members running, so that it can repair itself; without a healthy majority, see docs/disaster-recovery.md",
        )
    } else if member.hash_mismatch {
        Problem::new(
            "hash",
            "its data differs from another member's, and no majority shows which is right",
            "start all members; if it stays, run `xebec member remove` for the one that you distrust, and rejoin it. No new master gets data until then",
        )
    } else if member.lag >= MAX_LAG {
        Problem::new(
            "lag",
            format!("it is {} entries and {} s behind", member.lag_entries, member.lag.as_secs()),
            "wait; if it does not catch up, give it a faster disk or link. If all members are behind, check the MTU of the links between them",
        )
    } else if round_trip > MAX_ROUND_TRIP.min(election_timeout / 2).mul_f32(1.1) {
        // The tenth is for jitter.
        let fix = format!(
            "keep members within {} ms of each other, and remove --election-timeout if it is set",
            MAX_ROUND_TRIP.as_millis()
        );
        Problem::new("distance", format!("a round trip to it takes {} ms", round_trip.as_millis()), fix)
    } else {
        return None;
    })
}

fn note_of(who: &str, repair: &Repair, now: Timestamp) -> Option<String> {
    let finished = Timestamp::from_second(repair.finished_unix_seconds?.cast_signed()).ok()?;
    let note = format!("{who} repaired itself at {finished}, because {}", repair.cause.trim_end_matches('.'));
    match &repair.old_data {
        Some(_) if repair.diverged => None,
        Some(path) => Some(format!("{note}. Its old data is in {}, and can be deleted", path.display())),
        None => (now.duration_since(finished).unsigned_abs() < REPAIR_SHOWN).then_some(note),
    }
}
