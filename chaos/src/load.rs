//! The workload that runs directly against the store: several kinds of clients, and watchers. All of them record their operations in the
//! history.
//!
//! This module must not depend on the injected faults: a client only sees calls that fail or get no response.

mod caller;
mod election;
mod leases;
mod objects;
pub mod watcher;
pub mod wire;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use testbed::Random;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::history::{Gone, Nanos, Operation, Session, Value};
use caller::Caller;

/// The state that all tasks of a run share.
pub struct Shared {
    start: Instant,
    pub urls: Vec<String>,
    pub stopping: Cell<bool>,
    pub operations: RefCell<Vec<Operation>>,
    pub sessions: RefCell<Vec<Session>>,
    pub gone: RefCell<Vec<Gone>>,
    /// The revision that watchers must reach before they end, once it is known.
    pub last_revision: Cell<Option<i64>>,
    /// The counter that makes each written value unique within a run.
    values: Cell<u64>,
}

impl Shared {
    pub fn new(urls: Vec<String>) -> Self {
        Self {
            start: Instant::now(),
            urls,
            stopping: Cell::new(false),
            operations: RefCell::default(),
            sessions: RefCell::default(),
            gone: RefCell::default(),
            last_revision: Cell::new(None),
            values: Cell::new(0),
        }
    }

    pub fn now(&self) -> Nanos {
        u64::try_from(self.start.elapsed().as_nanos()).expect("a run lasts less than centuries")
    }

    pub fn value(&self) -> Value {
        let value = self.values.get() + 1;
        self.values.set(value);
        value.to_string().into()
    }
}

/// The intensity of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The number of clients that read and write the workload's test objects: registers (single keys), append-only lists and pairs of keys.
    pub clients: u32,
    /// The maximum number of calls per second, for all clients together.
    pub rate: f64,
}

/// The number of lease clients, and also the number of election candidates.
const LEASE_CLIENTS: u32 = 3;
const CANDIDATES: u32 = 2;
const WATCHERS: u32 = 6;

/// Starts all clients and watchers, and returns the clients' tasks and the watchers' tasks. Clients end once `stopping` is set, and
/// watchers once they have seen the last revision.
pub fn start(shared: &Rc<Shared>, pace: Pace, random: &Random) -> (JoinSet<()>, JoinSet<()>) {
    let mut clients = JoinSet::new();
    let objects = Rc::new(objects::Objects::default());
    let pause = Duration::from_secs_f64(f64::from(pace.clients) / pace.rate);
    for number in 0..pace.clients {
        let caller = Caller::new(shared.clone(), number, random.fork(u64::from(number)));
        clients.spawn_local(objects::run(caller, objects.clone(), pause));
    }
    let leases = Rc::new(Cell::new(0));
    for number in pace.clients..pace.clients + LEASE_CLIENTS {
        let caller = Caller::new(shared.clone(), number, random.fork(u64::from(number)));
        clients.spawn_local(leases::run(caller, leases.clone()));
    }
    let first = pace.clients + LEASE_CLIENTS;
    for number in first..first + CANDIDATES {
        let caller = Caller::new(shared.clone(), number, random.fork(u64::from(number)));
        clients.spawn_local(election::run(caller));
    }
    let mut watchers = JoinSet::new();
    for number in 0..WATCHERS {
        let random = random.fork(1000 + u64::from(number));
        watchers.spawn_local(watcher::run(shared.clone(), number, random));
    }
    (clients, watchers)
}

/// Sleeps between two calls, for a random time from 0.5 to 1.5 times `mean`.
pub async fn pause(random: &mut Random, mean: Duration) {
    sleep(mean.mul_f64(random.between(50, 150) as f64 / 100.0)).await;
}
