//! Clients that write to a store, and note the length of its disk trace at each request and each response. This determines, for a power
//! loss at any point of the trace, which writes the store must have and which it may have.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;

use anyhow::{Result, bail, ensure};
use bench::Client;
use bytes::Bytes;
use testbed::Random;
use tokio::sync::watch;
use tokio::task::JoinSet;
use xebec_proto::etcdserverpb as pb;

const CLIENTS: usize = 8;
/// The number of keys that each client owns.
const KEYS: u64 = 12;
const COMPACT_EVERY: usize = 300;
/// The possible sizes of values in bytes, from small to large.
const VALUE_BYTES: [u64; 4] = [40, 2_000, 60_000, 900_000];

/// One write to one key. The next write to the same key starts only after this one has ended.
struct Attempt {
    /// The value to write, or `None` to delete the key.
    value: Option<Bytes>,
    /// The length that the trace of disk operations had when the client sent the write.
    asked: u64,
    /// The length that the trace of disk operations had when the write was acknowledged, or `None` if it was not acknowledged.
    acknowledged: Option<u64>,
}

pub struct Clients {
    pub url: String,
    trace: PathBuf,
    attempts: RefCell<BTreeMap<String, Vec<Attempt>>>,
    random: RefCell<Random>,
    replies: Cell<usize>,
    /// The total bytes of the values that were acknowledged.
    bytes: watch::Sender<u64>,
    tasks: RefCell<JoinSet<()>>,
}

impl Clients {
    pub fn new(url: String, trace: PathBuf, seed: u64) -> Self {
        Self {
            url,
            trace,
            attempts: RefCell::default(),
            random: RefCell::new(Random::new(seed)),
            replies: Cell::new(0),
            bytes: watch::Sender::new(0),
            tasks: RefCell::default(),
        }
    }

    /// Returns the number of acknowledged writes.
    pub fn replies(&self) -> usize {
        self.replies.get()
    }

    /// Reads all keys, and treats each value found as acknowledged: a value that was read once must persist.
    pub async fn read(&self) -> Result<()> {
        let found = everything(&self.url).await?;
        let now = self.recorded()?;
        for (key, attempts) in self.attempts.borrow_mut().iter_mut() {
            let found = found.get(key.as_bytes());
            let seen = attempts.iter_mut().rev();
            let mut seen = seen.filter(|attempt| attempt.value.as_ref() == found);
            if let Some(attempt) = seen.next() {
                attempt.acknowledged.get_or_insert(now);
            }
        }
        Ok(())
    }

    /// Starts the clients, which write until the store exits, and waits until `bytes` more bytes have been acknowledged.
    pub async fn write(self: Rc<Self>, bytes: u64) -> Result<()> {
        let mut acknowledged = self.bytes.subscribe();
        let until = *acknowledged.borrow() + bytes;
        // Those of an earlier call write on, and no key has two writers.
        let started = if self.tasks.borrow().is_empty() { CLIENTS } else { 0 };
        for number in 0..started {
            let clients = self.clone();
            self.tasks.borrow_mut().spawn_local(async move {
                // The store's end.
                drop(clients.write_on(number).await);
            });
        }
        acknowledged.wait_for(|bytes| *bytes >= until).await?;
        Ok(())
    }

    /// Waits until the clients have noticed that the store has ended.
    pub async fn ended(&self) {
        let mut tasks = self.tasks.take();
        while tasks.join_next().await.is_some() {}
    }

    /// Stops the clients, even if they are waiting for a response.
    pub async fn stop(&self) {
        self.tasks.take().shutdown().await;
    }

    async fn write_on(&self, number: usize) -> Result<()> {
        let client = Client::connect(&self.url).await?;
        loop {
            let (key, value) = self.next(number);
            self.begin(&key, value.clone())?;
            let revision = match value {
                Some(value) => {
                    let request = pb::PutRequest { key: key.clone().into(), value, ..Default::default() };
                    client.put(&request).await?.header
                }
                None => {
                    let request = pb::DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
                    let reply: pb::DeleteRangeResponse = client.unary("KV/DeleteRange", &request).await?;
                    reply.header
                }
            };
            self.acknowledge(&key)?;
            if self.replies.get().is_multiple_of(COMPACT_EVERY) {
                let request = pb::CompactionRequest {
                    revision: revision.map_or(0, |header| header.revision),
                    ..Default::default()
                };
                // Another client may have compacted further.
                let done: Result<pb::CompactionResponse> = client.unary("KV/Compact", &request).await;
                drop(done);
            }
        }
    }

