//! The rules that must hold after every change. They need no upstream, only what the user has asked for.

use std::collections::BTreeSet;

use api_machinery::ObjectExt;
use serde_json::Value;

use crate::workload::{Kind, Workload};
use crate::world::{CLAIMS, PODS, REPLICA_SETS, State, has_ended, image, phase, serves};

/// No step needs as many pods. A loop soon reaches this number, whereas its pacing would later look like rest.
const MOST_PODS: usize = 20;

/// The limits of an update.
pub struct Limits {
    kind: Kind,
    least_serving: i64,
    most: i64,
    /// Whether the old pods must have ended before a new one is made.
    is_exclusive: bool,
}

impl Limits {
    pub fn of(workload: &Workload) -> Self {
        let (kind, replicas, strategy) = (workload.kind, workload.replicas(), workload.strategy());
        let limit = |field, default| strategy.number(&["rollingUpdate", field]).unwrap_or(default);
        let (unavailable, surge) = match (strategy.text(&["type"]), kind) {
            ("Recreate", _) => (replicas, 0),
            ("OnDelete", _) => (0, 0),
            (_, Kind::Deployment) => (limit("maxUnavailable", replicas / 4), limit("maxSurge", (replicas + 3) / 4)),
            _ => (limit("maxUnavailable", 1), limit("maxSurge", 0)),
        };
        let is_exclusive = strategy["type"] == "Recreate";
        Self { kind, least_serving: replicas - unavailable, most: replicas + surge, is_exclusive }
    }

    fn check(&self, state: &State) {
        let serving = state.all(PODS).filter(|pod| serves(pod)).count() as i64;
        assert!(serving >= self.least_serving, "an update leaves {serving} pods, not {}", self.least_serving);
        let running = || state.all(PODS).filter(|pod| !has_ended(pod));
        // A Deployment limits what it asks of its ReplicaSets, which follow in any order.
        let count = match self.kind {
            Kind::Deployment => state.all(REPLICA_SETS).filter_map(|set| set.number(&["spec", "replicas"])).sum(),
            _ => running().filter(|pod| !pod.is_being_deleted()).count() as i64,
        };
        assert!(count <= self.most, "an update has {count} pods, not {}", self.most);
        let images = BTreeSet::from_iter(running().map(image));
        assert!(!self.is_exclusive || images.len() <= 1, "an update runs {images:?} together");
    }
}

/// Which claims may be deleted, by any version of the StatefulSet on which a controller may still act.
#[derive(Default)]
pub struct Policy {
    /// The lowest ordinal whose claim a scale-down deletes.
    scaled_from: Option<i64>,
    with_set: bool,
}

impl Policy {
    pub fn include(&mut self, workload: &Workload) {
        let scaled_from = workload.deletes_claims("whenScaled").then(|| workload.replicas());
        self.scaled_from = self.scaled_from.into_iter().chain(scaled_from).min();
        self.with_set |= workload.deletes_claims("whenDeleted");
    }

    fn scales_away(&self, claim: &Value) -> bool {
        let ordinal = claim.name().rsplit('-').next().and_then(|text| text.parse::<i64>().ok()).expect("an ordinal");
        self.scaled_from.is_some_and(|from| ordinal >= from)
    }
}

#[derive(Default)]
pub struct Checker {
    /// The limits of the update, if it began with a whole workload, and nothing else has happened since.
    pub limits: Option<Limits>,
    pub policy: Policy,
    /// The UIDs of the claims that the policy of a deleted StatefulSet has given up.
    abandoned: BTreeSet<String>,
    /// The names of the pods that were removed from the API while their node still ran them.
    ghosts: BTreeSet<String>,
    /// The number of pods that were made since the user's last step.
    pub pods_made: usize,
}

impl Checker {
    /// Notes that the user deletes the workload, with or without its dependents.
    pub fn note_deletion(&mut self, state: &State, cascades: bool) {
        if cascades && self.policy.with_set {
            self.policy.scaled_from = Some(0);
        }
        let claims = state.all(CLAIMS).filter(|claim| self.policy.scales_away(claim));
        self.abandoned.extend(claims.map(|claim| claim.uid().to_owned()));
    }

    /// Panics if the change of one object, which has led to `state`, breaks a rule.
    pub fn check(&mut self, state: &State, plural: &str, old: Option<&Value>, new: Option<&Value>) {
        match (plural, old, new) {
            (PODS, None, Some(pod)) => {
                self.pods_made += 1;
                assert!(self.pods_made <= MOST_PODS, "pods are made without end");
                assert!(!self.ghosts.contains(pod.name()), "two pods have the name {}", pod.name());
            }
            (PODS, Some(pod), None) if phase(pod) == "Running" => drop(self.ghosts.insert(pod.name().to_owned())),
            (CLAIMS, Some(claim), _) if !claim.is_being_deleted() && new.is_none_or(Value::is_being_deleted) => {
                let may_go = self.policy.scales_away(claim) || self.abandoned.contains(claim.uid());
                assert!(may_go, "the claim {} is deleted against the policy", claim.name());
            }
            (REPLICA_SETS, Some(old), Some(new)) if grows_while_it_shrinks(old, new) => self.limits = None,
            _ => {}
        }
        if let Some(limits) = &self.limits {
            limits.check(state);
        }
    }
}

/// Returns whether a ReplicaSet is scaled up while its status still counts pods that it was told to delete. A Deployment takes those for
/// available, as upstream's does: it sees only that status.
fn grows_while_it_shrinks(old: &Value, new: &Value) -> bool {
    let asked = old.number(&["spec", "replicas"]);
    new.number(&["spec", "replicas"]) > asked && old.number(&["status", "availableReplicas"]) > asked
}
