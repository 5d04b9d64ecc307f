//! A client of the store workload. It uses one member, switches to another after a failure, and records every call.

use std::rc::Rc;
use std::time::Duration;

use bench::Client;
use testbed::Random;
use tokio::time::{sleep, timeout};

use super::{Shared, wire};
use crate::cluster::connect;
use crate::history::{Call, Condition, Key, Operation, Outcome, Seen, Transaction, Value};

/// The timeout of one call to the store.
const CALL_LIMIT: Duration = Duration::from_secs(4);
/// The delay before trying the next member when a member is unreachable.
const RETRY: Duration = Duration::from_millis(50);
/// The mean number of calls after which a client switches to another member even though nothing has failed.
const MOVE_EVERY: u64 = 50;

pub struct Caller {
    pub shared: Rc<Shared>,
    pub random: Random,
    number: u32,
    member: usize,
    client: Option<Client>,
}

impl Caller {
    pub fn new(shared: Rc<Shared>, number: u32, mut random: Random) -> Self {
        let member = random.index(shared.urls.len());
        Self { shared, random, number, member, client: None }
    }

    pub fn stopping(&self) -> bool {
        self.shared.stopping.get()
    }

    pub fn value(&self) -> Value {
        self.shared.value()
    }

    /// Returns a connection to any reachable member, or `None` if the run ends first.
    async fn client(&mut self) -> Option<Client> {
        if self.random.below(MOVE_EVERY) == 0 {
            self.leave();
        }
        while self.client.is_none() {
            if self.stopping() {
                return None;
            }
            match connect(&self.shared.urls[self.member]).await {
                Ok(client) => self.client = Some(client),
                Err(_) => {
                    self.leave();
                    sleep(RETRY).await;
                }
            }
        }
        self.client.clone()
    }

    /// Makes the next call go to another member.
    fn leave(&mut self) {
        self.client = None;
        let step = 1 + self.random.index(self.shared.urls.len().max(2) - 1);
        self.member = (self.member + step) % self.shared.urls.len();
    }

    /// Makes a call and records it in the history. Returns `None` if the run ends before the call is made.
    pub async fn call(&mut self, call: Call) -> Option<Outcome> {
        let client = self.client().await?;
        let member = self.member;
        let invoke = self.shared.now();
        let reply = timeout(CALL_LIMIT, wire::call(&client, &call)).await;
        let done = self.shared.now();
        let outcome = match reply {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => self.unknown(format!("{error:#}")),
            Err(_) => self.unknown("no response in time".to_owned()),
        };
        self.shared.operations.borrow_mut().push(Operation {
            client: self.number,
            member,
            invoke,
            done,
            call,
            outcome: outcome.clone(),
        });
        Some(outcome)
    }

    fn unknown(&mut self, error: String) -> Outcome {
        self.leave();
        Outcome::Unknown { error }
    }

    /// Runs a transaction, and returns whether it succeeded and what it read, or `None` without a response.
    pub async fn transact(&mut self, transaction: Transaction) -> Option<(bool, Vec<Option<Seen>>)> {
        match self.call(Call::Transaction(transaction)).await? {
            Outcome::Done { succeeded, seen, .. } => Some((succeeded, seen)),
            _ => None,
        }
    }

    pub async fn read(&mut self, keys: &[Key]) -> Option<Vec<Option<Seen>>> {
        let transaction = Transaction { reads: keys.to_vec(), ..Default::default() };
        self.transact(transaction).await.map(|(_, seen)| seen)
    }

    /// Makes a conditional write, and returns whether it succeeded. If the conditions fail, the transaction reads the current values
    /// instead.
    pub async fn write(&mut self, conditions: Vec<Condition>, writes: Vec<(Key, Option<Value>)>) -> Option<bool> {
        let reads = if conditions.is_empty() { Vec::new() } else { writes.iter().map(|(key, _)| *key).collect() };
        let transaction = Transaction { conditions, writes, reads, ..Default::default() };
        self.transact(transaction).await.map(|(succeeded, _)| succeeded)
    }

    /// Makes a lease call, and returns the lease ID and its granted TTL in seconds.
    pub async fn lease(&mut self, call: Call) -> Option<(i64, i64)> {
        match self.call(call).await? {
            Outcome::Lease { lease, ttl_seconds } => Some((lease, ttl_seconds)),
            _ => None,
        }
    }
}
