//! The random faults of a simulation and their timing, all chosen by the seed.

use raft_store::{Bootstrap, Error, Member};
use rand::Rng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::network::{MILLI, Quality};
use super::scenarios::{LASTING, OUTAGES};
use super::world::{World, name, url};

/// The maximum number of members of a simulated cluster.
const MOST_MEMBERS: usize = 5;
/// One in this many random faults is a lasting fault, which stays in effect until the cluster has coped with it.
const LASTING_RATIO: u32 = 5;

impl World {
    /// Runs the simulation with random faults for `millis` milliseconds. Time that passes during a long-lasting fault is not counted.
    pub fn run(&mut self, millis: u64) {
        let mut end = self.net.now() + millis * MILLI;
        let mut next = self.net.now() + 2_000 * MILLI;
        let mut better = u64::MAX;
        while self.net.now() < end {
            self.step();
            let now = self.net.now();
            if now >= better {
                better = u64::MAX;
                let keep = self.random.random();
                self.trace("the network is whole again");
                self.net.heal(keep);
                self.net.lock().quality = Quality::GOOD;
            }
            if now >= next {
                if self.random.random_ratio(1, LASTING_RATIO) {
                    self.lasting_fault();
                    end += self.net.now() - now;
                }
                let now = self.net.now();
                next = now + self.random.random_range(200..4_000) * MILLI;
                if self.fault() {
                    better = now + self.random.random_range(300..7_000) * MILLI;
                }
            }
        }
    }

    fn lasting_fault(&mut self) {
        self.hold_faults();
        let faults = if self.random.random_ratio(1, 3) { &OUTAGES[..] } else { &LASTING };
        let (name, play) = *faults.choose(&mut self.random).expect("it is not empty");
        if self.calm().len() >= 3 {
            self.trace(&format!("lasting fault: {name}"));
            play(self);
        }
    }

    /// Injects a random fault, and returns whether it is a network fault.
    fn fault(&mut self) -> bool {
        let at = self.random.random_range(0..self.hosts.len());
        match self.random.random_range(0..100) {
            0..14 => self.lose_power(at),
            14..22 => self.kill(self.leader().unwrap_or(at)),
            22..30 => self.stop(at),
            30..40 => self.pause(at),
            40..47 => self.slow_disk(at),
            47..66 => return self.partition(),
            66..70 => return self.lose_large_packets(at),
            70..77 => return self.degrade(),
            77..82 => self.everyone_loses_power(),
            82..86 => self.move_leader(),
            86..91 => self.compact(),
            91..95 => self.add_member(),
            95..98 => self.remove_member(),
            _ if self.may_move => self.hold_faults(),
            _ => self.move_member(at),
        }
        false
    }

    fn back_in(&mut self, most: u64) -> u64 {
        self.net.now() + self.random.random_range(50..most) * MILLI
    }

    fn lose_power(&mut self, at: usize) {
        if self.hosts[at].is_up() {
            self.trace(&format!("{} loses its power", name(at)));
            self.hosts[at].starts_at = self.back_in(8_000);
            self.hosts[at].lose_power(&self.net);
        }
    }

    fn kill(&mut self, at: usize) {
        if self.hosts[at].is_up() {
            self.trace(&format!("{} is killed", name(at)));
            self.hosts[at].starts_at = self.back_in(8_000);
            self.hosts[at].kill(&self.net);
        }
    }

    fn everyone_loses_power(&mut self) {
        for at in 0..self.hosts.len() {
            self.lose_power(at);
        }
    }

    pub fn stop(&mut self, at: usize) {
        let back = self.back_in(8_000);
        let host = &mut self.hosts[at];
        let Some(store) = host.store() else {
            return;
        };
        host.starts_at = back;
        let slot = host.slot.clone();
        host.spawn(async move {
            store.shutdown().await;
            drop(store);
            *slot.lock().expect("nobody panicked with it") = super::host::HostState::Stopped;
        });
        self.trace(&format!("{} is stopped", name(at)));
    }

    fn pause(&mut self, at: usize) {
        self.hosts[at].stands_until = self.back_in(6_000);
        self.trace(&format!("{} stands still", name(at)));
    }

    fn slow_disk(&mut self, at: usize) {
        let slowness = *[1, 10, 100].choose(&mut self.random).expect("not empty");
        self.hosts[at].slowness = slowness;
        self.trace(&format!("the disk of {} is slower by {slowness}", name(at)));
    }

    fn partition(&mut self) -> bool {
        let mut all: Vec<usize> = (0..self.hosts.len()).collect();
        all.shuffle(&mut self.random);
        let (one, other) = all.split_at(self.random.random_range(1..all.len()));
        let (there, back) = *[(true, true), (true, true), (true, false), (false, true)]
            .choose(&mut self.random)
            .expect("it is not empty");
        let mut net = self.net.lock();
        for a in one {
            for b in other {
                if there {
                    net.blocked.insert((*a, *b));
                }
                if back {
                    net.blocked.insert((*b, *a));
                }
            }
        }
        drop(net);
        self.trace(&format!("{one:?} and {other:?} are apart ({there}, {back})"));
        true
    }

