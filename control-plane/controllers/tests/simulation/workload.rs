//! The workload that the user asks for, and what follows from it. Every optional field is sometimes left out.

use api_machinery::{ObjectExt, ObjectMutExt};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use crate::nodes::NODES;
use crate::world::{PODS, State, has_condition, has_ended, image, serves};

pub const NAME: &str = "w";
pub const FIRST_IMAGE: &str = "good-0";
const COMPLETIONS: i64 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    DaemonSet,
    Deployment,
    Job,
    StatefulSet,
}

pub struct Workload {
    pub kind: Kind,
    pub spec: Value,
}

pub fn pick<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices.choose(random).expect("a choice").clone()
}

pub fn draw_policy(random: &mut StdRng) -> Value {
    let [deleted, scaled] = [(); 2].map(|()| pick(random, &["Retain", "Delete"]));
    json!({"whenDeleted": deleted, "whenScaled": scaled})
}

fn draw_strategy(random: &mut StdRng, kind: Kind) -> Value {
    let (some, of_type) = (pick(random, &[1, 2]), |name: &str| json!({"type": name}));
    let rolling = |limits: Value| json!({"type": "RollingUpdate", "rollingUpdate": limits});
    let surging = rolling(json!({"maxSurge": some, "maxUnavailable": 0}));
    let replacing = rolling(json!({"maxSurge": 0, "maxUnavailable": some}));
    let choices = match kind {
        Kind::DaemonSet => vec![Value::Null, surging, replacing],
        Kind::Deployment => vec![Value::Null, surging, replacing, of_type("Recreate")],
        Kind::Job => vec![Value::Null],
        Kind::StatefulSet => {
            let [partitioned, faster] = ["partition", "maxUnavailable"].map(|field| rolling(json!({field: some})));
            vec![Value::Null, of_type("RollingUpdate"), of_type("OnDelete"), partitioned, faster]
        }
    };
    pick(random, &choices)
}

impl Workload {
    pub fn draw(random: &mut StdRng) -> Self {
        use Kind::{DaemonSet, Deployment, Job, StatefulSet};
        let kind =
            pick(random, &[DaemonSet, Deployment, Deployment, Job, StatefulSet, StatefulSet, StatefulSet, StatefulSet]);
        let (labels, replicas) = (json!({"app": NAME}), pick(random, &[2, 3, 4]));
        let pod = json!({"containers": [{"name": "c", "image": FIRST_IMAGE}]});
        let mut spec = json!({"template": {"metadata": {"labels": labels}, "spec": pod}});
        if kind == Job {
            spec["template"]["spec"]["restartPolicy"] = "Never".into();
            spec["completionMode"] = pick(random, &[None, Some("Indexed")]).into();
            spec["podReplacementPolicy"] = pick(random, &[None, Some("Failed")]).into();
            (spec["parallelism"], spec["completions"]) = (replicas.into(), COMPLETIONS.into());
            spec["backoffLimit"] = 100.into();
            return Self { kind, spec };
        }
        spec["selector"] = json!({"matchLabels": labels});
        spec["minReadySeconds"] = pick(random, &[None, Some(5), Some(120)]).into();
        spec["revisionHistoryLimit"] = pick(random, &[None, Some(0), Some(1)]).into();
        spec[if kind == Deployment { "strategy" } else { "updateStrategy" }] = draw_strategy(random, kind);
        if kind != DaemonSet {
            spec["replicas"] = replicas.into();
        }
        if kind == StatefulSet {
            let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
            spec["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim}]);
            spec["podManagementPolicy"] = pick(random, &[None, Some("Parallel"), Some("Parallel")]).into();
            let policy = draw_policy(random);
            spec["persistentVolumeClaimRetentionPolicy"] = pick(random, &[Value::Null, policy.clone(), policy]);
        }
        Self { kind, spec }
    }

    pub fn plural(&self) -> &'static str {
        match self.kind {
            Kind::DaemonSet => "daemonsets",
            Kind::Deployment => "deployments",
            Kind::Job => "jobs",
            Kind::StatefulSet => "statefulsets",
        }
    }

    pub fn replicas(&self) -> i64 {
        self.spec.number(&["replicas"]).unwrap_or(NODES.len() as i64)
    }

    pub fn image(&self) -> &str {
        image(&self.spec["template"])
    }

    pub fn set_image(&mut self, image: &str) {
        self.spec["template"]["spec"]["containers"][0]["image"] = image.into();
    }

    /// Lets an update reach the pods below a partition.
    pub fn remove_partition(&mut self) {
        if self.spec.remove_field(&["updateStrategy", "rollingUpdate", "partition"]).is_some() {
            self.spec["updateStrategy"]["rollingUpdate"]["partition"] = 0.into();
        }
    }

    pub fn strategy(&self) -> &Value {
        &self.spec[if self.kind == Kind::Deployment { "strategy" } else { "updateStrategy" }]
    }

    /// Returns whether `whenDeleted` or `whenScaled` deletes claims.
    pub fn deletes_claims(&self, when: &str) -> bool {
        self.spec["persistentVolumeClaimRetentionPolicy"][when] == "Delete"
    }

    /// Returns whether the workload has just its replicas, all of which serve. For a Deployment or DaemonSet, which replaces other pods
    /// regardless of its limits, they must also be available.
    pub fn is_whole(&self, state: &State) -> bool {
        let field = match self.kind {
            Kind::DaemonSet => "numberAvailable",
            Kind::Deployment => "availableReplicas",
            Kind::Job => return false,
            Kind::StatefulSet => "readyReplicas",
        };
        let reported = state.get(self.plural(), NAME).map(|object| object.number(&["status", field]).unwrap_or(0));
        let pods = Vec::from_iter(state.all(PODS).filter(|pod| !has_ended(pod)));
        reported == Some(self.replicas()) && pods.len() as i64 == self.replicas() && pods.into_iter().all(serves)
    }

    /// Returns whether the pods and the status are as the user has asked.
    pub fn is_fulfilled(&self, state: &State) -> bool {
        let Some(object) = state.get(self.plural(), NAME) else {
            return false;
        };
        let (status, mut pods) = (&object["status"], state.all(PODS));
        if self.kind == Kind::Job {
            let is_counted = |pod: &Value| has_ended(pod) && pod.finalizers().next().is_none();
            return has_condition(object, "Complete") && status["succeeded"] == COMPLETIONS && pods.all(is_counted);
        }
        let updated = if self.kind == Kind::DaemonSet { "updatedNumberScheduled" } else { "updatedReplicas" };
        let places = match self.kind {
            Kind::DaemonSet => NODES.iter().all(|node| state.all(PODS).any(|pod| pod["spec"]["nodeName"] == *node)),
            Kind::StatefulSet => (0..self.replicas()).all(|at| state.get(PODS, &format!("{NAME}-{at}")).is_some()),
            _ => true,
        };
        places
            && self.is_whole(state)
            && pods.all(|pod| has_ended(pod) || image(pod) == self.image())
            && status["observedGeneration"] == object.generation()
            && status.number(&[updated]).unwrap_or(0) == self.replicas()
    }
}