    fn next(&self, client: usize) -> (String, Option<Bytes>) {
        let mut random = self.random.borrow_mut();
        let key = format!("{client}/{}", random.below(KEYS));
        if random.percent(10) {
            return (key, None);
        }
        let bytes = match random.below(100) {
            0..60 => VALUE_BYTES[0],
            60..85 => VALUE_BYTES[1],
            85..98 => VALUE_BYTES[2],
            _ => VALUE_BYTES[3],
        };
        let len = random.between(8, bytes);
        // The log compresses a value whose words repeat.
        let repeats = if random.percent(30) { 4 } else { 1 };
        let words =
            (0..len.div_ceil(8 * repeats)).flat_map(|_| random.next_u64().to_le_bytes().repeat(repeats as usize));
        (key, Some(words.collect()))
    }

    fn recorded(&self) -> Result<u64> {
        Ok(std::fs::metadata(&self.trace)?.len())
    }

    fn begin(&self, key: &str, value: Option<Bytes>) -> Result<()> {
        let attempt = Attempt { value, asked: self.recorded()?, acknowledged: None };
        let mut attempts = self.attempts.borrow_mut();
        attempts.entry(key.to_owned()).or_default().push(attempt);
        Ok(())
    }

    fn acknowledge(&self, key: &str) -> Result<()> {
        let now = self.recorded()?;
        let mut attempts = self.attempts.borrow_mut();
        let last = attempts.get_mut(key).and_then(|attempts| attempts.last_mut());
        if let Some(attempt) = last {
            attempt.acknowledged = Some(now);
            let bytes = attempt.value.as_ref().map_or(0, Bytes::len) as u64;
            self.bytes.send_modify(|sum| *sum += bytes);
        }
        self.replies.set(self.replies.get() + 1);
        Ok(())
    }

    /// Checks that, after a power loss, the store has every write that must have survived and no write that cannot have. `moment` is the
    /// length that the trace of disk operations had when the power was lost.
    pub async fn check(&self, url: &str, moment: u64) -> Result<()> {
        let found = everything(url).await?;
        let attempts = self.attempts.borrow();
        for (key, attempts) in attempts.iter() {
            check_key(attempts, moment, found.get(key.as_bytes())).map_err(|error| error.context(key.clone()))?;
        }
        for key in found.keys() {
            let known = std::str::from_utf8(key).is_ok_and(|key| attempts.contains_key(key));
            ensure!(known, "a key that nobody wrote: {key:?}");
        }
        Ok(())
    }
}

async fn everything(url: &str) -> Result<BTreeMap<Bytes, Bytes>> {
    let all =
        pb::RangeRequest { key: Bytes::from_static(b"\0"), range_end: Bytes::from_static(b"\0"), ..Default::default() };
    let reply = Client::connect(url).await?.range(&all).await?;
    let found = reply.kvs.into_iter().map(|kv| (kv.key, kv.value));
    Ok(found.collect())
}

fn check_key(attempts: &[Attempt], moment: u64, found: Option<&Bytes>) -> Result<()> {
    let acknowledged = |attempt: &Attempt| attempt.acknowledged.is_some_and(|at| at <= moment);
    let newest = attempts.iter().rposition(acknowledged);
    let mut may_be = attempts[newest.unwrap_or(0)..].iter().filter(|attempt| attempt.asked <= moment);
    if newest.is_none() && found.is_none() {
        return Ok(());
    }
    if may_be.any(|attempt| attempt.value.as_ref() == found) {
        return Ok(());
    }
    let len = found.map(Bytes::len);
    match attempts.iter().rposition(|attempt| attempt.value.as_ref() == found) {
        Some(which) => {
            bail!("write {which} of {len:?} bytes is there, {newest:?} was acknowledged")
        }
        None => bail!("{len:?} bytes that nobody wrote"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(value: Option<&'static str>, asked: u64, acknowledged: Option<u64>) -> Attempt {
        Attempt { value: value.map(|text| Bytes::from_static(text.as_bytes())), asked, acknowledged }
    }

    #[test]
    fn power_loss_check_requires_acknowledged_writes_and_allows_unacknowledged_ones() {
        let attempts = [attempt(Some("a"), 10, Some(20)), attempt(None, 30, Some(40)), attempt(Some("b"), 50, None)];
        let check = |moment, found: Option<&'static str>| {
            let found = found.map(|text| Bytes::from_static(text.as_bytes()));
            check_key(&attempts, moment, found.as_ref()).is_ok()
        };
        assert!(check(5, None) && !check(5, Some("a")));
        assert!(check(15, None) && check(15, Some("a")));
        assert!(!check(25, None) && check(25, Some("a")));
        assert!(check(35, None) && check(35, Some("a")));
        assert!(check(45, None) && !check(45, Some("a")) && !check(45, Some("b")));
        assert!(check(55, None) && check(55, Some("b")) && !check(55, Some("c")));
    }
}
