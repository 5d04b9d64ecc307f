//! Property tests with random claims, volumes and pods: no volume gets two claims, no pod is placed on a node that cannot reach its
//! volumes, and no assumed binding outlives its pod.

use std::collections::{BTreeMap, VecDeque};

use api_client::storage::{bind, claim_ref, is_reachable, is_reserved};
use proptest::prelude::*;

use super::*;

/// A simulated cluster for property tests of volume binding. It holds a scheduler, the claims and volumes in the API, and one queue each
/// for the claim and volume changes that the scheduler has not seen yet.
struct World {
    scheduler: Scheduler,
    claims: BTreeMap<String, PersistentVolumeClaim>,
    volumes: BTreeMap<String, PersistentVolume>,
    unseen_claims: VecDeque<PersistentVolumeClaim>,
    unseen_volumes: VecDeque<PersistentVolume>,
    /// The pods that have a node, but whose volume bindings are not written yet.
    chosen: Vec<(Arc<PodInfo>, String)>,
    /// The pods whose volume bindings have been written and that wait for the scheduler to see their claims bound, each with its node's
    /// name.
    written: Vec<(Arc<PodInfo>, String)>,
    /// The pods that are bound to a node.
    running: Vec<Arc<PodInfo>>,
    count: usize,
}

const CLAIMS: [&str; 6] = ["c0", "c1", "c2", "c3", "c4", "c5"];

impl World {
    fn new() -> Self {
        let mut world = Self {
            scheduler: Scheduler::new([]),
            claims: BTreeMap::new(),
            volumes: BTreeMap::new(),
            unseen_claims: VecDeque::new(),
            unseen_volumes: VecDeque::new(),
            chosen: Vec::new(),
            written: Vec::new(),
            running: Vec::new(),
            count: 0,
        };
        for (at, name) in CLAIMS.into_iter().enumerate() {
            let class = if at % 3 == 0 { "dynamic" } else { "static" };
            let claim: Arc<PersistentVolumeClaim> = object(claim(name, class, json!({})));
            world.write_claim(claim.as_ref().clone());
            world.see_claim();
        }
        world
    }

    fn write_claim(&mut self, claim: PersistentVolumeClaim) {
        let name = claim.metadata.name.clone().unwrap();
        self.unseen_claims.push_back(claim.clone());
        self.claims.insert(name, claim);
    }

    fn write_volume(&mut self, volume: PersistentVolume) {
        let name = volume.metadata.name.clone().unwrap();
        self.unseen_volumes.push_back(volume.clone());
        self.volumes.insert(name, volume);
    }

    fn step(&mut self, what: u8, which: usize) {
        let node = ["a", "b"][which % 2];
        match what {
            0 => {
                self.count += 1;
                let volume: Arc<PersistentVolume> = object(volume(&format!("v{}", self.count), node, json!({})));
                self.write_volume(volume.as_ref().clone());
            }
            1 | 2 => {
                self.count += 1;
                // One claim or two.
                let claims = [CLAIMS[which % 6], CLAIMS[which / 6 % 6]];
                let pod = pod(&format!("p{}", self.count), &claims);
                let node = self.scheduler.schedule(&pod);
                match node.len() {
                    1 => self.chosen.push((pod, node)),
                    _ => self.scheduler.0.queue.remove(&pod.key),
                }
            }
            3 if !self.chosen.is_empty() => {
                let (pod, node) = self.chosen.remove(which % self.chosen.len());
                self.write(&pod, &node);
                self.written.push((pod, node));
            }
            4 if !self.chosen.is_empty() => {
                let (pod, node) = self.chosen.remove(which % self.chosen.len());
                self.scheduler.0.forget(&pod, &node);
            }
            5 if !self.running.is_empty() => {
                let pod = self.running.remove(which % self.running.len());
                self.scheduler.0.cluster.remove_pod(&pod.key);
            }
            6 => self.see_claim(),
            7 => self.see_volume(),
            _ => {}
        }
    }

    /// Simulates what the scheduler, a provisioner and the binder write for a pod's claims.
    fn write(&mut self, pod: &Arc<PodInfo>, node: &str) {
        for (assumed, existing) in self.scheduler.0.cluster.storage.reserved.of(&pod.key) {
            let mut claim = self.claims[&assumed.name].clone();
            let made = format!("made-for-{}", assumed.name);
            let name = existing.unwrap_or_else(|| {
                let volume: Arc<PersistentVolume> = object(volume(&made, node, json!({})));
                self.volumes.entry(made.clone()).or_insert(volume.as_ref().clone());
                made
            });
            let volume = self.volumes[&name].clone();
            assert!(
                claim_ref(&volume).is_none() || is_reserved(&volume, &claim),
                "{name} has a claim and is given to {:?}",
                claim.metadata.name
            );
            if let Some(volume) = bind(&volume, &claim) {
                self.write_volume(volume);
            }
            claim.spec.get_or_insert_default().volume_name = Some(name);
            let annotations = claim.metadata.annotations.get_or_insert_default();
            annotations.insert(BIND_COMPLETED.into(), "yes".into());
            self.write_claim(claim);
        }
    }

    fn see_claim(&mut self) {
        if let Some(new) = self.unseen_claims.pop_front() {
            let storage = &mut self.scheduler.0.cluster.storage;
            let old = storage.claims.get(&ObjectKey::of(&new)).cloned();
            storage.claim_changed(&Change::Applied { old, new: new.into() });
        }
        self.finish();
    }

    fn see_volume(&mut self) {
        if let Some(new) = self.unseen_volumes.pop_front() {
            let storage = &mut self.scheduler.0.cluster.storage;
            storage.volume_changed(&Change::Applied { old: None, new: new.into() });
        }
        self.finish();
    }

    /// Simulates the last step of scheduling: binds each pod to its node if its volume bindings have been written. Does nothing until the
    /// scheduler has seen all changes of claims and volumes.
    fn finish(&mut self) {
        if !self.unseen_claims.is_empty() || !self.unseen_volumes.is_empty() {
            return;
        }
        for (pod, node) in std::mem::take(&mut self.written) {
            let cluster = &mut self.scheduler.0.cluster;
            let labels = cluster.node(&node).unwrap().labels().clone();
            for claim in claims_of(&pod.pod) {
                let volume = self.claims[&claim.name].spec.as_ref().unwrap();
                let volume = &self.volumes[volume.volume_name.as_ref().unwrap()];
                assert!(is_reachable(volume, &node, &labels), "{} of {} on {node}", claim, pod.key);
            }
            cluster.add_pod(pod.clone(), &node);
            self.running.push(pod);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn volume_scheduling_never_binds_two_claims_to_one_volume_or_leaks_a_reservation(
        steps in proptest::collection::vec((0u8..8, 0usize..64), 1..120)
    ) {
        let mut world = World::new();
        for (what, which) in steps {
            world.step(what, which);
        }
        for (pod, node) in std::mem::take(&mut world.chosen) {
            world.scheduler.0.forget(&pod, &node);
        }
        while !world.unseen_claims.is_empty() || !world.unseen_volumes.is_empty() {
            world.see_claim();
            world.see_volume();
        }
        world.finish();
        let storage = &world.scheduler.0.cluster.storage;
        prop_assert!(storage.reserved.is_empty(), "{:?}", storage.reserved);
        let bound = world.claims.values().filter_map(|c| c.spec.as_ref()?.volume_name.as_ref());
        let (mut bound, count) = (bound.collect::<Vec<_>>(), world.claims.len());
        bound.sort_unstable();
        let all = bound.len();
        bound.dedup();
        prop_assert_eq!(bound.len(), all, "of {} claims", count);
    }
}
