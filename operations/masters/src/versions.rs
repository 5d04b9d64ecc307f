//! Which Xebec version each member runs. A member writes a record of its version with its heartbeat.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use raft_store::{Error, KeyRange, KeyValue, PutRequest, RangeRequest, Store};
use tokio::time::Instant;

use super::heartbeat;
use crate::version::{self, Version};

/// The prefix of the version records. Each master's key is this prefix followed by its name.
pub(crate) const PREFIX: &str = "/xebec/versions/";
const POLL: Duration = Duration::from_millis(500);
/// The maximum time after a master stops until its heartbeat key expires. It allows for a new leader extending the key's lease.
const HEARTBEAT_EXPIRES_WITHIN: Duration = Duration::from_secs(15);

/// Returns the store request that records which Xebec version this master, called `name`, runs.
pub(crate) fn record(name: &str) -> PutRequest {
    PutRequest {
        key: Bytes::from(format!("{PREFIX}{name}")),
        value: Bytes::from(version::own().to_string()),
        ..PutRequest::default()
    }
}

/// Returns the version that the named member runs, or ran last. It reads this member's state, which needs no leader.
pub(crate) fn of(store: &Store, name: &str) -> Result<Option<Version>, Error> {
    let status = store.status();
    if status.members.iter().any(|member| member.id == status.member_id && member.name == name) {
        return Ok(Some(version::own()));
    }
    Ok(read(store, PREFIX, name)?.and_then(|record| String::from_utf8_lossy(&record.value).parse().ok()))
}

/// Fails if another member's version is too far from this one's, unless that member is older and has stopped. This member is `own_name`.
pub async fn check_versions(store: &Store, own_name: &str) -> Result<()> {
    let deadline = Instant::now() + HEARTBEAT_EXPIRES_WITHIN;
    for member in store.status().members.iter().filter(|member| member.name != own_name) {
        while let Some(rejection) = conflict(store, &member.name)? {
            if Instant::now() >= deadline {
                return Err(rejection);
            }
            tokio::time::sleep(POLL).await;
        }
    }
    Ok(())
}

/// Returns the reason why the master `name` must not run beside this one, as long as its heartbeat key exists.
fn conflict(store: &Store, name: &str) -> Result<Option<anyhow::Error>> {
    let Some(theirs) = of(store, name)? else {
        return Ok(None);
    };
    let runs = || format!("the master {name} runs Xebec {theirs}");
    version::check_data(&theirs, &version::own()).with_context(runs)?;
    let is_alive = read(store, heartbeat::PREFIX, name)?.is_some();
    Ok(version::check_step(&theirs, &version::own()).with_context(runs).err().filter(|_| is_alive))
}

fn read(store: &Store, prefix: &str, name: &str) -> Result<Option<KeyValue>, Error> {
    let range = KeyRange::single(Bytes::from(format!("{prefix}{name}")));
    Ok(store.range_serializable(&RangeRequest { range, ..RangeRequest::default() })?.kvs.pop())
}
