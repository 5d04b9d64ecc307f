//! The checkers. Each one takes the history of a run and reports its violations. They are pure, and know nothing of servers, clocks or
//! faults.

mod acknowledged;
mod addresses;
mod agree;
mod append;
pub mod available;
mod eviction;
mod fence;
mod lease;
mod linear;
pub mod recovery;
mod replay;
mod revision;
mod search;
pub mod serving;
mod state;
mod status;
#[cfg(test)]
mod testing;
mod volumes;
mod watch;

use crate::cluster::Level;
use crate::history::History;

/// The result of one checker.
pub struct Verdict {
    pub checker: &'static str,
    /// The property that holds if the checker finds no violation.
    pub promise: &'static str,
    /// The number of items that the checker examined.
    pub looked_at: usize,
    pub violations: Vec<String>,
    /// The number of objects for which the checker reached its limits before it could decide whether their history is valid.
    pub undecided: usize,
}

impl Verdict {
    pub fn in_words(&self) -> String {
        match (self.violations.len(), self.undecided) {
            (0, 0) => "holds".to_owned(),
            (0, undecided) => format!("holds, {undecided} objects undecided"),
            (violations, _) => format!("VIOLATED, {violations} times"),
        }
    }
}

/// The violations that a checker found. Violations beyond the reporting limit are only counted.
#[derive(Default)]
pub struct Findings {
    pub looked_at: usize,
    pub undecided: usize,
    violations: Vec<String>,
    more: usize,
}

const MAX_SHOWN: usize = 20;

impl Findings {
    pub fn add(&mut self, what: impl FnOnce() -> String) {
        if self.violations.len() < MAX_SHOWN {
            self.violations.push(what());
        } else {
            self.more += 1;
        }
    }

    pub fn finish(mut self, checker: &'static str, promise: &'static str) -> Verdict {
        if self.more > 0 {
            self.violations.push(format!("and {} more", self.more));
        }
        Verdict { checker, promise, looked_at: self.looked_at, violations: self.violations, undecided: self.undecided }
    }

    #[cfg(test)]
    pub fn texts(&self) -> &[String] {
        &self.violations
    }
}

type Check = fn(&History) -> Findings;

/// The table of checkers, each with its name, the property that it checks, and its function.
const CHECKERS: &[(&str, &str, Check)] = &[
    (
        "linearizable",
        "registers, pairs and lists behave as if each call happened at one moment between its begin and its end",
        linear::check,
    ),
    (
        "appends",
        "no acknowledged element of a list is lost, doubled or out of order, no read misses one",
        append::check,
    ),
    (
        "replay",
        "every acknowledged write is in the store's history, at its revision, once; every read shows that history's state",
        replay::check,
    ),
    (
        "revisions",
        "no response is older than what was answered before the call began, whichever member was asked",
        revision::check,
    ),
    (
        "watches",
        "watchers get every event once, in order, whole revisions together, and go on where they stopped",
        watch::check,
    ),
    ("leases", "no key goes before its lease was due, none stays, keys of a lease go together", lease::check),
    ("fence", "only who leads writes what is fenced", fence::check),
    ("members", "all members are there at the end, with the same hash and the same history", agree::check),
];

/// The checkers for test runs against the Kubernetes API, each with its name, the property that it checks, and its function. They rely only
/// on resourceVersions, and need no other information from the store.
const OF_CLUSTERS: &[(&str, &str, Check)] = &[
    (
        "linearizable",
        "objects behave as if each call happened at one moment between its begin and its end",
        linear::check,
    ),
    (
        "acknowledged",
        "every acknowledged write was seen by watchers, at its resourceVersion, once",
        acknowledged::check,
    ),
    (
        "revisions",
        "no resourceVersion is older than what was answered before the call began, whichever master was asked",
        revision::check,
    ),
    (
        "watches",
        "watchers get every event once, in order, and go on at another master where they stopped",
        watch::check,
    ),
    (
        "convergence",
        "masters are back, Deployment and StatefulSet are as asked, no pod was bound to two nodes or ran twice at a time",
        agree::check,
    ),
];

/// The checkers for runs with real nodes, each with its name and a description of the property that it checks. In those runs, database pods
/// log what they do with their volumes.
const OF_NODES: &[(&str, &str, Check)] = &[
    (
        "volumes",
        "what a database acknowledged is there when its volume is opened again, and only one pod on one node writes to it",
        volumes::check,
    ),
    (
        "recovery",
        "60 s after the last fault every pod reaches every pod, Service and name, and a new pod starts; a lost quorum, a full disk or a lost link shows in its machine's health within 10 s",
        recovery::check,
    ),
    (
        "eviction",
        "a node that runs short evicts in upstream's order and no more than it must, stays Ready, and takes new pods afterwards",
        eviction::check,
    ),
    (
        "serving",
        "while a part fails, healthy nodes stay Ready and a load balancer's address is served again within 60 s; without masters it does not move",
        serving::check,
    ),
    (
        "convergence",
        "masters and nodes are back, every pod runs with its claims bound; once all is deleted, no volume and no mount is left",
        agree::check,
    ),
];

pub fn all(level: Level, history: &History) -> Vec<Verdict> {
    let checkers = match level {
        Level::Store => CHECKERS,
        Level::Cluster | Level::Operations => OF_CLUSTERS,
        Level::Nodes => OF_NODES,
    };
    let run = |(name, promise, check): &(&'static str, &'static str, Check)| check(history).finish(name, promise);
    let verdicts = checkers.iter().map(run);
    verdicts.chain(addresses::verdict(history)).chain(status::verdict(history)).collect()
}
