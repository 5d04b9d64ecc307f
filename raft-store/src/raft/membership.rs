//! Decides when a membership change is allowed, by etcd's rules. It does no I/O: it takes the cluster's state and returns a change for
//! Raft.
//!
//! A member that is added as a voter starts as a learner, and the leader promotes it once it has caught up. So an added member that never
//! starts does not count towards the quorum.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/membership`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use openraft::ChangeMembers;
use serde::{Deserialize, Serialize};

use super::types::{MemberInfo, Membership};
use crate::planted::{Bug, planted};
use crate::{Error, Member, MemberHealth, limits};

/// A requested membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    Add {
        id: u64,
        peer_urls: Vec<String>,
        is_learner: bool,
    },
    /// Adds a witness, which is a member that votes but hands leadership over to other members.
    AddWitness {
        id: u64,
        peer_urls: Vec<String>,
    },
    Remove {
        id: u64,
    },
    Update {
        id: u64,
        peer_urls: Vec<String>,
    },
    Promote {
        id: u64,
    },
    /// The membership change with which a member that has started announces its name, its client URLs and any new peer URLs.
    Publish {
        id: u64,
        name: String,
        client_urls: Vec<String>,
        incarnation: u64,
        /// The member's new peer URLs, or `None` if they have not changed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        peer_urls: Option<Vec<String>>,
    },
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (action, id, urls) = match self {
            Self::Add { id, peer_urls, is_learner: true } => ("adding the learner", id, Some(peer_urls)),
            Self::Add { id, peer_urls, .. } => ("adding", id, Some(peer_urls)),
            Self::AddWitness { id, peer_urls } => ("adding the witness", id, Some(peer_urls)),
            Self::Remove { id } => ("removing", id, None),
            Self::Update { id, peer_urls } => ("registering", id, Some(peer_urls)),
            Self::Promote { id } => ("promoting", id, None),
            Self::Publish { id, name, peer_urls, .. } => (&*format!("registering {name:?} as"), id, peer_urls.as_ref()),
        };
        write!(f, "{action} {id:x}")?;
        urls.map_or(Ok(()), |urls| write!(f, " at {}", urls.join(",")))
    }
}

/// The leader's knowledge of the members' replication progress and activity, on which membership decisions depend.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub leader: u64,
    /// Index of the leader's last entry.
    pub last_index: u64,
    /// The index up to which each follower's log matches the leader's.
    pub matched: BTreeMap<u64, u64>,
    /// The followers that the leader has heard from recently.
    pub active: BTreeSet<u64>,
    /// The members, the leader included, that have just proved [useful](crate::MemberHealth::is_useful).
    pub useful: BTreeSet<u64>,
    /// The health of those members.
    pub health: Vec<MemberHealth>,
    /// The members that vote, but apply no entries.
    pub stalled: BTreeSet<u64>,
}

pub type Step = ChangeMembers<u64, MemberInfo>;

/// Returns the members as they are reported to clients, ordered by id.
pub fn list(membership: &Membership) -> Vec<Member> {
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let member = |(id, info): (&u64, &MemberInfo)| Member {
        id: *id,
        name: info.name.clone(),
        peer_urls: info.peer_urls.clone(),
        client_urls: info.client_urls.clone(),
        is_learner: !voters.contains(id) && !info.becomes_voter,
    };
    membership.nodes().map(member).collect()
}

pub fn is_witness(membership: &Membership, id: u64) -> bool {
    membership.get_node(&id).is_some_and(|info| info.is_witness)
}

fn unstarted(peer_urls: &[String], becomes_voter: bool) -> MemberInfo {
    MemberInfo { peer_urls: peer_urls.to_vec(), becomes_voter, ..Default::default() }
}

