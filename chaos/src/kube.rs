//! The workload at the Kubernetes level: objects with watchers, a Deployment and a StatefulSet that are scaled and updated, Jobs, and fake
//! nodes that report their pods as running. It records the history in the same format as the store workload, with an object's
//! resourceVersion as its revision.

mod end;
mod jobs;
mod masters;
mod objects;
mod pods;
mod watcher;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use bench::Kubeconfig;
use testbed::Random;
use tokio::task::JoinSet;

use crate::cluster::{Api, Cluster};
use crate::failover::node;
use crate::history::Event;
use crate::load::{Pace, Shared};

pub use end::collect;
use masters::Masters;

/// The timeout of one request.
const CALL_LIMIT: Duration = Duration::from_secs(4);
const WATCHERS: u32 = 4;
/// The names of the fake nodes. There are several, so that the test can detect a pod that is bound to two different nodes.
const NODES: [&str; 3] = ["fake-1", "fake-2", "fake-3"];

/// The state that the chaos test's Kubernetes API clients share. Its field `shared` holds the state that the test's etcd API clients use
/// too.
pub struct Kube {
    pub shared: Rc<Shared>,
    masters: Vec<Kubeconfig>,
    /// All watch events that any watcher has received, by revision.
    events: RefCell<BTreeMap<i64, Event>>,
    /// For each pod, the names of the nodes to which it was seen to be bound.
    bindings: RefCell<BTreeMap<String, Vec<String>>>,
    objects: objects::Objects,
    /// The UIDs of the running pods, by pod name. If two pods with the same name run at the same time, the name is recorded in the field
    /// `twice`.
    running: RefCell<BTreeMap<String, String>>,
    twice: RefCell<Vec<String>>,
    /// Whether the fake nodes should stop.
    stopping_pods: Cell<bool>,
}

impl Kube {
    pub fn new(shared: Rc<Shared>, cluster: &Cluster) -> Result<Self> {
        let masters = cluster.serving().map(|number| cluster.kubeconfig(number));
        Ok(Self {
            shared,
            masters: masters.collect::<Result<_>>()?,
            events: RefCell::default(),
            bindings: RefCell::default(),
            objects: objects::Objects::default(),
            running: RefCell::default(),
            twice: RefCell::default(),
            stopping_pods: Cell::new(false),
        })
    }

    fn api(&self, number: usize) -> Api {
        Api::new(self.masters[number].clone())
    }
}

/// The running tasks of the workload. Clients end when they are told to, and watchers once they have seen the last revision.
pub struct Working {
    pub clients: JoinSet<()>,
    pub watchers: JoinSet<()>,
    pub node: JoinSet<()>,
}

pub async fn start(kube: &Rc<Kube>, pace: Pace, random: &Random) -> Result<Working> {
    let mut api = kube.api(0);
    for name in NODES {
        node::make(&mut api, name).await?;
    }
    pods::create(&mut api).await?;
    let mut working = Working { clients: JoinSet::new(), watchers: JoinSet::new(), node: JoinSet::new() };
    let pause = Duration::from_secs_f64(f64::from(pace.clients) / pace.rate);
    for number in 0..pace.clients {
        let masters = Masters::new(kube.clone(), number, random.fork(u64::from(number)));
        working.clients.spawn_local(objects::run(masters, pause));
    }
    let masters = Masters::new(kube.clone(), pace.clients, random.fork(500));
    working.clients.spawn_local(pods::change(masters));
    let masters = Masters::new(kube.clone(), pace.clients + 3, random.fork(503));
    working.clients.spawn_local(jobs::make(masters));
    let masters = Masters::new(kube.clone(), pace.clients + 1, random.fork(501));
    working.node.spawn_local(pods::run_node(masters));
    let masters = Masters::new(kube.clone(), pace.clients + 2, random.fork(502));
    working.node.spawn_local(pods::beat(masters));
    for number in 0..WATCHERS {
        let masters = Masters::new(kube.clone(), number, random.fork(1000 + u64::from(number)));
        working.watchers.spawn_local(watcher::run(masters, number));
    }
    Ok(working)
}
