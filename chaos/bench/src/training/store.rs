//! The part of the training load that uses etcd's API: queues of tasks, which workers take under a lease while others watch.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use pb::compare::{CompareTarget, TargetUnion};
use pb::request_op::Request;
use xebec_proto::etcdserverpb as pb;

use crate::load::Size;
use crate::load::objects::hash;
use crate::{Client, Server};

const QUEUES: usize = 12;
const TASKS: usize = 1500;
/// The number of tasks that wait in a queue.
const BACKLOG: usize = 30;

pub async fn load(server: &Server, size: Size) -> Result<()> {
    let clients = server.connect(QUEUES).await?;
    let queues = clients.iter().enumerate().map(|(queue, client)| run_queue(client, queue, size.of(TASKS)));
    try_join_all(queues).await?;
    let revision = clients[0].status().await?.header.context("a response has no header")?.revision;
    let compaction = pb::CompactionRequest { revision, physical: true };
    clients[0].unary::<pb::CompactionResponse>("KV/Compact", &compaction).await?;
    println!("{} tasks have passed through the store", QUEUES * size.of(TASKS));
    Ok(())
}

async fn run_queue(client: &Client, queue: usize, tasks: usize) -> Result<()> {
    let (key, range_end) = (Bytes::from(format!("/queues/{queue}/")), Bytes::from(format!("/queues/{queue}0")));
    let page = pb::RangeRequest { key: key.clone(), range_end: range_end.clone(), limit: 10, ..Default::default() };
    let create = pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut watch = client.stream("Watch/Watch", &request).await?;
    watch.next::<pb::WatchResponse>().await?.context("the store refused a watch")?;
    let grant = pb::LeaseGrantRequest { ttl: 3600, ..Default::default() };
    let lease = client.unary::<pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant).await?.id;
    let task_key = |task: usize| Bytes::from(format!("/queues/{queue}/{task:08}"));
    for task in 0..tasks {
        let value: String = (0..1 + task % 30).map(|part| hash(task, part)).collect();
        client.put(&pb::PutRequest { key: task_key(task), value: value.into(), ..Default::default() }).await?;
        let revision = take(client, task_key(task), lease).await?;
        let (revision_read, keys_only) = (revision - i64::from(task % 2 == 0), task % 3 == 0);
        client.range(&pb::RangeRequest { revision: revision_read, keys_only, ..page.clone() }).await?;
        if let Some(done) = task.checked_sub(BACKLOG) {
            let delete = pb::DeleteRangeRequest { key: task_key(done), ..Default::default() };
            client.unary::<pb::DeleteRangeResponse>("KV/DeleteRange", &delete).await?;
        }
        let mut watched = 0;
        while watched < revision {
            let response = watch.next::<pb::WatchResponse>().await?.context("the store ended a watch")?;
            ensure!(!response.canceled, "the store cancelled a watch: {}", response.cancel_reason);
            watched = response.events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
        }
    }
    let revoke = pb::LeaseRevokeRequest { id: lease };
    client.unary::<pb::LeaseRevokeResponse>("Lease/LeaseRevoke", &revoke).await.map(drop)
}

/// Reads a task, and attaches it to `lease` if it is unchanged. Returns the revision of that write.
async fn take(client: &Client, key: Bytes, lease: i64) -> Result<i64> {
    let mut found = client.range(&pb::RangeRequest { key: key.clone(), ..Default::default() }).await?;
    let task = found.kvs.pop().context("a task is missing")?;
    let unchanged = pb::Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(task.mod_revision)),
        ..Default::default()
    };
    let put = Request::RequestPut(pb::PutRequest { key, value: task.value, lease, ..Default::default() });
    let success = vec![pb::RequestOp { request: Some(put) }];
    let response = client.txn(&pb::TxnRequest { compare: vec![unchanged], success, failure: Vec::new() }).await?;
    ensure!(response.succeeded, "a task has changed that nobody else writes");
    Ok(response.header.context("a response has no header")?.revision)
}