impl Change {
    /// Returns the step that Raft must take for this change, or `None` if it is already in effect. Fails if the change is not allowed.
    pub fn plan(&self, membership: &Membership, facts: &Facts) -> Result<Option<Step>, Error> {
        let view = View { membership, facts };
        match self {
            Change::Add { id, peer_urls, is_learner } => view.add(*id, unstarted(peer_urls, !is_learner)),
            Change::AddWitness { id, peer_urls } => {
                view.add(*id, MemberInfo { is_witness: true, ..unstarted(peer_urls, true) })
            }
            Change::Remove { id } => view.remove(*id).map(Some),
            Change::Update { id, peer_urls } => view.update(*id, peer_urls),
            Change::Promote { id } => view.promote(*id).map(Some),
            Change::Publish { id, name, client_urls, incarnation, peer_urls } => {
                view.publish(*id, name, client_urls, *incarnation, peer_urls.as_ref())
            }
        }
    }

    /// Returns whether this membership change is already reflected in `members`, and the leader would therefore reject a repetition. That
    /// applies only to removing a member that is gone and to promoting a member that is not a learner. All other changes are idempotent.
    pub fn is_refused_as_made(&self, members: &[Member]) -> bool {
        let find = |id: &u64| members.iter().find(|member| member.id == *id);
        match self {
            Change::Remove { id } => find(id).is_none(),
            Change::Promote { id } => find(id).is_some_and(|member| !member.is_learner),
            Change::Add { .. } | Change::AddWitness { .. } | Change::Update { .. } | Change::Publish { .. } => false,
        }
    }
}

/// Validates that a member's URLs have the form that etcd accepts, and returns them sorted.
pub fn check_urls(urls: &[String]) -> Result<Vec<String>, Error> {
    let valid = |url: &String| {
        let Some((scheme, rest)) = url.split_once("://") else {
            return false;
        };
        let is_local = matches!(scheme, "unix" | "unixs");
        let port = rest.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
        (is_local || matches!(scheme, "http" | "https"))
            && !rest.contains('/')
            && rest.trim() == rest
            && (is_local || matches!(port, Some(Ok(_))))
    };
    if urls.is_empty() || !urls.iter().all(valid) {
        return Err(Error::InvalidMemberUrls);
    }
    let mut urls = urls.to_vec();
    urls.sort();
    Ok(urls)
}

/// Returns the learner that the leader should promote next: one that was added in order to become a voter, and that has caught up.
pub fn next_promotion(membership: &Membership, facts: &Facts) -> Option<u64> {
    let waits = |(id, info): &(&u64, &MemberInfo)| {
        info.becomes_voter
            && info.is_started()
            && membership.non_write_voter_ids().any(|learner| learner == **id)
            && facts.lag(**id) <= limits::PROMOTION_LAG_ENTRIES
    };
    membership.nodes().find(waits).map(|(id, _)| *id)
}

impl Facts {
    /// Returns the number of log entries that the follower `id` has not received yet.
    fn lag(&self, id: u64) -> u64 {
        match self.matched.get(&id) {
            Some(matched) => self.last_index.saturating_sub(*matched),
            None => u64::MAX,
        }
    }
}

struct View<'a> {
    membership: &'a Membership,
    facts: &'a Facts,
}

