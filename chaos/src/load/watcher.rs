//! Watchers of the store. Each watches one member, and switches to another from time to time or when the stream is idle. It resumes from
//! its last revision, or from somewhat earlier.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use bench::Stream;
use testbed::Random;
use tokio::time::{sleep, timeout};
use xebec_proto::etcdserverpb as pb;

use super::{Shared, wire};
use crate::cluster::connect;
use crate::history::{Event, Gone, Mark, PREFIX, Response, Session, Space};

/// The idle time after which a watcher leaves its member, which may be partitioned.
const SILENCE: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(100);
/// The mean number of messages after which a watcher switches to another member even though nothing has failed.
const LEAVE_EVERY: u64 = 2000;
/// The maximum number of revisions by which a watcher deliberately goes back when it resumes its watch on another member, so that it
/// receives those events again.
const MAX_REWIND: u64 = 500;
/// The timeout for opening a watch.
const OPEN_LIMIT: Duration = Duration::from_secs(5);

/// Runs one watcher, which records its events until it has seen the last revision of the run.
pub async fn run(shared: Rc<Shared>, number: u32, mut random: Random) {
    let mut member = random.index(shared.urls.len());
    let mut next = 1;
    // Some look at one space only, and so see revisions pass that do not concern them.
    let space = (number % 3 == 2).then_some(Space::Register);
    loop {
        let mut session = Session {
            watcher: number,
            member,
            start_revision: next,
            prev_kv: number % 2 == 1,
            space,
            responses: Vec::new(),
            compacted: None,
            to_the_end: false,
        };
        // Its error says no more than that it ended.
        let followed = follow(&shared, &mut session, &mut random).await;
        let last = session.responses.iter().rev().find_map(|response| response.events.last());
        next = last.map_or(next, |mark| mark.revision + 1);
        if let Some(compacted) = session.compacted {
            next = next.max(compacted);
        }
        let at_end = session.to_the_end;
        shared.sessions.borrow_mut().push(session);
        if at_end {
            return;
        }
        if followed.is_ok() && random.percent(50) {
            let back = i64::try_from(random.below(MAX_REWIND)).expect("small");
            next = (next - back).max(1);
        }
        member = (member + 1) % shared.urls.len();
        sleep(RETRY).await;
    }
}

/// Reads one watch stream until it fails, stays idle or reaches the last revision of the run, or until the watcher closes it on purpose.
async fn follow(shared: &Shared, session: &mut Session, random: &mut Random) -> Result<()> {
    let url = &shared.urls[session.member];
    let prefix = session.space.map_or(PREFIX.to_owned(), Space::prefix);
    let mut stream = timeout(OPEN_LIMIT, open(url, &prefix, session.start_revision, session.prev_kv)).await??;
    let mut seen = session.start_revision - 1;
    loop {
        if shared.last_revision.get().is_some_and(|last| seen >= last) {
            session.to_the_end = true;
            return Ok(());
        }
        let silent = timeout(SILENCE, stream.next::<pb::WatchResponse>()).await;
        if silent.is_err()
            && let Some(last) = shared.last_revision.get()
        {
            // The last revision need not concern it.
            return end(shared, session, last).await;
        }
        let message = silent??.context("the stream ended")?;
        let at = shared.now();
        if message.canceled {
            session.compacted = (message.compact_revision > 0).then_some(message.compact_revision);
            return Ok(());
        }
        if message.created {
            continue;
        }
        let mut response =
            Response { at, header_revision: message.header.context("a header")?.revision, events: Vec::new() };
        for event in &message.events {
            let (event, before) = wire::event(event)?;
            let before = before.filter(|_| session.prev_kv);
            response.events.push(Mark::of(&event, before.as_ref()));
            seen = event.revision;
            note_gone(shared, &event, at);
        }
        session.responses.push(response);
        if random.below(LEAVE_EVERY) == 0 {
            return Ok(());
        }
    }
}

/// Marks an idle watch session as complete at the end of the run, if the store member that it watches has reached the revision `last`.
async fn end(shared: &Shared, session: &mut Session, last: i64) -> Result<()> {
    let url = &shared.urls[session.member];
    let read = pb::RangeRequest { key: PREFIX.into(), ..Default::default() };
    let reply: pb::RangeResponse = crate::cluster::ask(url, "KV/Range", &read).await?;
    session.to_the_end = reply.header.is_some_and(|header| header.revision >= last);
    Ok(())
}

fn note_gone(shared: &Shared, event: &Event, at: u64) {
    if event.put.is_none() && matches!(event.key.space, Space::Lease | Space::Leader) {
        shared.gone.borrow_mut().push(Gone { key: event.key, revision: event.revision, at });
    }
}

/// Opens a watch on all keys that begin with `prefix`.
pub async fn open(url: &str, prefix: &str, start_revision: i64, prev_kv: bool) -> Result<Stream> {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().context("an empty prefix")? += 1;
    let create = pb::WatchCreateRequest {
        key: bytes::Bytes::copy_from_slice(prefix.as_bytes()),
        range_end: end.into(),
        start_revision,
        prev_kv,
        progress_notify: true,
        ..Default::default()
    };
    let first = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    connect(url).await?.stream("Watch/Watch", &first).await
}

/// Reads the store's own history up to the revision `last` from one member.
pub async fn history(url: &str, last: i64) -> Result<Vec<Event>> {
    let mut events: Vec<Event> = Vec::new();
    if last <= 1 {
        return Ok(events);
    }
    let mut stream = open(url, PREFIX, 1, false).await?;
    while events.last().is_none_or(|event| event.revision < last) {
        let message: pb::WatchResponse = stream.next().await?.context("the stream ended")?;
        anyhow::ensure!(!message.canceled, "canceled: {message:?}");
        for event in &message.events {
            events.push(wire::event(event)?.0);
        }
    }
    Ok(events)
}
