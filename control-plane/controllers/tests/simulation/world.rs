//! What the parts of a simulation share: the way to the API server, the true state of the objects, and the log.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Call, RawEvent, Verb};
use api_machinery::{ObjectExt, Status};
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::rules::Checker;
use crate::server::superuser;

pub const PODS: &str = "pods";
pub const CLAIMS: &str = "persistentvolumeclaims";
pub const REPLICA_SETS: &str = "replicasets";
pub const REVISIONS: &str = "controllerrevisions";

/// The group and the plural of each resource that the simulation follows.
const RESOURCES: [(&str, &str); 8] = [
    ("", PODS),
    ("", CLAIMS),
    ("apps", REPLICA_SETS),
    ("apps", REVISIONS),
    ("apps", "daemonsets"),
    ("apps", "deployments"),
    ("apps", "statefulsets"),
    ("batch", "jobs"),
];

/// The objects as the store has them, by plural and name.
#[derive(Default)]
pub struct State(BTreeMap<&'static str, BTreeMap<String, Value>>);

impl State {
    pub fn all(&self, plural: &str) -> impl Iterator<Item = &Value> + use<'_> {
        self.0.get(plural).into_iter().flat_map(BTreeMap::values)
    }

    pub fn get(&self, plural: &str, name: &str) -> Option<&Value> {
        self.0.get(plural)?.get(name)
    }
}

pub struct World {
    pub api: Arc<dyn Backend>,
    pub state: watch::Sender<State>,
    /// Whether pods that are deleted keep running, as with a long grace period.
    pub lingers: watch::Sender<bool>,
    pub checker: Mutex<Checker>,
    /// When anybody last tried to write, even in vain.
    pub last_write: Mutex<Instant>,
    start: Instant,
}

impl World {
    pub fn start(api: Arc<dyn Backend>) -> Arc<Self> {
        let (state, lingers, checker) = Default::default();
        let start = Instant::now();
        let world = Arc::new(Self { api, state, lingers, checker, last_write: Mutex::new(start), start });
        for (group, plural) in RESOURCES {
            tokio::spawn(world.clone().follow(group, plural));
        }
        world
    }

    async fn follow(self: Arc<Self>, group: &str, plural: &'static str) {
        let mut events = self.api.watch(group, plural).expect("a watch");
        while let Some(event) = events.next().await {
            let (json, exists) = match event {
                RawEvent::Applied { json } => (json, true),
                RawEvent::Deleted { json } => (json, false),
                RawEvent::Synced => continue,
                RawEvent::Restarted => panic!("the checker has missed changes of {plural}"),
            };
            let object: Value = serde_json::from_slice(&json).expect("an object");
            self.state.send_modify(|state| {
                let (objects, name) = (state.0.entry(plural).or_default(), object.name().to_owned());
                let old = if exists { objects.insert(name, object.clone()) } else { objects.remove(&name) };
                self.checker.lock().check(state, plural, old.as_ref(), exists.then_some(&object));
            });
        }
    }

    pub fn log(&self, text: impl Display) {
        println!("[{:9.3}] {text}", self.start.elapsed().as_secs_f64());
    }

    /// Sends a request to the API server, and logs it if it is a write of anything but an Event.
    pub async fn call(&self, call: Call) -> Result<Bytes, Status> {
        if !is_write(&call) {
            return self.api.call(call).await;
        }
        *self.last_write.lock() = Instant::now();
        let (user, path) = (call.user.name.rsplit(':').next(), call.path.rsplit("/default/").next());
        let request = format!("{} {:?} {}", user.unwrap_or_default(), call.verb, path.unwrap_or_default());
        let outcome = self.api.call(call).await;
        self.log(format_args!("{request}{}", outcome.as_ref().err().map_or(String::new(), |why| format!(": {why}"))));
        outcome
    }

    /// Sends a request of the user or of a node. `target` is `PLURAL[/NAME[/SUBRESOURCE]]`, and a patch is a merge patch.
    pub async fn send(&self, verb: Verb, target: &str, body: Value) -> Result<(), Status> {
        let path = match RESOURCES.iter().find(|(_, plural)| target.starts_with(plural)) {
            Some(("", _)) => format!("/api/v1/namespaces/default/{target}"),
            Some((group, _)) => format!("/apis/{group}/v1/namespaces/default/{target}"),
            None => format!("/api/v1/{target}"),
        };
        let content_type = if verb == Verb::Patch { "application/merge-patch+json" } else { "application/json" };
        let body = body.to_string().into();
        let outcome = self.call(Call { user: superuser(), verb, path, content_type, body, fence: None }).await;
        // The state shows the write by then.
        sleep(Duration::from_millis(1)).await;
        outcome.map(drop)
    }

    pub async fn until(&self, holds: impl FnMut(&State) -> bool) {
        self.state.subscribe().wait_for(holds).await.expect("the world exists");
    }
}

pub fn is_write(call: &Call) -> bool {
    call.verb != Verb::Get && !call.path.contains("/events")
}

/// Waits for a random time below `limit`, and more often for a short one.
pub async fn pause(limit: Duration) {
    sleep(limit.mul_f64(rand::random::<f64>().powi(3))).await;
}

pub fn image(pod: &Value) -> &str {
    pod["spec"]["containers"][0].text(&["image"])
}

pub fn phase(pod: &Value) -> &str {
    pod.text(&["status", "phase"])
}

pub fn has_ended(pod: &Value) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

pub fn has_condition(object: &Value, name: &str) -> bool {
    object.list(&["status", "conditions"]).iter().any(|found| found["type"] == name && found["status"] == "True")
}

pub fn serves(pod: &Value) -> bool {
    has_condition(pod, "Ready") && !pod.is_being_deleted()
}
