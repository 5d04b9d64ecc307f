//! Counts the open watches and other streaming requests, by user and by the watched collection. Such requests hold no seat of a priority
//! level while they are open.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/watch_tracker.go`.

use std::sync::Arc;

use api_machinery::Status;
use parking_lot::Mutex;

use crate::budget::Holdings;
use crate::{RequestDigest, hash, too_many_requests};

/// The maximum number of concurrent watches per user. A node's agent has some hundreds, a controller some dozens.
const WATCHES_PER_USER: usize = 10_000;
/// The maximum number of concurrent log streams, commands in containers, port forwards and proxied connections per user.
const SESSIONS_PER_USER: usize = 1000;

#[derive(Debug, Default)]
struct Counts {
    by_user: Holdings,
    by_collection: Holdings,
}

#[derive(Debug, Default)]
pub(crate) struct Streams(Arc<Mutex<Counts>>);

/// A guard that counts one of a user's open streams until it is dropped.
#[derive(Debug)]
pub struct StreamSeat {
    counts: Arc<Mutex<Counts>>,
    user: u64,
    collection: Option<u64>,
}

impl Streams {
    pub fn enter(&self, user: &str, is_watch: bool) -> Result<StreamSeat, Status> {
        let limit = if is_watch { WATCHES_PER_USER } else { SESSIONS_PER_USER };
        let (user, mut counts) = (hash((user, is_watch)), self.0.lock());
        if counts.by_user.of(user) >= limit {
            return Err(too_many_requests(1));
        }
        counts.by_user.add(user, 1);
        Ok(StreamSeat { counts: self.0.clone(), user, collection: None })
    }

    pub fn watchers(&self, write: &RequestDigest<'_>) -> usize {
        let counts = self.0.lock();
        let count = |namespace| counts.by_collection.of(collection(write, namespace));
        match write.namespace {
            "" => count(""),
            namespace => count("") + count(namespace),
        }
    }
}

fn collection(request: &RequestDigest<'_>, namespace: &str) -> u64 {
    hash((request.api_group, request.resource, namespace))
}

impl StreamSeat {
    /// Registers this stream as a watch of the collection that the request `watch` names. Flow control counts these watches per collection,
    /// because every write to a collection must notify all of them.
    pub fn track(&mut self, watch: &RequestDigest<'_>) {
        self.collection.get_or_insert_with(|| {
            let key = collection(watch, watch.namespace);
            self.counts.lock().by_collection.add(key, 1);
            key
        });
    }
}

impl Drop for StreamSeat {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.by_user.remove(self.user, 1);
        if let Some(key) = self.collection {
            counts.by_collection.remove(key, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_on_open_streaming_requests_applies_to_each_user_separately() {
        let streams = Streams::default();
        let seats = (0..SESSIONS_PER_USER).map(|_| streams.enter("a", false).unwrap());
        let seats: Vec<_> = seats.collect();
        assert_eq!(streams.enter("a", false).unwrap_err().code, 429);
        assert!(streams.enter("a", true).is_ok() && streams.enter("b", false).is_ok());
        drop(seats);
        assert!(streams.enter("a", false).is_ok());
    }

    #[test]
    fn flow_control_counts_same_namespace_and_cluster_wide_watches_as_affected_by_a_write() {
        let streams = Streams::default();
        let pods = |namespace| RequestDigest { resource: "pods", namespace, ..RequestDigest::default() };
        let watches = ["", "a", "b"].map(|namespace| {
            let mut seat = streams.enter("u", true).unwrap();
            seat.track(&pods(namespace));
            seat
        });
        assert_eq!(["a", "c"].map(|n| streams.watchers(&pods(n))), [2, 1]);
        drop(watches);
        assert_eq!(streams.watchers(&pods("a")), 0);
    }
}
