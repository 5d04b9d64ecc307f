//! The scenario: a user edits one workload while its pods and the leader fail, and then expects what was asked for.

use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Verb};
use api_machinery::ObjectExt;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until, timeout};

use crate::leader::{self, Faults, Lag};
use crate::nodes::{self, BROKEN, set_status};
use crate::rules::{Limits, Policy};
use crate::workload::{FIRST_IMAGE, Kind, NAME, Workload, draw_policy, pick};
use crate::world::{CLAIMS, PODS, REPLICA_SETS, REVISIONS, State, World, has_ended, image, pause, serves};

const STEPS: usize = 7;
/// The time without a write after which the controllers are at rest. It is longer than any lag.
const QUIET: Duration = Duration::from_secs(60);
const LONGEST_LAG: Duration = Duration::from_secs(20);
/// How long the user waits for anything.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Image,
    Scale,
    Policy,
    Suspend,
    /// Pods that are deleted keep running from now on, or no longer do.
    Linger,
    /// A pod is no longer ready, fails or is evicted.
    Disturb,
    /// The workload is deleted and created again.
    Replace,
}

struct User {
    world: Arc<World>,
    faults: Arc<Mutex<Faults>>,
    random: StdRng,
    workload: Workload,
    /// Whether the controllers have come to rest since the last step.
    has_rested: bool,
}

pub async fn play(seed: u64, api: Arc<dyn Backend>) {
    let (world, faults, mut random) = (World::start(api), Arc::<Mutex<Faults>>::default(), StdRng::seed_from_u64(seed));
    nodes::start(world.clone()).await;
    tokio::spawn(leader::run(world.clone(), faults.clone()));
    let workload = Workload::draw(&mut random);
    let steps = draw_steps(&mut random, workload.kind);
    let mut user = User { world, faults, random, workload, has_rested: false };
    user.draw_fault();
    user.create().await;
    for step in steps {
        if user.workload.kind != Kind::Job && user.random.random_bool(0.6) {
            user.rest().await;
        } else {
            pause(LONGEST_LAG).await;
        }
        user.draw_fault();
        user.take(step).await;
    }
    user.finish().await;
}

/// Draws the steps of a scenario. They are of a few kinds only, so that they meet each other often.
fn draw_steps(random: &mut StdRng, kind: Kind) -> Vec<Step> {
    use Step::{Disturb, Image, Linger, Policy, Replace, Scale, Suspend};
    let (main, others): (&[Step], &[Step]) = match kind {
        Kind::DaemonSet => (&[Image], &[Disturb, Linger, Replace]),
        Kind::Deployment => (&[Image], &[Disturb, Linger, Replace, Scale]),
        Kind::Job => (&[Disturb], &[Disturb, Linger, Suspend]),
        Kind::StatefulSet => pick(
            random,
            &[(&[Image][..], &[Disturb, Linger, Replace, Scale][..]), (&[Scale, Policy], &[Disturb, Linger, Replace])],
        ),
    };
    let kinds = [main, &[pick(random, others), pick(random, main), pick(random, others)]].concat();
    Vec::from_iter((0..STEPS).map(|_| pick(random, &kinds)))
}

impl User {
    fn draw_fault(&mut self) {
        let (random, mut faults) = (&mut self.random, self.faults.lock());
        let dependents = match self.workload.kind {
            Kind::DaemonSet => &[PODS, REVISIONS][..],
            Kind::Deployment => &[PODS, REPLICA_SETS],
            Kind::Job => &[PODS],
            Kind::StatefulSet => &[PODS, REVISIONS, CLAIMS],
        };
        let plural = pick(random, &[dependents, &[self.workload.plural()]].concat());
        let (writes, lasts) = (random.random_range(0..8), LONGEST_LAG.mul_f64(random.random()));
        match random.random_range(0..5) {
            0 => {
                self.world.log(format_args!("FAULT: the term ends after {writes} writes"));
                faults.writes_left = Some(writes);
            }
            choice @ (1 | 2) => {
                let hides = choice == 2;
                self.world.log(format_args!("FAULT: {plural} lag for {lasts:.3?}, states are hidden: {hides}"));
                faults.lag = Some(Lag { plural, until: Instant::now() + lasts, hides });
            }
            _ => {}
        }
    }

    async fn take(&mut self, step: Step) {
        self.world.log(format_args!("STEP: {step:?}"));
        let is_update = step == Step::Image;
        if is_update && self.has_rested && self.workload.is_whole(&self.world.state.borrow()) {
            self.world.checker.lock().limits = Some(Limits::of(&self.workload));
        } else if !is_update && !matches!(step, Step::Policy | Step::Linger) {
            self.world.checker.lock().limits = None;
        }
        (self.has_rested, self.world.checker.lock().pods_made) = (false, 0);
        let (random, workload) = (&mut self.random, &mut self.workload);
        match step {
            Step::Image => workload.set_image(pick(random, &[FIRST_IMAGE, "good-1", "good-2", "good-3", BROKEN])),
            Step::Scale => workload.spec["replicas"] = random.random_range(0..5).into(),
            Step::Policy => workload.spec["persistentVolumeClaimRetentionPolicy"] = draw_policy(random),
            Step::Suspend => workload.spec["suspend"] = (!workload.spec.flag(&["suspend"])).into(),
            Step::Linger => return self.world.lingers.send_modify(|lingers| *lingers = !*lingers),
            Step::Disturb => return self.disturb_pod().await,
            Step::Replace => {
                self.delete(&["Background", "Foreground", "Orphan"]).await;
                return self.create().await;
            }
        }
        self.edit().await;
    }

