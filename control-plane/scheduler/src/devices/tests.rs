//! Tests that schedule pods with ResourceClaims as the scheduler does. The plugins' asynchronous tasks write the claims to a fake API that
//! is backed by a map.

mod choices;
mod random;

use std::collections::BTreeMap;
use std::sync::Arc;

use api_client::devices::{allocated_devices, allocation, consumers};
use api_client::{Backend, Call, Client, EventRecorder, Informers, User, Verb, WatchStream};
use api_machinery::Status;
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::*;
use crate::framework::{Handle, Task};
use crate::pod_info::PodInfo;
use crate::state::{Decision, State};

/// The fake API's store of ResourceClaims, with optimistic concurrency.
#[derive(Default)]
struct Store {
    claims: BTreeMap<String, Value>,
    revision: u64,
    /// The changes that the informer has not delivered yet.
    unseen: Vec<Change<ResourceClaim>>,
    /// If set, the next status write times out. The value says whether it is committed anyway.
    times_out: Option<bool>,
    pod_status: Value,
}

impl Store {
    fn put(&mut self, mut claim: Value) -> Value {
        self.revision += 1;
        claim["metadata"]["resourceVersion"] = self.revision.to_string().into();
        self.unseen.push(applied(claim.clone()));
        let name = claim["metadata"]["name"].as_str().unwrap();
        self.claims.insert(name.to_owned(), claim.clone());
        claim
    }

    fn delete(&mut self, name: &str) {
        let old = self.claims.remove(name);
        self.unseen.extend(old.map(|old| Change::Deleted(object(old))));
    }

    fn call(&mut self, call: &Call) -> Result<Value, Status> {
        let mut body: Value = serde_json::from_slice(&call.body).unwrap_or_default();
        let Some((_, rest)) = call.path.split_once("/resourceclaims") else {
            if call.path.contains("/pods/") {
                self.pod_status = body["status"].clone();
            }
            return Ok(body);
        };
        if call.verb == Verb::Post {
            return Ok(self.put(body));
        }
        let name = rest.split('/').nth(1).unwrap();
        let stored = self.claims.get(name).cloned();
        let stored = stored.ok_or_else(Status::no_such_path)?;
        if call.verb == Verb::Delete {
            self.delete(name);
        }
        if call.verb != Verb::Put {
            return Ok(stored);
        }
        if body["metadata"]["resourceVersion"] != stored["metadata"]["resourceVersion"] {
            return Err(Status::conflict("", "resourceclaims", name, "changed"));
        }
        if rest.ends_with("/status") {
            body["spec"] = stored["spec"].clone();
        }
        let Some(is_committed) = self.times_out.take_if(|_| rest.ends_with("/status")) else {
            return Ok(self.put(body));
        };
        if is_committed {
            self.put(body);
        }
        Err(Status::timeout("no answer", 0))
    }
}

#[derive(Default)]
struct Api(Mutex<Store>);

#[dyn_async::dyn_async]
impl Backend for Api {
    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        let answer = self.0.lock().call(&call)?;
        Ok(answer.to_string().into())
    }

    fn watch(&self, _: &str, _: &str) -> Result<WatchStream, Status> {
        Ok(futures::stream::pending().boxed())
    }
}

fn object<K: DeserializeOwned>(value: Value) -> Arc<K> {
    let text = value.to_string();
    Arc::new(serde_json::from_value(value).unwrap_or_else(|error| panic!("{error}: {text}")))
}

fn applied<K: DeserializeOwned>(new: Value) -> Change<K> {
    let new = object(new);
    Change::Applied { old: None, new }
}

fn merged(mut value: Value, change: Value) -> Value {
    json_patch::merge(&mut value, &change);
    value
}

/// Builds a ResourceClaim's device request for the DeviceClass `gpu`, with the fields in `change` merged into its `exactly`.
fn exactly(name: &str, change: Value) -> Value {
    json!({"name": name, "exactly": merged(json!({"deviceClassName": "gpu"}), change)})
}

