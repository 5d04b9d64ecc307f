//! Exponential backoff per key, for work that must not be repeated in a tight loop.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Once this many keys have a backoff, the idle ones are forgotten. A key is idle if its backoff ended more than twice the longest delay
/// ago.
const KEYS_LIMIT: usize = 10_000;

/// Exponential backoff per key.
pub(crate) struct Backoff<K> {
    shortest: Duration,
    longest: Duration,
    keys: Mutex<HashMap<K, (health::Backoff, Instant)>>,
}

impl<K: Eq + Hash> Backoff<K> {
    pub(crate) fn new(shortest: Duration, longest: Duration) -> Self {
        Self { shortest, longest, keys: Mutex::default() }
    }

    /// Returns the remaining backoff delay of `key`, or `None` if the key may be processed now. A call that returns `None` also starts the
    /// key's next, longer backoff.
    pub(crate) fn next(&self, key: K) -> Option<Duration> {
        let now = Instant::now();
        let mut keys = self.keys.lock();
        if keys.len() >= KEYS_LIMIT {
            let forget_after = 2 * self.longest;
            keys.retain(|_, (_, until)| *until + forget_after > now);
        }
        let new = (health::Backoff::new(self.shortest, self.longest), now);
        let (backoff, until) = keys.entry(key).or_insert(new);
        if *until > now {
            return Some(*until - now);
        }
        if now.duration_since(*until) > 2 * self.longest {
            backoff.reset();
        }
        *until = now + backoff.next_delay();
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn exponential_backoff_grows_separately_for_each_key() {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(3));
        assert_eq!(backoff.next("a"), None);
        assert_eq!(backoff.next("a"), Some(Duration::from_secs(1)));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(backoff.next("a"), None);
        assert_eq!(backoff.next("a"), Some(Duration::from_secs(2)));
        assert_eq!(backoff.next("b"), None);
    }
}
