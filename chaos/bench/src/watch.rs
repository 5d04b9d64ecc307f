//! Benchmarks watch fan-out: a few writers change one resource that has many watchers, and the delivered events are counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Method;
use tokio::sync::Notify;

use super::api::{Kind, Setting, delete_all};
use super::connection::Connection;
use super::measure::{Row, timed};

/// The number of changes that the benchmark makes, each of which every watcher must receive.
const CHANGES: usize = 200;
/// Watch streams per connection: servers commonly allow 100 to 250 streams.
const STREAMS: usize = 100;

/// Finds the event boundaries in a watch stream, whose chunks may end anywhere.
#[derive(Default)]
struct Events {
    /// The part of the next protobuf frame's length prefix that has arrived so far. Once the prefix is complete, the field `rest` counts
    /// the frame's outstanding bytes.
    length: Vec<u8>,
    rest: usize,
}

impl Events {
    /// Returns the number of events that end in this chunk of the stream.
    fn count(&mut self, mut piece: &[u8], is_protobuf: bool) -> usize {
        if !is_protobuf {
            // Each event is one line.
            return piece.iter().filter(|byte| **byte == b'\n').count();
        }
        let mut events = 0;
        while !piece.is_empty() {
            if self.rest == 0 {
                self.length.push(piece[0]);
                piece = &piece[1..];
                if let Ok(length) = self.length[..].try_into() {
                    self.rest = u32::from_be_bytes(length) as usize;
                    self.length.clear();
                }
                continue;
            }
            let taken = self.rest.min(piece.len());
            self.rest -= taken;
            events += usize::from(self.rest == 0);
            piece = &piece[taken..];
        }
        events
    }
}

pub async fn run(setting: &Setting, name: &'static str, kind: Kind) -> Result<Row> {
    let watchers = setting.args.watchers;
    let expected = watchers * CHANGES;
    let seen = Arc::new(AtomicUsize::new(0));
    let all_seen = Arc::new(Notify::new());
    let accept = setting.connections[0].accept;
    let is_protobuf = accept.ends_with("protobuf");
    let list = setting.connections[0].accepting("application/json").get(&format!("{}?limit=1", kind.path)).await?;
    let list: serde_json::Value = serde_json::from_slice(&list)?;
    let version = list["metadata"]["resourceVersion"].as_str().context("a list has a resourceVersion")?.to_owned();
    let mut tasks = Vec::new();
    let mut connection = None;
    for number in 0..watchers {
        if number % STREAMS == 0 {
            let opened = Connection::open(&setting.config).await?;
            connection = Some(opened.accepting(accept));
        }
        let connection = connection.clone().context("opened above")?;
        let path = format!("{}?watch=1&resourceVersion={version}", kind.path);
        let mut response = connection.send(Method::GET, &path, "", Bytes::new()).await?;
        let (seen, all_seen) = (seen.clone(), all_seen.clone());
        let mut stream = Events::default();
        tasks.push(tokio::spawn(async move {
            while let Some(Ok(frame)) = response.body_mut().frame().await {
                let Some(data) = frame.data_ref() else {
                    continue;
                };
                let events = stream.count(data, is_protobuf);
                if seen.fetch_add(events, Ordering::Relaxed) + events >= expected {
                    all_seen.notify_one();
                }
            }
        }));
    }
    let work = async {
        for number in 0..CHANGES {
            let object = (kind.object)(&format!("b{number}"));
            setting.connections[number % setting.connections.len()].post(kind.path, object.to_string().into()).await?;
        }
        all_seen.notified().await;
        Ok(())
    };
    let ((), elapsed, used) = timed(&setting.args.pid, work).await?;
    tasks.iter().for_each(|task| task.abort());
    delete_all(setting, kind.path, CHANGES).await?;
    Ok(Row {
        name,
        operations: expected,
        elapsed,
        used,
        latency: None,
        reference: if is_protobuf { (0.0, 0.0) } else { (57_000.0, 0.04) },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_events_are_counted_regardless_of_where_the_stream_is_split_into_chunks() {
        let stream = b"\0\0\0\x02ab\0\0\0\x05\0\0\0\x01c";
        for cut in 0..stream.len() {
            let mut events = Events::default();
            let (first, second) = stream.split_at(cut);
            assert_eq!(events.count(first, true) + events.count(second, true), 2);
        }
        assert_eq!(Events::default().count(b"{}\n{}\n{", false), 2);
    }
}