impl View<'_> {
    fn info(&self, id: u64) -> Result<&MemberInfo, Error> {
        self.membership.get_node(&id).ok_or(Error::MemberNotFound)
    }

    fn is_voter(&self, id: u64) -> bool {
        self.membership.voter_ids().any(|voter| voter == id)
    }

    /// Returns the voters, and the learners that will be promoted to voters.
    fn voting(&self) -> impl Iterator<Item = (u64, &MemberInfo)> {
        let voting = |(id, info): &(&u64, &MemberInfo)| self.is_voter(**id) || info.becomes_voter;
        self.membership.nodes().filter(voting).map(|(id, info)| (*id, info))
    }

    fn check_urls_unused(&self, id: u64, urls: &[String]) -> Result<(), Error> {
        let others = self.membership.nodes().filter(|(other, _)| **other != id);
        let taken = others.flat_map(|(_, info)| &info.peer_urls).any(|url| urls.contains(url));
        if taken {
            return Err(Error::PeerUrlExists);
        }
        Ok(())
    }

    fn add(&self, id: u64, new: MemberInfo) -> Result<Option<Step>, Error> {
        match self.membership.get_node(&id) {
            // Asked for twice, since the first response was lost.
            Some(info) if info.peer_urls == new.peer_urls => return Ok(None),
            Some(_) => return Err(Error::MemberExists),
            None => {}
        }
        self.check_urls_unused(id, &new.peer_urls)?;
        // With only one, every majority has a member that can serve.
        if new.is_witness && self.voting().any(|(_, info)| info.is_witness) {
            return Err(Error::MemberExists);
        }
        if !new.becomes_voter {
            let learners = self.membership.nodes().count() - self.voting().count();
            if learners >= limits::MAX_LEARNERS {
                return Err(Error::TooManyLearners);
            }
        } else {
            let started = self.voting().filter(|(_, info)| info.is_started()).count();
            let members = self.voting().count() + 1;
            // One member alone may always get a second one.
            if (started, members) != (1, 2) && started < members / 2 + 1 {
                return Err(Error::NotEnoughStarted);
            }
        }
        Ok(Some(ChangeMembers::AddNodes(BTreeMap::from([(id, new)]))))
    }

    fn remove(&self, id: u64) -> Result<Step, Error> {
        self.info(id)?;
        if !self.is_voter(id) {
            return Ok(ChangeMembers::RemoveNodes(BTreeSet::from([id])));
        }
        let left = || self.voting().filter(|(other, _)| *other != id);
        let started = left().filter(|(_, info)| info.is_started()).count();
        let can_lead = left().any(|(id, info)| self.is_voter(id) && !info.is_witness);
        if started < left().count() / 2 + 1 || !can_lead {
            return Err(Error::NotEnoughStarted);
        }
        let facts = self.facts;
        let voters = Vec::from_iter(self.membership.voter_ids().filter(|other| *other != id));
        let is_majority = |such: &dyn Fn(u64) -> bool| 2 * voters.iter().filter(|id| such(**id)).count() > voters.len();
        let has_log = |id| facts.lag(id) == 0 || planted(Bug::CountLaggingVoters);
        // The change takes effect once it is in the log, and cannot be undone. A damaged voter helps to commit it.
        let commits = is_majority(&|id| id == facts.leader || (facts.active.contains(&id) && has_log(id)));
        let is_needed = facts.useful.contains(&id) && !is_majority(&|id| facts.useful.contains(&id));
        let health = Vec::from_iter(facts.health.iter().filter(|member| self.is_voter(member.id)));
        let is_needed = is_needed || (voters.len() > 1 && MemberHealth::is_needed(&health, id, voters.len() / 2 + 1));
        if !commits || (is_needed && !planted(Bug::CountLaggingVoters)) {
            return Err(Error::Unhealthy);
        }
        Ok(ChangeMembers::RemoveVoters(BTreeSet::from([id])))
    }

    fn update(&self, id: u64, peer_urls: &[String]) -> Result<Option<Step>, Error> {
        let info = self.info(id)?;
        self.check_urls_unused(id, peer_urls)?;
        let new = MemberInfo { peer_urls: peer_urls.to_vec(), ..info.clone() };
        Ok(set(id, info, new))
    }

    fn promote(&self, id: u64) -> Result<Step, Error> {
        let info = self.info(id)?;
        if self.is_voter(id) || info.becomes_voter {
            return Err(Error::MemberNotLearner);
        }
        // As etcd: nine tenths of the leader's log.
        let matched = self.facts.matched.get(&id).copied().unwrap_or(0);
        if !info.is_started() || matched * 10 < self.facts.last_index * 9 {
            return Err(Error::LearnerNotReady);
        }
        let started = self.voting().filter(|(_, info)| info.is_started()).count() + 1;
        if started < self.voting().count().div_ceil(2) + 1 {
            return Err(Error::NotEnoughStarted);
        }
        Ok(ChangeMembers::AddVoterIds(BTreeSet::from([id])))
    }

    fn publish(
        &self,
        id: u64,
        name: &str,
        client_urls: &[String],
        incarnation: u64,
        peer_urls: Option<&Vec<String>>,
    ) -> Result<Option<Step>, Error> {
        let info = self.info(id)?;
        let peer_urls = peer_urls.unwrap_or(&info.peer_urls);
        self.check_urls_unused(id, peer_urls)?;
        let new = MemberInfo {
            name: name.to_owned(),
            peer_urls: peer_urls.clone(),
            client_urls: client_urls.to_vec(),
            incarnation: if info.incarnation == 0 { incarnation } else { info.incarnation },
            ..info.clone()
        };
        Ok(set(id, info, new))
    }
}

