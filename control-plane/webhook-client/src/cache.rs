//! A cache of responses, keyed by the digest of their request. Concurrent equal requests share one call, and a failure is not cached.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/authentication/token/cache`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;

use crate::CallError;

const ENTRIES_LIMIT: usize = 8192;

/// A cached webhook call, which concurrent requests share. It yields the response, the time when the response arrived, and its time to
/// live.
type Entry<T> = Shared<BoxFuture<'static, Result<(T, Instant, Duration), CallError>>>;

pub struct ResponseCache<T>(Mutex<HashMap<Vec<u8>, Entry<T>>>);

impl<T> Default for ResponseCache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone + Send + Sync + 'static> ResponseCache<T> {
    /// Returns the response to `request`. On a cache miss, `call` provides it with its time to live. `call` runs to completion even if the
    /// caller is cancelled, so it needs its own timeout.
    pub async fn get(
        &self,
        request: &str,
        call: impl Future<Output = Result<(T, Duration), CallError>> + Send + 'static,
    ) -> Result<T, CallError> {
        let key = digest(&SHA256, request.as_bytes());
        let entry = {
            let mut entries = self.0.lock();
            let known = entries.get(key.as_ref()).filter(|entry| is_live(entry)).cloned();
            known.unwrap_or_else(|| {
                make_room(&mut entries);
                let call = call.map(|outcome| outcome.map(|(value, ttl)| (value, Instant::now(), ttl)));
                let entry = call.boxed().shared();
                entries.insert(key.as_ref().to_vec(), entry.clone());
                tokio::spawn(entry.clone());
                entry
            })
        };
        entry.await.map(|(value, ..)| value)
    }
}

fn is_live<T>(entry: &Entry<T>) -> bool {
    entry.peek().is_none_or(|outcome| matches!(outcome, Ok((_, at, ttl)) if at.elapsed() < *ttl))
}

fn make_room<T>(entries: &mut HashMap<Vec<u8>, Entry<T>>) {
    if entries.len() >= ENTRIES_LIMIT {
        let mut places = 0..ENTRIES_LIMIT * 3 / 4;
        entries.retain(|_, entry| is_live(entry) && places.next().is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn webhook_cache_reuses_only_successful_responses_that_have_not_expired() {
        let cache = ResponseCache::default();
        let get = |outcome| cache.get("a", std::future::ready(outcome));
        assert_eq!(get(Err(CallError::Timeout)).await, Err(CallError::Timeout));
        assert_eq!(get(Ok((1, Duration::ZERO))).await, Ok(1));
        assert_eq!(get(Ok((2, HOUR))).await, Ok(2));
        assert_eq!(get(Ok((3, HOUR))).await, Ok(2));
    }

    #[tokio::test]
    async fn webhook_response_cache_is_bounded() {
        let cache = ResponseCache::default();
        for number in 0..=ENTRIES_LIMIT {
            cache.get(&number.to_string(), async { Ok(((), HOUR)) }).await.unwrap();
        }
        assert!(cache.0.lock().len() < ENTRIES_LIMIT);
    }
}
