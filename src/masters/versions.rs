//! Which version each master runs, and so what may be written. A master records its version with each sign of
//! life. The first release records none: its sign is newer than any record.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use health::{Check, Health};
use raft_store::{
    Error, EventKind, KeyRange, KeyValue, PutRequest, RangeRequest, Store, WatchRequest,
};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::life;
use crate::version::{self, FORMATS, Version};

/// Each master's record is its name below this.
const PREFIX: &str = "/xebec/versions/";
/// Holds records and signs.
const BOTH: &str = "/xebec/";
/// The wait after a call of the store that failed.
const RETRY: Duration = Duration::from_millis(500);
/// The sign of life of a master that has stopped is gone within this, even if a new leader gave its lease more time.
const SIGN_EXPIRES_WITHIN: Duration = Duration::from_secs(15);

/// The write that records this master's version.
pub fn record(name: &str) -> PutRequest {
    PutRequest {
        key: Bytes::from(format!("{PREFIX}{name}")),
        value: Bytes::from(version::own().to_string()),
        ..PutRequest::default()
    }
}

/// By master: the revision of its last word, and the version that this shows.
#[derive(Default)]
struct Heard(BTreeMap<String, (i64, Version)>);

impl Heard {
    fn put(&mut self, kv: &KeyValue) {
        let (key, value) = (
            String::from_utf8_lossy(&kv.key),
            String::from_utf8_lossy(&kv.value),
        );
        let record = key.strip_prefix(PREFIX).zip(value.parse().ok());
        let sign = key.strip_prefix(life::PREFIX).zip(Some(version::FIRST));
        if let Some((name, version)) = record.or(sign) {
            let known = self.0.entry(name.to_owned()).or_insert((0, version::FIRST));
            *known = known.clone().max((kv.mod_revision, version));
        }
    }

    fn of(&self, name: &str) -> Option<&Version> {
        self.0.get(name).map(|(_, version)| version)
    }
}

/// The masters' versions, kept current.
#[derive(Clone)]
pub struct Versions {
    store: Store,
    heard: watch::Receiver<Heard>,
}

impl Versions {
    /// Begins to follow them. Refuses to go on beside a master whose version is too far from this one's, unless that is an
    /// older one that has stopped.
    pub async fn negotiate(store: &Store, name: &str, health: &Health) -> Result<Self> {
        let mut heard = Heard::default();
        // Masters that have been silent since before records were kept.
        let members = store.status().members;
        for member in members.iter().filter(|member| !member.is_learner) {
            heard.0.insert(member.name.clone(), (0, version::FIRST));
        }
        heard.0.remove("");
        heard.0.insert(name.to_owned(), (i64::MAX, version::own()));
        let (sender, heard) = watch::channel(heard);
        read(store, &sender).await?;
        let deadline = Instant::now() + SIGN_EXPIRES_WITHIN;
        for member in &members {
            while let Some(refusal) = conflict(store, &member.name, &heard)? {
                if Instant::now() >= deadline {
                    return Err(refusal);
                }
                tokio::time::sleep(RETRY).await;
                read(store, &sender).await?;
            }
        }
        let task = health.check("master-versions", api_server::TASK_FIX);
        tokio::spawn(follow(store.clone(), sender, task));
        let store = store.clone();
        Ok(Self { store, heard })
    }

    /// What a master runs, or ran last.
    pub fn of(&self, name: &str) -> Option<Version> {
        self.heard.borrow().of(name).cloned()
    }

    /// Why this key may not be written yet.
    pub fn forbids(&self, key: &[u8]) -> Option<String> {
        let format = FORMATS.into_iter().find(|format| (format.has_key)(key))?;
        let heard = self.heard.borrow();
        let mut older = heard.0.iter().filter(|(_, (_, has))| *has < format.since);
        let is_member = |name: &str| {
            let status = self.store.status();
            let mut members = status.members.iter();
            members.any(|member| member.name == name && member.id != status.member_id)
        };
        let (name, (_, has)) = older.find(|(name, _)| is_member(name))?;
        Some(format!(
            "{} need Xebec {} on every master, and {name} runs {has}: upgrade or remove it",
            format.what, format.since
        ))
    }
}

/// Why this master cannot run beside the one of this name, as long as that one's sign of life is there.
fn conflict(
    store: &Store,
    name: &str,
    heard: &watch::Receiver<Heard>,
) -> Result<Option<anyhow::Error>> {
    let Some((1.., theirs)) = heard.borrow().0.get(name).cloned() else {
        return Ok(None);
    };
    let runs = || format!("the master {name} runs Xebec {theirs}");
    version::check_data(&theirs, &version::own()).with_context(runs)?;
    let sign = store.range_serializable(&RangeRequest {
        range: KeyRange::single(Bytes::from(format!("{}{name}", life::PREFIX))),
        ..RangeRequest::default()
    })?;
    let step = version::check_step(&theirs, &version::own()).with_context(runs);
    Ok(step.err().filter(|_| !sign.kvs.is_empty()))
}

/// Reads this member's own state, which needs no leader; answers its revision.
async fn read(store: &Store, heard: &watch::Sender<Heard>) -> Result<i64, Error> {
    let request = RangeRequest {
        range: KeyRange::prefix(BOTH),
        serializable: true,
        ..RangeRequest::default()
    };
    let answer = store.range(request).await?;
    heard.send_modify(|heard| answer.kvs.iter().for_each(|kv| heard.put(kv)));
    Ok(answer.revision)
}

async fn follow(store: Store, heard: watch::Sender<Heard>, task: Check) {
    let done = CancellationToken::new();
    let follow = || async {
        while !heard.is_closed() && follow_once(&store, &heard).await != Err(Error::Stopped) {
            tokio::time::sleep(RETRY).await;
        }
        done.cancel();
    };
    task.keep_running(done.clone(), follow).await;
}

async fn follow_once(store: &Store, heard: &watch::Sender<Heard>) -> Result<(), Error> {
    let mut watcher = store.watch(WatchRequest {
        range: KeyRange::prefix(BOTH),
        start_revision: read(store, heard).await? + 1,
        ..WatchRequest::default()
    })?;
    while let Ok(batch) = watcher.next().await {
        let puts = batch
            .events
            .iter()
            .filter(|event| event.kind == EventKind::Put);
        heard.send_modify(|heard| puts.for_each(|event| heard.put(&event.kv)));
    }
    Ok(())
}