fn pod(name: &str, claims: &[&str], change: Value) -> Arc<PodInfo> {
    let claims: Vec<_> = claims.iter().map(|name| json!({"name": name, "resourceClaimName": name})).collect();
    let pod = json!({"metadata": {"namespace": "ns", "name": name, "uid": name},
        "spec": {"containers": [{"name": "c"}], "resourceClaims": claims}});
    Arc::new(PodInfo::new(object(merged(pod, change))))
}

/// A test scheduler whose cluster has the nodes `a` and `b` and the DeviceClass `gpu`.
struct World {
    state: State,
    api: Arc<Api>,
    handle: Handle,
    now: Instant,
}

impl World {
    fn new() -> Self {
        Self::over(Arc::default())
    }

    fn over(api: Arc<Api>) -> Self {
        let client = Client::new(api.clone(), User::component("scheduler"));
        let handle = Handle {
            args: Arc::default(),
            recorder: EventRecorder::start(client.clone(), "scheduler"),
            informers: Informers::new(api.clone()),
            pre_binds: Arc::default(),
            client,
        };
        let mut world = Self { state: State::default(), api, handle, now: Instant::now() };
        for name in ["a", "b"] {
            world.node(name, json!({}));
        }
        world.class("gpu", json!({}));
        world
    }

    fn node(&mut self, name: &str, allocatable: Value) {
        let allocatable = merged(json!({"pods": "1000"}), allocatable);
        let node =
            json!({"metadata": {"name": name, "labels": {"host": name}}, "status": {"allocatable": allocatable}});
        self.state.cluster.set_node(object(node));
    }

    fn wake(&mut self, events: ClusterEvents) {
        self.state.queue.wake(events, self.now);
        for (pod, events) in std::mem::take(&mut self.state.cluster.woken) {
            self.state.queue.wake_pod(&pod, events, self.now);
        }
    }

    fn class(&mut self, name: &str, spec: Value) {
        let class = applied(json!({"metadata": {"name": name}, "spec": spec}));
        let events = class_changed(&mut self.state.cluster, &class);
        self.wake(events);
    }

    /// Adds a ResourceSlice to the test's cluster. By default it is on the node `a`, and is the only slice of a pool that is also called
    /// `name`. `change` is merged into that default spec.
    fn slice(&mut self, name: &str, change: Value) {
        let pool = json!({"name": name, "generation": 1, "resourceSliceCount": 1});
        let spec = merged(json!({"driver": "example.com", "nodeName": "a", "pool": pool}), change);
        let slice = applied(json!({"metadata": {"name": name}, "spec": spec}));
        let events = slice_changed(&mut self.state.cluster, &slice);
        self.wake(events);
    }

    fn claim(&mut self, name: &str, devices: Value) {
        let claim = json!({"metadata": {"namespace": "ns", "name": name, "uid": name}, "spec": {"devices": devices}});
        self.api.0.lock().put(claim);
        self.see(usize::MAX);
    }

    /// Delivers the next `count` changes from the informer.
    fn see(&mut self, count: usize) {
        let mut store = self.api.0.lock();
        let count = count.min(store.unseen.len());
        let changes: Vec<_> = store.unseen.drain(..count).collect();
        drop(store);
        for change in changes {
            let events = claim_changed(&mut self.state.cluster, &change);
            self.wake(events);
        }
    }

    fn stored(&self, name: &str) -> Arc<ResourceClaim> {
        object(self.api.0.lock().claims[name].clone())
    }

    fn change(&mut self, name: &str, change: Value) {
        let changed = merged(self.api.0.lock().claims[name].clone(), change);
        self.api.0.lock().put(changed);
    }

    async fn run(&self, tasks: Vec<Task>) -> Option<String> {
        for task in tasks {
            if let Err(error) = task(self.handle.clone()).await {
                return Some(error.to_string());
            }
        }
        None
    }

