//! Tracks which Xebec version each master runs, and therefore which data formats may be written. A master writes a record of its version
//! with each heartbeat. A master of Xebec's first release writes no such record, and is recognized by a heartbeat that is newer than any
//! version record of that master.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use health::{Check, Health};
use raft_store::{Error, EventKind, KeyRange, KeyValue, PutRequest, RangeRequest, Store, WatchRequest};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::heartbeat;
use crate::version::{self, FORMATS, Version};

/// The prefix of the version records. Each master's key is this prefix followed by its name.
pub(crate) const PREFIX: &str = "/xebec/versions/";
/// The store key prefix that the masters' version records and their heartbeat keys have in common.
const BOTH: &str = "/xebec/";
/// The delay before a failed store call is retried.
const RETRY: Duration = Duration::from_millis(500);
/// The maximum time after a master stops until its heartbeat key expires. It allows for a new leader extending the key's lease.
const HEARTBEAT_EXPIRES_WITHIN: Duration = Duration::from_secs(15);

/// Returns the store request that records which Xebec version this master, called `name`, runs.
pub fn record(name: &str) -> PutRequest {
    PutRequest {
        key: Bytes::from(format!("{PREFIX}{name}")),
        value: Bytes::from(version::own().to_string()),
        ..PutRequest::default()
    }
}

/// For each master by name, the revision of its latest heartbeat or version record, and the Xebec version that the master runs according to
/// that write.
#[derive(Default)]
struct Recorded(BTreeMap<String, (i64, Version)>);

impl Recorded {
    fn put(&mut self, kv: &KeyValue) {
        let (key, value) = (String::from_utf8_lossy(&kv.key), String::from_utf8_lossy(&kv.value));
        let record = key.strip_prefix(PREFIX).zip(value.parse().ok());
        let lease_key = key.strip_prefix(heartbeat::PREFIX).zip(Some(version::FIRST));
        if let Some((name, version)) = record.or(lease_key) {
            let known = self.0.entry(name.to_owned()).or_insert((0, version::FIRST));
            *known = known.clone().max((kv.mod_revision, version));
        }
    }

    fn of(&self, name: &str) -> Option<&Version> {
        self.0.get(name).map(|(_, version)| version)
    }
}

/// A continuously updated view of the Xebec versions that the masters run.
#[derive(Clone)]
pub struct Versions {
    store: Store,
    recorded: watch::Receiver<Recorded>,
}

impl Versions {
    /// Starts watching the masters' versions. Fails if another master's version is too far from this master's, unless that master is older
    /// and has stopped.
    pub async fn negotiate(store: &Store, name: &str, health: &Health) -> Result<Self> {
        let mut recorded = Recorded::default();
        // Masters that have been silent since before records were kept.
        let members = store.status().members;
        for member in members.iter().filter(|member| !member.is_learner) {
            recorded.0.insert(member.name.clone(), (0, version::FIRST));
        }
        recorded.0.remove("");
        recorded.0.insert(name.to_owned(), (i64::MAX, version::own()));
        let (sender, recorded) = watch::channel(recorded);
        read(store, &sender).await?;
        let deadline = Instant::now() + HEARTBEAT_EXPIRES_WITHIN;
        for member in &members {
            while let Some(rejection) = conflict(store, &member.name, &recorded)? {
                if Instant::now() >= deadline {
                    return Err(rejection);
                }
                tokio::time::sleep(RETRY).await;
                read(store, &sender).await?;
            }
        }
        let task = health.check("master-versions", api_server::TASK_FIX);
        tokio::spawn(keep_watching(store.clone(), sender, task));
        let store = store.clone();
        Ok(Self { store, recorded })
    }

    /// Returns the version that the named master runs, or ran last.
    pub fn of(&self, name: &str) -> Option<Version> {
        self.recorded.borrow().of(name).cloned()
    }

    /// Returns the reason why `key` may not be written yet, which is that not all masters run a version that supports such keys. Returns
    /// `None` if it may be written.
    pub fn forbids(&self, key: &[u8]) -> Option<String> {
        let format = FORMATS.into_iter().find(|format| (format.has_key)(key))?;
        self.require(&format.since, format.what)
    }