fn set(id: u64, old: &MemberInfo, new: MemberInfo) -> Option<Step> {
    (*old != new).then(|| ChangeMembers::SetNodes(BTreeMap::from([(id, new)])))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a test membership with the voters `1..=voters`, followed by `learners` learners. All of them have started.
    fn membership(voters: u64, learners: u64) -> Membership {
        let info = |id: u64| MemberInfo {
            name: format!("m{id}"),
            peer_urls: vec![format!("http://10.0.0.{id}:2380")],
            ..Default::default()
        };
        let nodes: BTreeMap<u64, MemberInfo> = (1..=voters + learners).map(|id| (id, info(id))).collect();
        Membership::new(vec![(1..=voters).collect()], nodes).unwrap()
    }

    fn facts(active: &[u64], matched: u64) -> Facts {
        Facts {
            leader: 1,
            last_index: 1000,
            matched: active.iter().map(|id| (*id, matched)).collect(),
            active: active.iter().copied().collect(),
            useful: active.iter().copied().chain([1]).collect(),
            ..Facts::default()
        }
    }

    fn check(change: Change, membership: &Membership, facts: &Facts, expect: &str) {
        let found = match change.plan(membership, facts) {
            Ok(Some(step)) => step.to_string(),
            Ok(None) => "nothing to do".to_owned(),
            Err(error) => error.to_string(),
        };
        assert!(found.contains(expect), "{change:?}: {found}, expected {expect}");
    }

    fn add(port: u16, is_learner: bool) -> Change {
        Change::Add { id: 9, peer_urls: vec![format!("http://10.0.0.3:{port}")], is_learner }
    }

    #[test]
    fn membership_changes_are_rejected_as_etcd_rejects_them() {
        let three = membership(3, 0);
        let all = facts(&[2, 3], 1000);
        check(add(1, false), &three, &all, "AddNodes");
        check(add(2380, false), &three, &all, "Peer URLs already exists");
        check(add(1, true), &membership(3, 1), &all, "too many learner");
        check(Change::Remove { id: 7 }, &three, &all, "member not found");
        check(Change::Remove { id: 2 }, &three, &all, "RemoveVoters");
        check(Change::Remove { id: 2 }, &three, &facts(&[2], 1000), "unhealthy cluster");
        check(Change::Remove { id: 3 }, &three, &facts(&[2], 1000), "RemoveVoters");
        check(Change::Remove { id: 1 }, &membership(1, 0), &facts(&[], 0), "not enough started");
        check(Change::Remove { id: 4 }, &membership(3, 1), &all, "RemoveNodes");
    }

    /// self-repair.md: "is rejected … if it removes a healthy voter and leaves no healthy majority".
    #[test]
    fn removal_must_leave_a_majority_that_commits_and_takes_no_needed_useful_voter() {
        let three = membership(3, 0);
        let remove = |id| Change::Remove { id };
        let mut behind = facts(&[2, 3], 1000);
        behind.matched.insert(3, 999);
        behind.useful.remove(&3);
        check(remove(1), &three, &behind, "unhealthy cluster");
        check(remove(2), &three, &behind, "unhealthy cluster");
        check(remove(3), &three, &behind, "RemoveVoters");
        let mut damaged = facts(&[2, 3], 1000);
        damaged.useful.remove(&3);
        check(remove(2), &three, &damaged, "unhealthy cluster");
        check(remove(3), &three, &damaged, "RemoveVoters");
        damaged.useful.remove(&2);
        check(remove(3), &three, &damaged, "RemoveVoters");
        damaged.active.remove(&2);
        check(remove(3), &three, &damaged, "unhealthy cluster");
    }

    /// self-repair.md: "leaves no healthy majority with disk space whose members reach each other".
    #[test]
    fn removal_must_leave_a_majority_that_has_disk_space_and_reaches_each_other() {
        let full: fn(&mut MemberHealth) = |member| member.is_disk_low = true;
        let cut: fn(&mut MemberHealth) = |member| member.cannot_reach = Some([2].into());
        for (voters, fault, allowed) in
            [(3, full, &[3][..]), (3, cut, &[2, 3]), (2, full, &[1, 2]), (4, full, &[1, 2, 3, 4])]
        {
            let mut facts = facts(&Vec::from_iter(2..=voters), 1000);
            facts.health = (1..=voters).map(|id| MemberHealth { id, ..MemberHealth::default() }).collect();
            fault(facts.health.last_mut().unwrap());
            let is_allowed = |id: &u64| Change::Remove { id: *id }.plan(&membership(voters, 0), &facts).is_ok();
            assert_eq!(Vec::from_iter((1..=voters).filter(is_allowed)), allowed, "of {voters}");
        }
    }

    #[test]
    fn learners_are_promoted_once_they_have_caught_up() {
        let with_learner = membership(3, 1);
        let promote = |id| Change::Promote { id };
        let behind = facts(&[2, 3, 4], 899);
        check(promote(4), &with_learner, &behind, "in sync with leader");
        check(promote(4), &with_learner, &facts(&[2, 3, 4], 901), "AddVoterIds");
        check(promote(2), &with_learner, &behind, "can only promote a learner member");
        check(promote(8), &with_learner, &behind, "member not found");
    }

    #[test]
    fn member_can_register_a_new_peer_url_unless_another_member_has_it() {
        let publish = |port: u16| Change::Publish {
            id: 2,
            name: "m2".to_owned(),
            client_urls: Vec::new(),
            incarnation: 0,
            peer_urls: Some(vec![format!("http://10.0.0.2:{port}")]),
        };
        let (three, all) = (membership(3, 0), facts(&[2, 3], 1000));
        check(publish(2380), &three, &all, "nothing to do");
        check(publish(2381), &three, &all, "10.0.0.2:2381");
        let taken = Change::Publish {
            id: 2,
            name: "m2".to_owned(),
            client_urls: Vec::new(),
            incarnation: 0,
            peer_urls: Some(vec!["http://10.0.0.3:2380".to_owned()]),
        };
        check(taken, &three, &all, "Peer URLs already exists");
    }

    #[test]
    fn cluster_has_at_most_one_witness_which_cannot_be_its_only_member() {
        let two = membership(2, 0);
        let nodes = two.nodes().map(|(id, info)| (*id, MemberInfo { is_witness: *id == 2, ..info.clone() }));
        let with_witness = Membership::new(vec![[1, 2].into()], BTreeMap::from_iter(nodes)).unwrap();
        let add = || Change::AddWitness { id: 9, peer_urls: vec!["http://10.0.0.9:2380".to_owned()] };
        let all = facts(&[2], 1000);
        check(add(), &two, &all, "AddNodes");
        check(add(), &with_witness, &all, "already exist");
        check(Change::Remove { id: 1 }, &with_witness, &all, "not enough started");
        check(Change::Remove { id: 2 }, &with_witness, &all, "RemoveVoters");
    }

    #[test]
    fn member_urls_are_validated() {
        let check = |url: &str, expect: bool| {
            let found = check_urls(&[url.to_owned()]);
            assert_eq!(found.is_ok(), expect, "{url}");
        };
        check("http://10.0.0.1:2380", true);
        check("https://[::1]:2380", true);
        check("http://10.0.0.1", false);
        check("ftp://10.0.0.1:2380", false);
        check("10.0.0.1:2380", false);
        check("http://10.0.0.1:2380/path", false);
    }

    #[test]
    fn addition_or_removal_must_leave_a_majority_of_started_members() {
        let mut nodes = BTreeMap::from_iter(membership(2, 0).nodes().map(|(id, info)| (*id, info.clone())));
        nodes.insert(3, MemberInfo { becomes_voter: true, ..MemberInfo::default() });
        let one_unstarted = Membership::new(vec![[1, 2].into()], nodes).unwrap();
        let all = facts(&[2], 1000);
        check(add(1, false), &one_unstarted, &all, "not enough started");
        check(Change::Remove { id: 2 }, &one_unstarted, &all, "not enough started");
        check(Change::Remove { id: 3 }, &one_unstarted, &all, "RemoveNodes");
    }
}