    /// Runs the scheduling cycle of the next pod that becomes ready within a minute. Returns its node, or why there is none.
    async fn next(&mut self) -> Option<String> {
        self.now += std::time::Duration::from_secs(60);
        let outcome = match self.state.decide(self.now)? {
            Decision::Bind { waiting, node, tasks } => {
                let failure = self.run(tasks.into_iter().map(|(_, task)| task).collect()).await;
                if failure.is_some() {
                    self.state.forget(&waiting.pod, &node);
                }
                failure.unwrap_or(node)
            }
            Decision::ResizeFits(_) => unreachable!("no pod is resized"),
            Decision::Wait(_, failure) => {
                assert_eq!(self.run(Vec::from_iter(failure.task)).await, None);
                let message = failure.error.to_string();
                let end = message.find(", preemption: ").or(message.find(" preemption: "));
                message[..end.unwrap_or(message.len())].replace("0/2 nodes are available: ", "")
            }
        };
        self.see(usize::MAX);
        Some(outcome)
    }

    async fn schedule(&mut self, pod: Arc<PodInfo>) -> String {
        pod_changed(&mut self.state.cluster, &Change::Applied { old: None, new: pod.pod.clone() });
        self.state.queue.add(pod, self.now);
        self.next().await.expect("a decision")
    }

    /// Schedules a pod with its own claim for `devices`. Returns `NODE: REQUEST=DEVICE …`, or why it got no devices.
    async fn ask(&mut self, devices: Value) -> String {
        let name = format!("c{}", self.api.0.lock().claims.len());
        self.claim(&name, devices);
        let pod = pod(&name, &[&name], json!({}));
        let outcome = self.schedule(pod.clone()).await;
        self.state.queue.remove(&pod.key);
        let claim = self.stored(&name);
        let Some(allocation) = allocation(&claim) else {
            return outcome;
        };
        let devices = allocated_devices(allocation).iter().map(|d| format!(" {}={}", d.request, d.device));
        format!("{outcome}:{}", devices.collect::<String>())
    }
}

fn one_device() -> Value {
    json!({"requests": [exactly("r", json!({}))]})
}

const NO_DEVICES: &str = "2 cannot allocate all claims. still not schedulable";

#[tokio::test]
async fn pod_is_retried_when_its_missing_claim_device_class_or_resource_slice_appears() {
    let mut world = World::new();
    let outcome = world.schedule(pod("p", &["c"], json!({}))).await;
    assert_eq!(outcome, "could not find ResourceClaim \"ns/c\".");
    world.claim("other", one_device());
    assert_eq!(world.next().await, None, "not its claim");
    world.claim("c", json!({"requests": [exactly("r", json!({"deviceClassName": "new"}))]}));
    assert_eq!(world.next().await.unwrap(), "request r: device class new does not exist.");
    world.class("new", json!({}));
    assert_eq!(world.next().await.unwrap(), NO_DEVICES);
    world.slice("s", json!({"nodeName": "b", "devices": [{"name": "d"}]}));
    assert_eq!(world.next().await.unwrap(), "b");
    assert_eq!(world.schedule(pod("sharing", &["c"], json!({}))).await, "b");
    assert_eq!(consumers(&world.stored("c")).len(), 2);
    assert_eq!(world.schedule(pod("q", &["other"], json!({}))).await, NO_DEVICES);
    world.change("c", json!({"status": null}));
    world.see(1);
    assert_eq!(world.next().await.unwrap(), "b");
}

#[tokio::test]
async fn pod_waits_for_its_generated_claims_without_reporting_a_failure() {
    let mut world = World::new();
    world.slice("s", json!({"devices": [{"name": "d"}]}));
    let spec = json!({"spec": {"resourceClaims": [{"name": "x", "resourceClaimTemplateName": "t"}]}});
    let status = json!({"status": {"resourceClaimStatuses": [{"name": "x", "resourceClaimName": "c"}]}});
    for change in [spec.clone(), merged(spec, status)] {
        world.state.queue.add(pod("p", &[], change), world.now);
        assert_eq!(world.next().await, None);
    }
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true});
    let metadata = json!({"namespace": "ns", "name": "c", "ownerReferences": [owner]});
    world.api.0.lock().put(json!({"metadata": metadata, "spec": {"devices": one_device()}}));
    world.see(1);
    assert_eq!(world.next().await.unwrap(), "a");
}

