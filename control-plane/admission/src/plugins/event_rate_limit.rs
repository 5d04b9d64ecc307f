//! EventRateLimit: token buckets for writes of Events, for the server and by namespace, user or object.
//!
//! Upstream: `plugin/pkg/admission/eventratelimit`.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use api_machinery::{ObjectExt, Reason, Status};
use component_helpers::{Rate, TokenBucket};
use config_files::{ConfigError, decode_kind, require};
use dyn_async::dyn_async;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use super::{aggregate, writes};
use crate::interfaces::{Admission, Attributes};

const DEFAULT_CACHE_SIZE: usize = 4096;
const SOURCE_AND_OBJECT: [[&str; 2]; 7] = [
    ["source", "component"],
    ["source", "host"],
    ["involvedObject", "kind"],
    ["involvedObject", "namespace"],
    ["involvedObject", "name"],
    ["involvedObject", "uid"],
    ["involvedObject", "apiVersion"],
];

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Configuration {
    limits: Vec<Limit>,
}

impl Configuration {
    pub(super) fn decode(document: Value) -> Result<Self, ConfigError> {
        let configuration: Self =
            decode_kind(document, "Configuration", &["eventratelimit.admission.k8s.io/v1alpha1"])?;
        require(!configuration.limits.is_empty(), "limits", "must not be empty")?;
        Ok(configuration)
    }
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Limit {
    r#type: LimitType,
    qps: NonZeroU32,
    burst: NonZeroU32,
    cache_size: Option<usize>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum LimitType {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

impl LimitType {
    fn key(self, attributes: &Attributes) -> String {
        match (self, &attributes.object) {
            (Self::Namespace, _) => attributes.namespace.clone(),
            (Self::User, _) => attributes.user.name.clone(),
            (Self::SourceAndObject, Some(event)) => SOURCE_AND_OBJECT.map(|path| event.text(&path)).concat(),
            _ => String::new(),
        }
    }
}

struct Buckets {
    limit: Limit,
    hasher: RandomState,
    /// The token buckets of the Event rate limit. They are keyed by a hash, because the original key may be long. Each has the
    /// time of its last use.
    buckets: HashMap<u64, (Instant, TokenBucket)>,
}

impl Buckets {
    fn new(limit: Limit) -> Self {
        Self { limit, hasher: RandomState::new(), buckets: HashMap::new() }
    }

    fn take(&mut self, key: &str, now: Instant) -> bool {
        let rate = Rate { interval: Duration::from_secs(1) / self.limit.qps.get(), burst: self.limit.burst.get() };
        let key = self.hasher.hash_one(key);
        let size = self.limit.cache_size.filter(|size| *size > 0).unwrap_or(DEFAULT_CACHE_SIZE);
        if self.buckets.len() >= size && !self.buckets.contains_key(&key) {
            // The least recently used eighth goes.
            let mut uses: Vec<Instant> = self.buckets.values().map(|(used, _)| *used).collect();
            let oldest = *uses.select_nth_unstable(size / 8).1;
            self.buckets.retain(|_, (used, _)| *used > oldest);
        }
        let (used, bucket) = self.buckets.entry(key).or_insert((now, TokenBucket::full(now)));
        *used = now;
        bucket.try_take(rate, now)
    }
}

pub(super) struct EventRateLimit(Mutex<Vec<Buckets>>);

impl EventRateLimit {
    pub(super) fn new(configuration: &Configuration) -> Self {
        Self(Mutex::new(configuration.limits.iter().copied().map(Buckets::new).collect()))
    }
}

#[dyn_async]
impl Admission for EventRateLimit {
    fn name(&self) -> &'static str {
        "EventRateLimit"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        writes(attributes, "events") && !attributes.dry_run
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let reached = |buckets: &mut Buckets| {
            let limit = buckets.limit.r#type;
            let key = limit.key(attributes);
            (!buckets.take(&key, Instant::now())).then(|| format!("limit reached on type {limit:?} for key {key}"))
        };
        let errors = self.0.lock().iter_mut().filter_map(reached).collect();
        aggregate(errors).map_or(Ok(()), |errors| {
            Err(Status::new(429, Reason::TooManyRequests, format!("Too many requests: {errors}")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_rate_limit_buckets_refill_up_to_the_burst_and_their_number_is_capped_by_cache_size() {
        let limit = serde_json::json!({"type": "User", "qps": 2, "burst": 3, "cacheSize": 2});
        let (mut buckets, start) = (Buckets::new(Limit::deserialize(limit).unwrap()), Instant::now());
        for (key, second, expect) in [("a", 0, 3), ("b", 0, 3), ("a", 1, 2), ("c", 1, 3), ("a", 1, 0), ("a", 60, 3)] {
            let now = start + Duration::from_secs(second);
            assert_eq!((0..9).filter(|_| buckets.take(key, now)).count(), expect, "{key} at {second}");
            assert!(buckets.buckets.len() <= 2);
        }
    }
}
