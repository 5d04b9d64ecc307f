//! Simulated kubelets. Each renews its Lease, watches its pods, reports new ones as Ready, and deletes those that terminate.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use hyper::Method;
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{Client, Verb};
use super::objects;
use crate::connection::PROTOBUF;
use crate::messages::{ObjectMeta, Pod, PodList, WatchEvent, decode};
use crate::watch_events::WatchEvents;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const WATCH_BACKOFF: Duration = Duration::from_secs(1);

pub struct Kubelets {
    pub client: Client,
    /// The number of pods that are currently running.
    pub running: AtomicUsize,
    /// The number of pods that have ever started.
    pub started: AtomicU32,
    /// The first error that any task of the simulated kubelets has returned.
    failure: Mutex<Option<anyhow::Error>>,
    pub stop: CancellationToken,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Running,
    Stopped,
}

impl Kubelets {
    pub fn new(client: Client) -> Arc<Self> {
        Arc::new(Self {
            client,
            running: AtomicUsize::new(0),
            started: AtomicU32::new(0),
            failure: Mutex::new(None),
            stop: CancellationToken::new(),
        })
    }

    /// Runs a task until the fleet stops.
    pub fn spawn(self: &Arc<Self>, task: impl Future<Output = Result<()>> + Send + 'static) {
        let all = self.clone();
        tokio::spawn(async move {
            if let Some(Err(error)) = all.stop.run_until_cancelled(task).await {
                all.failure.lock().get_or_insert(error);
            }
        });
    }

    /// Fails with the first error that any task of the simulated kubelets has returned, if there is one.
    pub fn check(&self) -> Result<()> {
        self.failure.lock().take().map_or(Ok(()), Err)
    }

    /// Registers a node, and keeps it alive.
    pub async fn join(self: &Arc<Self>, number: usize) -> Result<()> {
        let name = format!("fake-{number:05}");
        self.client.write(number, Verb::Create, "/api/v1/nodes", objects::node(&name, number)).await?;
        self.client.write(number, Verb::Create, LEASES, objects::lease(&name)).await?;
        self.spawn(self.clone().renew(number, name.clone()));
        let kubelet = Kubelet { all: self.clone(), number, pods: HashMap::new() };
        self.spawn(kubelet.run(name));
        Ok(())
    }

    async fn renew(self: Arc<Self>, number: usize, name: String) -> Result<()> {
        // Spread over the interval.
        sleep(RENEW_INTERVAL / 1000 * (number % 1000) as u32).await;
        let path = format!("{LEASES}/{name}");
        loop {
            self.client.write(number, Verb::MergePatch, &path, objects::lease(&name)).await?;
            sleep(RENEW_INTERVAL).await;
        }
    }
}

struct Kubelet {
    all: Arc<Kubelets>,
    number: usize,
    pods: HashMap<String, State>,
}

impl Kubelet {
    /// Lists and watches the node's pods, and starts over whenever the server ends the watch.
    async fn run(mut self, node: String) -> Result<()> {
        let connection = self.all.client.connection(self.number).accepting(PROTOBUF);
        let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
        loop {
            let list: PodList = decode(&connection.get(&format!("{path}&resourceVersion=0")).await?)?;
            let mut gone: HashSet<String> = self.pods.keys().cloned().collect();
            for pod in list.items {
                gone.remove(&pod.metadata.name);
                self.sync(pod.metadata);
            }
            gone.iter().for_each(|name| self.forget(name));
            let watch =
                format!("{path}&watch=1&timeoutSeconds=3000&resourceVersion={}", list.metadata.resource_version);
            let response = connection.accepting_gzip().send(Method::GET, &watch, "", Bytes::new()).await?;
            let accepted = response.status().is_success();
            let mut events = WatchEvents::new(response);
            while accepted && let Some(event) = events.next_protobuf::<WatchEvent>().await? {
                let pod = || decode::<Pod>(&event.object.raw);
                match event.r#type.as_str() {
                    "ADDED" | "MODIFIED" => self.sync(pod()?.metadata),
                    "DELETED" => self.forget(&pod()?.metadata.name),
                    _ => break,
                }
            }
            self.all.client.retries.fetch_add(1, Ordering::Relaxed);
            sleep(WATCH_BACKOFF).await;
        }
    }

    fn sync(&mut self, pod: ObjectMeta) {
        let wanted = pod.deletion_timestamp.map_or(State::Running, |_| State::Stopped);
        if self.pods.get(&pod.name) == Some(&wanted) {
            return;
        }
        self.forget(&pod.name);
        let (verb, suffix, body) = match wanted {
            State::Running => {
                self.all.running.fetch_add(1, Ordering::Relaxed);
                let number = self.all.started.fetch_add(1, Ordering::Relaxed);
                (Verb::StrategicPatch, "/status", objects::running(number))
            }
            State::Stopped => (Verb::Delete, "?gracePeriodSeconds=0", String::new()),
        };
        let path = format!("/api/v1/namespaces/{}/pods/{}{suffix}", pod.namespace, pod.name);
        self.pods.insert(pod.name, wanted);
        let (all, number) = (self.all.clone(), self.number);
        self.all.spawn(async move { all.client.write(number, verb, &path, body).await });
    }

    fn forget(&mut self, pod: &str) {
        if self.pods.remove(pod) == Some(State::Running) {
            self.all.running.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
