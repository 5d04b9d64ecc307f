//! Expectations: the writes that a controller has made but not yet observed through its informer.
//!
//! The informer lags behind a create, so a controller that counted pods in the meantime would create too many. It therefore records how
//! many creations and which deletions it expects, and skips the key until they are observed (or until so much time has passed that they
//! must have been missed). A missed write sends no event, so the key is queued again at that time.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api_client::ObjectKey;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::Queue;

/// The time after which a controller stops waiting for its informer to show the creations and deletions that it made for an owner.
const EXPIRY: Duration = Duration::from_secs(300);

struct Expected {
    creations: usize,
    /// The UIDs of the objects whose deletion is expected.
    deletions: HashSet<String>,
    since: Instant,
}

/// The creations and deletions that a controller has requested but not yet observed, by the key of the owning object.
#[derive(Default)]
pub(crate) struct Expectations {
    all: Mutex<HashMap<ObjectKey, Expected>>,
    /// `None` for a controller that expects nothing.
    queue: Option<Queue>,
}

impl Expectations {
    pub(crate) fn new(queue: &Queue) -> Arc<Self> {
        Arc::new(Self { all: Mutex::default(), queue: Some(queue.clone()) })
    }

    /// Records that the owner `key` expects `count` more objects to be created. Call it before the first of these objects is created.
    pub(crate) fn expect_creations(&self, key: &ObjectKey, count: usize) {
        self.change(key, |expected| expected.creations += count);
    }

    pub(crate) fn expect_deletions(&self, key: &ObjectKey, uids: impl IntoIterator<Item = String>) {
        self.change(key, |expected| expected.deletions.extend(uids));
    }

    /// Lowers by one the number of creations that the owner `key` waits for, because the informer has shown one of them or never will.
    pub(crate) fn creation_observed(&self, key: &ObjectKey) {
        if let Some(expected) = self.all.lock().get_mut(key) {
            expected.creations = expected.creations.saturating_sub(1);
        }
    }

    /// Stops the owner `key` from waiting for the deletion of the object `uid`, because the informer has shown that deletion or never will.
    pub(crate) fn deletion_observed(&self, key: &ObjectKey, uid: &str) {
        if let Some(expected) = self.all.lock().get_mut(key) {
            expected.deletions.remove(uid);
        }
    }

    /// Returns whether the informer has shown all creations and deletions that the controller made for the owner `key`, or the wait for
    /// them has expired.
    pub(crate) fn satisfied(&self, key: &ObjectKey) -> bool {
        let all = self.all.lock();
        let awaited = all.get(key).filter(|expected| expected.creations > 0 || !expected.deletions.is_empty());
        let awaited = awaited.filter(|expected| expected.since.elapsed() < EXPIRY);
        awaited.inspect(|expected| self.wake_at_expiry(key, expected)).is_none()
    }

    /// Drops the expectations of a deleted owner.
    pub(crate) fn forget(&self, key: &ObjectKey) {
        self.all.lock().remove(key);
    }

    fn change(&self, key: &ObjectKey, change: impl FnOnce(&mut Expected)) {
        let mut all = self.all.lock();
        let fresh = || Expected { creations: 0, deletions: HashSet::new(), since: Instant::now() };
        let expected = all.entry(key.clone()).or_insert_with(fresh);
        if expected.since.elapsed() >= EXPIRY {
            *expected = fresh();
        }
        if expected.creations == 0 && expected.deletions.is_empty() {
            expected.since = Instant::now();
        }
        change(expected);
        self.wake_at_expiry(key, expected);
    }

    fn wake_at_expiry(&self, key: &ObjectKey, expected: &Expected) {
        if let Some(queue) = &self.queue {
            queue.add_after(key.clone(), EXPIRY.saturating_sub(expected.since.elapsed()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn controller_expectations_stay_unsatisfied_until_the_changes_are_observed_or_time_out() {
        let queue = Queue::new();
        let expectations = Expectations::new(&queue);
        let key = ObjectKey::new("ns", "a");
        assert!(expectations.satisfied(&key));
        expectations.expect_creations(&key, 2);
        expectations.creation_observed(&key);
        assert!(!expectations.satisfied(&key));
        expectations.creation_observed(&key);
        expectations.creation_observed(&key);
        assert!(expectations.satisfied(&key));
        expectations.expect_deletions(&key, ["u".to_owned()]);
        expectations.deletion_observed(&key, "other");
        assert!(!expectations.satisfied(&key));
        tokio::time::advance(EXPIRY + Duration::from_secs(1)).await;
        assert!(expectations.satisfied(&key));
        assert_eq!(tokio::time::timeout(EXPIRY, queue.next()).await, Ok(Some(key)));
    }
}