    /// Returns the reason why the feature `what` is not available yet, if a master is older than the version `since`.
    pub fn require(&self, since: &Version, what: &str) -> Option<String> {
        let recorded = self.recorded.borrow();
        let mut older = recorded.0.iter().filter(|(_, (_, has))| has < since);
        let is_member = |name: &str| {
            let status = self.store.status();
            let mut members = status.members.iter();
            members
                .any(|member| member.name == name && member.id != status.member_id && !self.store.is_witness(member.id))
        };
        let (name, (_, has)) = older.find(|(name, _)| is_member(name))?;
        Some(format!("{what} need Xebec {since} on every master, and {name} runs {has}: upgrade or remove it"))
    }
}

/// Returns an error value if the master `name` is alive (its heartbeat key exists) and runs a Xebec version that must not run together with
/// this master's version. Returns `None` otherwise.
fn conflict(store: &Store, name: &str, recorded: &watch::Receiver<Recorded>) -> Result<Option<anyhow::Error>> {
    let Some((1.., theirs)) = recorded.borrow().0.get(name).cloned() else {
        return Ok(None);
    };
    let runs = || format!("the master {name} runs Xebec {theirs}");
    version::check_data(&theirs, &version::own()).with_context(runs)?;
    let lease_key = store.range_serializable(&RangeRequest {
        range: KeyRange::single(Bytes::from(format!("{}{name}", heartbeat::PREFIX))),
        ..RangeRequest::default()
    })?;
    let step = version::check_step(&theirs, &version::own()).with_context(runs);
    Ok(step.err().filter(|_| !lease_key.kvs.is_empty()))
}

/// Loads the version records from this member's local state, which needs no leader, and returns the revision of the read.
async fn read(store: &Store, recorded: &watch::Sender<Recorded>) -> Result<i64, Error> {
    let request = RangeRequest { range: KeyRange::prefix(BOTH), serializable: true, ..RangeRequest::default() };
    let response = store.range(request).await?;
    recorded.send_modify(|recorded| response.kvs.iter().for_each(|kv| recorded.put(kv)));
    Ok(response.revision)
}

async fn keep_watching(store: Store, recorded: watch::Sender<Recorded>, task: Check) {
    let done = CancellationToken::new();
    let keep_watching = || async {
        while !recorded.is_closed() && watch_once(&store, &recorded).await != Err(Error::Stopped) {
            tokio::time::sleep(RETRY).await;
        }
        done.cancel();
    };
    task.keep_running(done.clone(), keep_watching).await;
}

async fn watch_once(store: &Store, recorded: &watch::Sender<Recorded>) -> Result<(), Error> {
    let mut watcher = store.watch(WatchRequest {
        range: KeyRange::prefix(BOTH),
        start_revision: read(store, recorded).await? + 1,
        ..WatchRequest::default()
    })?;
    while let Ok(batch) = watcher.next().await {
        let puts = batch.events.iter().filter(|event| event.kind == EventKind::Put);
        recorded.send_modify(|recorded| puts.for_each(|event| recorded.put(&event.kv)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_of_a_master_is_derived_from_its_latest_version_record_or_heartbeat() {
        let (record, heartbeat) = (PREFIX, heartbeat::PREFIX);
        // The prefix of a key, its revision and its value.
        type Write = (&'static str, i64, &'static str);
        let cases: [(&[Write], Option<&str>); 6] = [
            (&[(heartbeat, 7, ""), (record, 7, "0.5.0")], Some("0.5.0")),
            (&[(record, 7, "0.5.0"), (heartbeat, 7, "")], Some("0.5.0")),
            (&[(record, 7, "0.5.0"), (record, 9, "0.4.0")], Some("0.4.0")),
            (&[(record, 9, "0.4.0"), (record, 7, "0.5.0")], Some("0.4.0")),
            (&[(record, 7, "0.2.0"), (heartbeat, 9, "")], Some("0.1.0")),
            (&[(record, 7, "no version")], None),
        ];
        for (writes, expected) in cases {
            let mut recorded = Recorded::default();
            for (prefix, revision, value) in writes {
                recorded.put(&KeyValue {
                    key: format!("{prefix}a").into(),
                    value: Bytes::from(*value),
                    mod_revision: *revision,
                    ..KeyValue::default()
                });
            }
            let found = recorded.of("a").map(Version::to_string);
            assert_eq!(found.as_deref(), expected, "{writes:?}");
        }
    }
}
