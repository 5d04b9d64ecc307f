//! A member with wrong data, before its repair. It runs no Raft, so it cannot vote, and it leaves its data as it is. It
//! listens until a leader with a healthy majority finds it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::Error;
use crate::peer::{Kind, PeerListener, Peers, Reply, Service, serve_all};
use crate::raft::query::{Condition, LogSummary, Query, RepairOrder, Report, json};

const FIRST_ADVICE: Duration = Duration::from_secs(15);
const ADVICE_PERIOD: Duration = Duration::from_secs(60);

/// Who has called lately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contact {
    Nobody,
    Member,
    /// A leader of version 0.3 or older, which cannot repair.
    OldLeader,
}

struct Waiting {
    report: Report,
    /// A vote that the member gave, and has forgotten, can elect nobody after this.
    votes_expire: Instant,
    contact: Mutex<Contact>,
    orders: mpsc::Sender<RepairOrder>,
}

/// Waits for a leader's order. Meanwhile `goes_on` is asked from time to time; none once it says no.
pub async fn await_leader(
    listeners: Vec<Box<dyn PeerListener>>,
    peers: &Arc<Peers>,
    report: Report,
    mut goes_on: impl FnMut(Contact) -> bool,
) -> Option<RepairOrder> {
    let (orders, mut ordered) = mpsc::channel(1);
    let votes_expire = Instant::now() + peers.timers.vote_timeout();
    let waiting = Arc::new(Waiting {
        report,
        votes_expire,
        contact: Mutex::new(Contact::Nobody),
        orders,
    });
    let service: Arc<dyn Service> = waiting.clone();
    let mut servers = serve_all(listeners, peers, &service);
    let mut period = peers.timers.vote_timeout() + FIRST_ADVICE;
    let order = loop {
        match timeout(period, ordered.recv()).await {
            Ok(order) => break order,
            Err(_)
                if goes_on(std::mem::replace(
                    &mut *waiting.contact.lock(),
                    Contact::Nobody,
                )) =>
            {
                period = ADVICE_PERIOD
            }
            Err(_) => break None,
        }
    };
    servers.shutdown().await;
    order
}

#[async_trait]
impl Service for Waiting {
    async fn call(&self, from: u64, kind: Kind, body: Bytes) -> Reply {
        let mut contact = self.contact.lock();
        *contact = (*contact).max(if kind == Kind::Append {
            Contact::OldLeader
        } else {
            Contact::Member
        });
        match Query::parse(from, kind, &body) {
            Some(Query::Report) => json(&self.report),
            Some(Query::Log) if Instant::now() >= self.votes_expire => json(&LogSummary {
                condition: Condition::AwaitsRepair,
                ..LogSummary::default()
            }),
            Some(Query::Repair(order)) => json(&self.orders.try_send(order).is_ok()),
            _ => Err(Error::Corrupt),
        }
    }

    fn closed(&self, _: u64) {}
}