#[tokio::test]
async fn claim_is_deallocated_when_its_devices_are_on_a_node_that_the_pod_cannot_use() {
    let mut world = World::new();
    world.slice("s", json!({"devices": [{"name": "d"}]}));
    world.slice("t", json!({"nodeName": "b", "devices": [{"name": "d"}]}));
    world.claim("c", one_device());
    let on = |node: &str| json!({"spec": {"nodeSelector": {"host": node}}});
    assert_eq!(world.schedule(pod("p", &["c"], on("a"))).await, "a");
    let outcome = world.schedule(pod("q", &["c"], on("b"))).await;
    assert!(outcome.ends_with("not available on the node. still not schedulable"), "{outcome}");
    world.change("c", json!({"status": {"reservedFor": null}}));
    world.see(1);
    assert!(world.next().await.unwrap().ends_with("deallocation of ResourceClaim completed"));
    assert_eq!(world.next().await.unwrap(), "b");
}

#[tokio::test]
async fn device_that_fails_to_attach_is_deallocated() {
    let mut world = World::new();
    let device = json!({"name": "d", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]});
    world.slice("s", json!({"devices": [device]}));
    world.claim("c", one_device());
    let pod = pod("p", &["c"], json!({}));
    world.state.queue.add(pod.clone(), world.now);
    let Some(Decision::Bind { mut tasks, .. }) = world.state.decide(world.now) else {
        panic!("not placed");
    };
    assert!(futures::poll!(tasks.remove(0).1(world.handle.clone())).is_pending());
    let state = |world: &World, timeout: u64| {
        let later = k8s_openapi::jiff::Timestamp::now() + std::time::Duration::from_secs(10);
        BindingState::of(&world.stored("c"), std::time::Duration::from_secs(timeout), later)
    };
    assert_eq!([state(&world, 6000), state(&world, 1)], [BindingState::Pending, BindingState::TimedOut]);
    let report = |kind: &str| {
        let condition = json!({"type": kind, "status": "True", "reason": "R", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        json!({"status": {"devices": [{"driver": "example.com", "pool": "s", "device": "d", "conditions": [condition]}]}})
    };
    world.change("c", report("Attached"));
    assert_eq!(state(&world, 1), BindingState::Ready);
    world.change("c", report("Broken"));
    world.see(usize::MAX);
    world.state.forget(&pod, "a");
    assert!(world.schedule(pod).await.ends_with("deallocation of ResourceClaim completed"));
    world.slice("z", json!({"devices": [{"name": "plain"}]}));
    assert_eq!(world.next().await.unwrap(), "a");
    assert_eq!(allocated_devices(allocation(&world.stored("c")).unwrap())[0].device, "plain");
}

#[tokio::test]
async fn extended_resource_that_no_node_advertises_is_allocated_from_a_device_class() {
    let mut world = World::new();
    world.slice("s", json!({"devices": [{"name": "d0"}, {"name": "d1"}]}));
    let asking = |name: &str, resource: &str| {
        let container = json!({"name": "c", "resources": {"requests": {resource: "1"}}});
        pod(name, &[], json!({"spec": {"containers": [container]}}))
    };
    let first = asking("p", "example.com/gpu");
    assert_eq!(world.schedule(first.clone()).await, "2 Insufficient example.com/gpu.");
    world.class("gpu", json!({"extendedResourceName": "example.com/gpu"}));
    assert_eq!(world.next().await.unwrap(), "a");
    let status = world.api.0.lock().pod_status["extendedResourceClaimStatus"].clone();
    assert_eq!(status["requestMappings"][0]["requestName"], "container-0-request-0");
    assert_eq!(consumers(&world.stored(status["resourceClaimName"].as_str().unwrap())).len(), 1);

    // Its binding has failed.
    world.state.forget(&first, "a");
    assert!(world.schedule(first).await.ends_with("deletion of ResourceClaim completed"));
    assert_eq!(world.next().await.unwrap(), "a");
    assert_eq!(world.schedule(asking("q", "deviceclass.resource.kubernetes.io/gpu")).await, "a");
    assert_eq!(world.schedule(asking("r", "example.com/gpu")).await, NO_DEVICES);
    world.node("b", json!({"example.com/gpu": "1"}));
    world.wake(ClusterEvents::NODE_ALLOCATABLE);
    assert_eq!(world.next().await.unwrap(), "b");
    assert_eq!(world.api.0.lock().claims.len(), 2);
}
