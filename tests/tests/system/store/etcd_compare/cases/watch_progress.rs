//! Test cases that compare the watch progress notifications of etcd and `xebec store`, both requested and periodic ones.

use anyhow::{Result, ensure};
use xebec_proto::etcdserverpb as pb;

use super::{put, watch_of};
use crate::store::etcd_compare::session::Session;
use crate::store::etcd_compare::watching::WatchStream;

crate::cases!("watch_progress": when_synced, after_events, for_all_watchers, none_in_the_future, after_cancel, without_watchers, told_when_idle);

async fn when_synced(s: &mut Session) -> Result<()> {
    let mut watch = WatchStream::open(s, watch_of("ws", "")).await?;
    watch.next(s).await?;
    watch.ask_progress().await?;
    watch.next(s).await?;
    s.put(put("other", "1")).await?;
    watch.ask_progress().await?;
    watch.next(s).await?;
    Ok(())
}

async fn after_events(s: &mut Session) -> Result<()> {
    let mut watch = WatchStream::open(s, watch_of("ae", "")).await?;
    watch.next(s).await?;
    s.put(put("ae", "1")).await?;
    watch.events(s, 1).await?;
    watch.ask_progress().await?;
    watch.next(s).await?;
    Ok(())
}

async fn for_all_watchers(s: &mut Session) -> Result<()> {
    let mut watch = WatchStream::open(s, watch_of("fa", "")).await?;
    watch.next(s).await?;
    watch.create(watch_of("fb", "")).await?;
    watch.next(s).await?;
    s.put(put("fb", "1")).await?;
    watch.events(s, 1).await?;
    watch.ask_progress().await?;
    watch.next(s).await?;
    Ok(())
}

/// Checks that a progress request gets no response while a watcher of the stream has a start revision that is still in the future.
async fn none_in_the_future(s: &mut Session) -> Result<()> {
    let start_revision = s.base() + 2;
    let request = pb::WatchCreateRequest { start_revision, ..watch_of("nf", "") };
    let mut watch = WatchStream::open(s, request).await?;
    watch.next(s).await?;
    watch.ask_progress().await?;
    s.put(put("nf", "1")).await?;
    s.put(put("nf", "2")).await?;
    watch.events(s, 1).await?;
    watch.ask_progress().await?;
    watch.next(s).await?;
    Ok(())
}

async fn after_cancel(s: &mut Session) -> Result<()> {
    let mut watch = WatchStream::open(s, watch_of("ac", "")).await?;
    watch.next(s).await?;
    watch.cancel(0).await?;
    watch.next(s).await?;
    watch.create(watch_of("ac", "")).await?;
    watch.next(s).await?;
    watch.ask_progress().await?;
    watch.next(s).await?;
    Ok(())
}

/// Checks that a watch stream whose only watcher was cancelled still answers a progress request with the store's revision.
async fn without_watchers(s: &mut Session) -> Result<()> {
    let mut watch = WatchStream::open(s, watch_of("wo", "")).await?;
    watch.next(s).await?;
    watch.cancel(0).await?;
    watch.next(s).await?;
    watch.ask_progress().await?;
    watch.next(s).await?;
    Ok(())
}

/// Checks that only a watcher that requested progress notifications gets them while nothing happens.
async fn told_when_idle(s: &mut Session) -> Result<()> {
    let request = pb::WatchCreateRequest { progress_notify: true, watch_id: 3, ..watch_of("ti", "") };
    let mut watch = WatchStream::open(s, request).await?;
    watch.next(s).await?;
    watch.create(watch_of("tj", "")).await?;
    watch.next(s).await?;
    for _ in 0..2 {
        watch.next(s).await?;
    }
    s.put(put("ti", "1")).await?;
    // What it receives before the event is older.
    let event = loop {
        let response = watch.response().await?;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if !response.events.is_empty() {
            break response;
        }
        ensure!(revision == s.base(), "{revision} before its event");
    };
    s.message("watch", event)?;
    watch.next(s).await.map(drop)
}