    async fn disturb_pod(&mut self) {
        let pods = self.pods(serves);
        match (
            pods.choose(&mut self.random),
            pick(&mut self.random, &[Some("Running"), Some("Running"), Some("Failed"), None]),
        ) {
            (None, _) => {}
            (Some(pod), Some(phase)) => set_status(&self.world, pod, phase, false).await,
            (Some(pod), None) => self.evict(pod).await,
        }
    }

    fn pods(&self, matches: impl Fn(&Value) -> bool) -> Vec<Value> {
        self.world.state.borrow().all(PODS).filter(|pod| matches(pod)).cloned().collect()
    }

    async fn evict(&self, pod: &Value) {
        let _ = self.world.send(Verb::Delete, &format!("pods/{}", pod.name()), json!({})).await;
    }

    async fn create(&self) {
        self.write(Verb::Post, self.workload.plural(), self.workload.spec.clone()).await;
    }

    /// Writes the fields that steps change.
    async fn edit(&self) {
        let fields: &[&str] = match self.workload.kind {
            Kind::Job => &["suspend"],
            _ => &["template", "replicas", "persistentVolumeClaimRetentionPolicy", "updateStrategy"],
        };
        let values = fields.iter().map(|field| (*field, self.workload.spec[field].clone()));
        let spec = Value::from_iter(values.filter(|(_, value)| !value.is_null()));
        self.write(Verb::Patch, &format!("{}/{NAME}", self.workload.plural()), spec).await;
    }

    async fn write(&self, verb: Verb, target: &str, spec: Value) {
        self.world.log(&spec);
        self.world.checker.lock().policy.include(&self.workload);
        self.world.send(verb, target, json!({"metadata": {"name": NAME}, "spec": spec})).await.expect("it is valid");
    }

    /// Deletes the workload with one of these propagation policies, and waits until it is gone.
    async fn delete(&mut self, propagations: &[&str]) {
        let (propagation, plural) = (pick(&mut self.random, propagations), self.workload.plural());
        self.world.log(propagation);
        self.world.lingers.send_replace(false);
        self.world.checker.lock().note_deletion(&self.world.state.borrow(), propagation != "Orphan");
        let options = json!({"propagationPolicy": propagation});
        self.world.send(Verb::Delete, &format!("{plural}/{NAME}"), options).await.expect("it exists");
        self.expect("the workload is gone", |state| state.get(plural, NAME).is_none()).await;
    }

    async fn expect(&self, what: &str, holds: impl FnMut(&State) -> bool) {
        if timeout(WAIT_TIMEOUT, self.world.until(holds)).await.is_err() {
            let state = self.world.state.borrow();
            let plurals = [self.workload.plural(), REPLICA_SETS, PODS];
            for object in plurals.iter().flat_map(|plural| state.all(plural)) {
                self.world.log(format_args!(
                    "{} {} {}",
                    object.name(),
                    object["metadata"]["finalizers"],
                    object["status"]
                ));
            }
            panic!("it never holds that {what}");
        }
    }

    /// Waits until nobody writes. The controllers have then seen the last version of the workload, and no former policy counts.
    async fn rest(&mut self) {
        let (start, quiet_at) = (Instant::now(), || *self.world.last_write.lock() + QUIET);
        sleep_until(start + QUIET).await;
        while quiet_at() > Instant::now() {
            assert!(start.elapsed() < WAIT_TIMEOUT, "the controllers do not come to rest");
            sleep_until(quiet_at()).await;
        }
        let policy = &mut self.world.checker.lock().policy;
        *policy = Policy::default();
        policy.include(&self.workload);
        self.has_rested = true;
    }

    /// Repairs what Kubernetes leaves to the user, expects the state that was asked for, and deletes the workload.
    async fn finish(&mut self) {
        self.rest().await;
        self.world.log("STEP: the user stops");
        self.world.checker.lock().limits = None;
        self.world.lingers.send_replace(false);
        if self.workload.kind == Kind::Job {
            self.workload.spec["suspend"] = false.into();
        } else if self.workload.image() == BROKEN {
            self.workload.set_image(FIRST_IMAGE);
        }
        self.workload.remove_partition();
        self.edit().await;
        self.rest().await;
        // An ordered StatefulSet waits for ever for a pod that is not ready, and one with OnDelete replaces none.
        let is_manual = self.workload.strategy()["type"] == "OnDelete";
        let is_ordered = self.workload.kind == Kind::StatefulSet && self.workload.spec["podManagementPolicy"].is_null();
        for pod in self.pods(|pod| !has_ended(pod)) {
            let is_broken = image(&pod) == BROKEN;
            if is_manual && image(&pod) != self.workload.image() || is_ordered && is_broken {
                self.evict(&pod).await;
            } else if !is_broken && !serves(&pod) {
                set_status(&self.world, &pod, "Running", true).await;
            }
        }
        self.expect("the workload is as asked for", |state| self.workload.is_fulfilled(state)).await;
        self.rest().await;
        assert!(self.workload.is_fulfilled(&self.world.state.borrow()), "the workload does not stay as asked for");
        self.draw_fault();
        self.delete(&["Background", "Foreground"]).await;
        self.expect("its pods are gone", |state| state.all(PODS).all(has_ended)).await;
        self.rest().await;
    }
}
