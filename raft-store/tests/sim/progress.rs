//! Liveness checks of the simulation: whenever a majority of healthy members can communicate, the cluster must accept writes. A failed
//! check panics, which fails the simulation run of that seed.

use std::collections::BTreeSet;

use raft_store::{Error, MemberHealth, PutRequest};
use rand::Rng;
use rand::seq::SliceRandom;

use super::network::{MILLI, Quality};
use super::world::{World, name};

/// The timeout for anything that must eventually happen, in milliseconds.
const LIMIT: u64 = 45_000;

impl World {
    pub fn pass(&mut self, millis: u64) {
        (0..millis).for_each(|_| self.step());
    }

    pub fn require(&mut self, what: &str, mut holds: impl FnMut(&mut World) -> bool) {
        let begun = self.net.now();
        while !holds(self) {
            let violations = self.history.lock().violations.clone();
            assert!(violations.is_empty(), "{violations:?}");
            assert!(self.net.now() < begun + LIMIT * MILLI, "it does not come about that {what}");
            self.pass(50);
        }
        self.trace(&format!("{what}, after {} ms", (self.net.now() - begun) / MILLI));
    }

    /// Does a linearizable read and then a write of about `bytes` bytes at host `at`.
    pub fn put(&mut self, at: usize, key: &str, bytes: usize) -> Result<(), Error> {
        self.hosts[at].store().ok_or(Error::Stopped)?;
        let value = format!("{}{}", self.net.now(), "x".repeat(bytes));
        let put = PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
        let pending = self.call(at, |store| async move {
            store.read_index().await?;
            store.put(put).await.map(drop)
        });
        self.await_response(&pending, 15_000).unwrap_or(Err(Error::Timeout))
    }

    /// Writes more data than the Raft log retains. The members that are powered off then cannot catch up from the log, and need a snapshot.
    pub fn purge_log(&mut self) {
        for _ in 0..24 {
            self.require("a large write is acknowledged", |world| {
                let leader = world.leader();
                leader.is_some_and(|at| world.put(at, "filler", 40_000).is_ok())
            });
        }
        self.pass(1_000);
    }

    pub fn require_progress(&mut self, at: usize) {
        self.require(&format!("{} accepts a write", name(at)), |world| world.put(at, "probe", 0).is_ok());
    }

    /// Runs the simulation until three writes in a row succeed at host `at` without an election between them. Panics if that does not
    /// happen in time.
    pub fn require_steady_progress(&mut self, at: usize) {
        self.require(&format!("{} accepts writes steadily", name(at)), |world| {
            let term = world.term();
            let mut put =
                || world.put(at, "probe", 0).inspect_err(|error| world.trace(&format!("a write fails: {error}")));
            (0..3).all(|_| put().is_ok()) && world.term() == term
        });
    }

    /// Maps each voter that is known to the member on host `at` to the index of the simulated host that runs it, or to `None` if it is not
    /// serving anywhere. Returns `None` if host `at` has no running store.
    fn voters(&self, at: usize) -> Option<Vec<Option<usize>>> {
        let store = self.hosts[at].store()?;
        let members = store.status().members;
        let voters = members.iter().filter(|member| store.has_vote(member.id));
        Some(voters.map(|member| self.host_of(member)).collect())
    }

    /// Ends all simulated faults, and waits until every member serves requests again. Returns the host indexes of the voters in random
    /// order.
    pub fn calm(&mut self) -> Vec<usize> {
        self.net.heal(false);
        {
            let mut net = self.net.lock();
            (net.quality, net.throttled) = (Quality::GOOD, None);
            net.distant.clear();
        }
        for host in &mut self.hosts {
            (host.stands_until, host.starts_at, host.slowness) = (0, 0, 1);
        }
        for removal in std::mem::take(&mut self.removals) {
            self.await_response(&removal, 15_000);
        }
        let mut voters = Vec::new();
        self.require("everything works again", |world| world.healthy_voters().map(|found| voters = found).is_some());
        voters.shuffle(&mut self.random);
        voters
    }

    fn healthy_voters(&mut self) -> Option<Vec<usize>> {
        let leader = self.leader()?;
        let (members, voters) = (self.hosts[leader].store()?.status().members, self.voters(leader)?);
        for member in &members {
            let has_host = self.hosts.iter().any(|host| !host.retired && host.config.peer_urls == member.peer_urls);
            if has_host || !member.name.is_empty() {
                let at = self.host_of(member).filter(|at| member.is_learner || voters.contains(&Some(*at)))?;
                self.put(at, "probe", 0).ok()?;
            }
        }
        self.voters(leader).filter(|now| *now == voters)?.into_iter().collect()
    }

    /// Checks that a healthy majority of members that can communicate, if there is one, accepts a write. The current partitions and outages
    /// are kept in place during the check.
    pub fn hold_faults(&mut self) {
        let starts: Vec<u64> =
            self.hosts.iter_mut().map(|host| std::mem::replace(&mut host.starts_at, u64::MAX)).collect();
        self.net.lock().quality = Quality::GOOD;
        self.net.carry_large_packets();
        self.require("a healthy majority, if there is one, accepts a write", |world| {
            // A leader outside of it may serve another majority.
            let at = world.leader().filter(|_| world.random.random());
            world.healthy_majority().is_none_or(|member| world.put(at.unwrap_or(member), "probe", 0).is_ok())
        });
        self.hosts.iter_mut().zip(starts).for_each(|(host, start)| host.starts_at = start);
    }

    /// Returns one host from a majority of voters that are healthy and can all reach each other. Returns `None` if there is no such
    /// majority, or while the hosts disagree about which members are voters.
    fn healthy_majority(&self) -> Option<usize> {
        let mut views: BTreeSet<_> = self.serving().into_iter().filter_map(|at| self.voters(at)).collect();
        let voters = views.pop_first().filter(|_| views.is_empty())?;
        let healthy: Vec<usize> =
            voters.iter().flatten().copied().filter(|at| self.hosts[*at].slowness <= 10).collect();
        let blocked = self.net.lock().blocked.clone();
        (0..1_u32 << healthy.len()).find_map(|subset| {
            let hosts: Vec<usize> =
                (0..healthy.len()).filter(|bit| subset >> bit & 1 == 1).map(|bit| healthy[bit]).collect();
            let can_talk = !blocked.iter().any(|(from, to)| hosts.contains(from) && hosts.contains(to));
            (can_talk && 2 * hosts.len() > voters.len()).then(|| hosts[0])
        })
    }

    /// Switches a host off until [`Self::switch_on`], by a power loss or by killing the process.
    pub fn switch_off(&mut self, at: usize) {
        self.trace(&format!("{} is switched off", name(at)));
        self.hosts[at].starts_at = u64::MAX;
        if self.random.random() { self.hosts[at].kill(&self.net) } else { self.hosts[at].lose_power(&self.net) }
    }

    pub fn switch_on(&mut self, at: usize) {
        self.hosts[at].starts_at = 0;
    }

    /// Runs the simulation until `holds` is true for the health of the member on host `at`, as the member on host `observer` reports it.
    /// Panics if that does not happen in time.
    pub fn require_health(&mut self, observer: usize, at: usize, what: &str, holds: impl Fn(&MemberHealth) -> bool) {
        self.require(&format!("{} {what}", name(at)), |world| {
            world.hosts[observer].store().is_some_and(|store| {
                let mut members = store.status().members.into_iter().zip(store.health().members);
                members.any(|(member, health)| member.name == name(at) && holds(&health))
            })
        });
    }
}
