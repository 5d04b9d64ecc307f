//! The routine work that the sweep lets reach a damaged file. It may fail, but it may not take what it cannot read for absent.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};
use xebec_proto::etcdserverpb as pb;

use super::{POLL_INTERVAL, START_LIMIT, Sweep};
use crate::cluster::{ask, connect, tail};

impl Sweep {
    /// Makes the first member replay its history, save a snapshot, apply an update of each key, compact, and merge its files. The writes go
    /// through the member `writer`, and must succeed for as long as the first member runs.
    pub(super) async fn work(&mut self, writer: usize) -> Result<()> {
        let urls = self.cluster.urls();
        // An early merge may have ended the member already.
        let replayed = timeout(START_LIMIT, replay(&urls[0])).await.context("a replay of history hangs")?;
        if self.cluster.members[0].runs()? {
            replayed?;
        }
        let _ = timeout(START_LIMIT, snapshot(&urls[0])).await.context("a snapshot hangs")?;
        let Some(revision) = self.update_all(&urls[writer]).await? else {
            return Ok(());
        };
        let compaction = pb::CompactionRequest { revision, physical: true };
        let _ = ask::<pb::CompactionResponse>(&urls[writer], "KV/Compact", &compaction).await;
        let _ = ask::<pb::DefragmentResponse>(&urls[0], "Maintenance/Defragment", &pb::DefragmentRequest {}).await;
        self.update_all(&urls[writer]).await.map(drop)
    }

    /// Writes each key again with the value that it has, so that a write with an unknown outcome leaves no doubt about the data. Returns
    /// the last revision, or `None` if the first member has exited.
    async fn update_all(&mut self, url: &str) -> Result<Option<i64>> {
        let update = |(key, value): (&Bytes, &Bytes)| pb::PutRequest {
            key: key.clone(),
            value: value.clone(),
            prev_kv: true,
            ..Default::default()
        };
        let mut revision = None;
        for put in self.acknowledged.iter().map(update) {
            let deadline = Instant::now() + START_LIMIT;
            let response: pb::PutResponse = loop {
                if !self.cluster.members[0].runs()? {
                    return Ok(None);
                }
                match ask(url, "KV/Put", &put).await {
                    Ok(response) => break response,
                    Err(error) => ensure!(Instant::now() < deadline, "writes have stopped: {error:#}"),
                }
                sleep(POLL_INTERVAL).await;
            };
            let is_kept = response.prev_kv.is_some_and(|previous| previous.value == put.value);
            ensure!(is_kept, "an update does not find the value of {:?}", put.key);
            revision = response.header.map(|header| header.revision);
        }
        Ok(revision)
    }

    /// Fails if the first member has exited.
    pub(super) fn check_exit(&mut self) -> Result<()> {
        let member = &mut self.cluster.members[0];
        ensure!(member.runs()?, "routine work has ended it:\n{}", tail(&member.log()));
        Ok(())
    }
}

/// Watches all history, as the API server's watch cache does at its start. The watch must get every revision, or end as compacted.
async fn replay(url: &str) -> Result<()> {
    let client = connect(url).await?;
    let newest = client.status().await?.header.context("a status has no header")?.revision;
    let all = Bytes::from_static(b"\0");
    let create = pb::WatchCreateRequest { key: all.clone(), range_end: all, start_revision: 1, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut stream = client.stream("Watch/Watch", &request).await?;
    let mut seen = 1;
    while seen < newest {
        let response: pb::WatchResponse = stream.next().await?.context("a replay ends without a reason")?;
        if response.compact_revision > 0 {
            break;
        }
        ensure!(!response.canceled, "a replay is cancelled: {}", response.cancel_reason);
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            seen += 1;
            ensure!(kv.mod_revision == seen, "a replay has skipped revision {seen}");
        }
    }
    Ok(())
}

async fn snapshot(url: &str) -> Result<()> {
    // Unlike `stream`, this call ends its request, for which the server waits. It reads all messages.
    let client = connect(url).await?;
    client.unary::<pb::SnapshotResponse>("Maintenance/Snapshot", &pb::SnapshotRequest {}).await.map(drop)
}
