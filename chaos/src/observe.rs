//! Observes a run from outside: which member leads, and which fault was injected when.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use bench::{Client, says_it_leads};
use serde::Serialize;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Api, Cluster, Level, connect, leader};
use crate::history::{Exhaustion, Recovery, Symptom};

/// The interval at which members are asked for the leader, which is also the timeout of that request.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);

/// A fault and how long it lasted.
#[derive(Clone, Debug, Serialize)]
pub struct FaultRecord {
    pub from: Duration,
    pub to: Duration,
    pub text: String,
}

/// The leader at one moment, according to the member with the highest term.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Observation {
    pub at: Duration,
    pub leader: Option<usize>,
    pub term: u64,
}

#[derive(Default)]
pub struct Observed {
    pub leader: Option<usize>,
    pub looks: Vec<Observation>,
    pub notes: Vec<FaultRecord>,
    /// When the last fault ended.
    pub healed: Duration,
    pub symptoms: Vec<Symptom>,
    pub recoveries: Vec<Recovery>,
    pub exhaustions: Vec<Exhaustion>,
    pub partial_failures: Vec<crate::history::PartialFailure>,
}

impl Observed {
    fn add(&mut self, look: Observation) {
        self.leader = look.leader.or(self.leader);
        let same = |last: &Observation| (last.leader, last.term) == (look.leader, look.term);
        if !self.looks.last().is_some_and(same) {
            self.looks.push(look);
        }
    }
}

/// The connection that is used to ask one member for its Raft term and whether it is the leader.
enum Source {
    Store { url: String, client: Box<Option<Client>> },
    Master { name: String, api: Box<Api> },
}

impl Source {
    async fn ask(&mut self) -> Result<(u64, bool)> {
        match self {
            Self::Store { url, client } => {
                let client = match client.as_mut() {
                    Some(client) => client,
                    None => client.insert(connect(url).await?),
                };
                let status = client.status().await?;
                Ok((status.raft_term, says_it_leads(&status)))
            }
            Self::Master { name, api } => {
                let (term, leads) = leader(api, RESPONSE_TIMEOUT).await?;
                Ok((term, leads.as_ref() == Some(name)))
            }
        }
    }

    fn forget(&mut self) {
        if let Self::Store { client, .. } = self {
            **client = None;
        }
    }
}

fn sources(cluster: &Cluster) -> Result<Vec<Source>> {
    let source = |(number, url): (usize, String)| match cluster.level() {
        Level::Store => Ok(Source::Store { url, client: Box::default() }),
        _ => Ok(Source::Master { name: cluster.members[number].name.clone(), api: Box::new(cluster.api(number)?) }),
    };
    cluster.urls().into_iter().enumerate().map(source).collect()
}

/// Starts a task that polls the members for the leader until it is aborted.
pub fn watch_leader(cluster: &Cluster, start: Instant, observed: Rc<RefCell<Observed>>) -> Result<JoinHandle<()>> {
    let mut sources = sources(cluster)?;
    Ok(tokio::task::spawn_local(async move {
        loop {
            let mut newest: (u64, Option<usize>) = (0, None);
            for (number, source) in sources.iter_mut().enumerate() {
                let Ok(Ok((term, leads))) = timeout(RESPONSE_TIMEOUT, source.ask()).await else {
                    source.forget();
                    continue;
                };
                let leads = leads.then_some(number);
                if term > newest.0 {
                    newest = (term, leads);
                } else if term == newest.0 {
                    newest.1 = newest.1.or(leads);
                }
            }
            observed.borrow_mut().add(Observation { at: start.elapsed(), leader: newest.1, term: newest.0 });
            sleep(POLL_INTERVAL).await;
        }
    }))
}