    fn lose_large_packets(&mut self, at: usize) -> bool {
        let links = (0..self.hosts.len()).flat_map(|other| [(at, other), (other, at)]);
        let links = Vec::from_iter(links.filter(|_| self.random.random_ratio(2, 3)));
        self.trace(&format!("these links lose large packets: {links:?}"));
        self.net.lock().loses_large.extend(links);
        true
    }

    fn degrade(&mut self) -> bool {
        let quality = Quality {
            latency_micros: (100, self.random.random_range(5_000..400_000)),
            reset_ratio: self.random.random_range(10..2_000),
        };
        self.trace(&format!("the network is bad: {quality:?}"));
        self.net.lock().quality = quality;
        true
    }

    fn any_serving(&mut self) -> Option<usize> {
        let serving = self.serving();
        serving.choose(&mut self.random).copied()
    }

    fn known_members(&mut self) -> Option<(usize, Vec<Member>)> {
        let at = self.any_serving()?;
        let pending = self.call(at, |store| async move { store.members(false).await });
        let members = self.await_response(&pending, 10)?.ok()?;
        Some((at, members))
    }

    fn move_leader(&mut self) {
        let Some((at, members)) = self.known_members() else {
            return;
        };
        let Some(to) = members.choose(&mut self.random).map(|member| member.id) else {
            return;
        };
        self.trace(&format!("leadership is to go to {to:x}"));
        self.call(at, move |store| async move { store.move_leader(to).await });
    }

    /// Compacts the store to a random revision that the simulation's first watch has already passed. That watch must miss no event, because
    /// it is the reference against which all other watches are checked.
    fn compact(&mut self) {
        let (Some(at), next) = (self.any_serving(), self.history.lock().watches[0].next) else {
            return;
        };
        if next > 2 {
            let revision = self.random.random_range(1..next);
            self.trace(&format!("compaction to {revision}"));
            self.call(at, move |store| async move { store.compact(revision, false).await });
        }
    }

    pub fn add_member(&mut self) {
        let Some((at, members)) = self.known_members() else {
            return;
        };
        if members.len() >= MOST_MEMBERS {
            return;
        }
        let (number, learner) = (self.hosts.len(), self.random.random_ratio(1, 4));
        self.trace(&format!("{} is added (as learner: {learner})", name(number)));
        let urls = vec![url(number, 0)];
        let witness = !learner && self.random.random();
        let pending = self.call(at, move |store| async move {
            if witness { store.member_add_witness(urls).await } else { store.member_add(urls, learner).await }
        });
        let response = self.await_response(&pending, 10_000);
        let is_confirmed = matches!(response, Some(Ok(_)));
        match response {
            // It may have been added all the same.
            Some(Ok(_) | Err(Error::Timeout | Error::TimeoutLeaderFailed)) | None => {}
            Some(Err(error)) => return self.trace(&format!("it was not: {error}")),
        }
        let known = members.iter().flat_map(|member| {
            let urls = member.peer_urls.iter();
            urls.map(|url| (member.name.clone(), url.clone()))
        });
        let mut list: Vec<(String, String)> = known.collect();
        list.push((name(number), url(number, 0)));
        // A deposed leader can let in a member whose addition is then dropped. Watches on that one would wait for ever.
        self.start_host(Bootstrap::Existing { members: list }, !is_confirmed);
    }

    fn remove_member(&mut self) {
        let Some((at, members)) = self.known_members() else {
            return;
        };
        // A repair needs a majority of the others.
        let is_repairing = self.hosts.iter().any(|host| host.tampered && !host.retired && host.store().is_none());
        if members.len() <= 3 || is_repairing {
            return;
        }
        let Some(member) = members.choose(&mut self.random) else {
            return;
        };
        let id = member.id;
        self.trace(&format!("{} ({id:x}) is removed", member.name));
        let removal = self.call(at, move |store| async move { drop(store.member_remove(id).await) });
        self.removals.push(removal);
    }

    /// Moves the member on host `at` to a new peer URL. It asks the cluster to update the member's URL, and then restarts the member at
    /// that URL.
    fn move_member(&mut self, at: usize) {
        let Some((asked, members)) = self.known_members() else {
            return;
        };
        let named = members.iter().find(|member| member.name == name(at));
        let (Some(member), true) = (named, self.hosts[at].is_up()) else {
            return;
        };
        let moves = member.peer_urls[0].rsplit_once(':').and_then(|(_, port)| port.parse::<u32>().ok());
        let new = url(at, moves.expect("a port of ours") - 2380 + 1);
        self.trace(&format!("{} moves to {new}", name(at)));
        let (id, urls) = (member.id, vec![new.clone()]);
        self.call(asked, move |store| async move { store.member_update(id, urls).await });
        let config = &mut self.hosts[at].config;
        config.peer_urls = vec![new.clone()];
        // An earlier move to this address may not have been committed.
        if !config.listen_peer_urls.contains(&new) {
            config.listen_peer_urls.push(new);
        }
        self.lose_power(at);
    }
}
