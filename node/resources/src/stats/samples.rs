//! Samples of CPU time, taken during recent requests for resource statistics. The current CPU usage is computed from the increase in CPU
//! time since one of these samples.
//!
//! Samples are taken only when statistics are requested. The first request after a pause therefore waits for a short initial measurement.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::jiff;
use parking_lot::Mutex;

/// The preferred time window for computing CPU usage rates, which would fluctuate too much over a shorter window. A rate is computed from
/// the newest sample that is at least this old.
const PREFERRED_WINDOW: SignedDuration = SignedDuration::from_secs(10);
/// The age after which a CPU sample is discarded, since it says nothing about current usage.
const MAX_SAMPLE_AGE: SignedDuration = SignedDuration::from_secs(60);
/// The shortest time between two samples from which a CPU usage rate is computed. The first measurement, which has no earlier sample, waits
/// this long.
pub(super) const MIN_WINDOW: Duration = Duration::from_secs(1);
/// The maximum number of CPU samples that are kept.
const SAMPLES_LIMIT: usize = 16;

/// The CPU time used, in nanoseconds, keyed by container id. The CPU time of the whole node is under the key [`NODE`].
pub type Counters = HashMap<String, u64>;
/// The key under which a sample holds the CPU time of the whole node, in the same map as the CPU times of the containers.
pub const NODE: &str = "";
/// The name of the system container that represents all pods together in the node's statistics.
pub const PODS: &str = "pods";

/// A sample of the CPU time counters at one moment.
#[derive(Debug, Clone, Default)]
pub struct Sample {
    pub at: Timestamp,
    pub counters: Counters,
}

/// The average CPU usage over a time window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The CPU usage in billionths of a core.
    pub nanocores: u64,
    pub window: SignedDuration,
}

/// The samples of CPU time from the last minute, from which usage rates are computed.
#[derive(Debug, Default)]
pub struct Samples(Mutex<VecDeque<Sample>>);

impl Samples {
    /// Returns the earlier sample against which to compute the CPU usage at `now`: the newest one that is at least `PREFERRED_WINDOW` old,
    /// or else the oldest one. Samples younger than `MIN_WINDOW` or older than `MAX_SAMPLE_AGE` are not considered.
    pub(crate) fn baseline(&self, now: Timestamp) -> Option<Sample> {
        let samples = self.0.lock();
        let age = |sample: &&Sample| now.duration_since(sample.at);
        let mut usable = samples.iter().filter(|s| {
            let shortest = SignedDuration::try_from(MIN_WINDOW).unwrap_or_default();
            (shortest..=MAX_SAMPLE_AGE).contains(&age(s))
        });
        let preferred = usable.clone().rfind(|s| age(s) >= PREFERRED_WINDOW);
        preferred.or_else(|| usable.next()).cloned()
    }

    /// Stores a sample of CPU times, unless the previous sample is less than a second old.
    pub(crate) fn keep(&self, sample: Sample) {
        let mut samples = self.0.lock();
        let is_new =
            samples.back().is_none_or(|last| sample.at.duration_since(last.at) >= SignedDuration::from_secs(1));
        samples.retain(|old| sample.at.duration_since(old.at) <= MAX_SAMPLE_AGE);
        if is_new {
            samples.push_back(sample);
        }
        if samples.len() > SAMPLES_LIMIT {
            samples.pop_front();
        }
    }
}

impl Sample {
    /// Returns a container's CPU usage since `before`, or since its creation (`created_at`, in nanoseconds since 1970) if that is later.
    /// Returns `None` for a container that is younger than `PREFERRED_WINDOW` and has no sample.
    pub fn rate(&self, before: &Sample, id: &str, created_at: i64) -> Option<Rate> {
        let now = *self.counters.get(id)?;
        let (since, then) = match before.counters.get(id) {
            Some(then) => (before.at, *then),
            None => {
                let created = Timestamp::from_nanosecond(created_at.into()).ok()?;
                let age = self.at.duration_since(created);
                if !(PREFERRED_WINDOW..=MAX_SAMPLE_AGE).contains(&age) {
                    return None;
                }
                (created, 0)
            }
        };
        let window = self.at.duration_since(since);
        let nanoseconds = u128::try_from(window.as_nanos()).ok().filter(|n| *n > 0)?;
        let used = u128::from(now.checked_sub(then)?);
        let nanocores = u64::try_from(used * 1_000_000_000 / nanoseconds).ok()?;
        Some(Rate { nanocores, window })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1000 + seconds).expect("a time")
    }

    fn sample(seconds: i64, used: u64) -> Sample {
        Sample { at: at(seconds), counters: [("c".to_owned(), used)].into() }
    }

    #[test]
    fn cpu_usage_rate_is_computed_from_the_newest_sample_that_is_old_enough() {
        for (kept, now, expect) in [
            (&[][..], 0, None),
            (&[0], 0, None),
            (&[0], 1, Some(0)),
            (&[0], 15, Some(0)),
            (&[0], 61, None),
            (&[0, 5, 10], 15, Some(5)),
            (&[0, 15, 30], 45, Some(30)),
            (&[0, 15, 30], 37, Some(15)),
            (&[30, 33], 35, Some(30)),
        ] {
            let samples = Samples::default();
            kept.iter().for_each(|s| samples.keep(sample(*s, 0)));
            let found = samples.baseline(at(now)).map(|s| s.at);
            assert_eq!(found, expect.map(at), "{kept:?} {now}");
        }
    }

    #[test]
    fn cpu_usage_is_the_increase_in_cpu_time_divided_by_the_time_between_two_samples() {
        let created = |seconds: i64| i64::try_from(at(seconds).as_nanosecond()).expect("a time");
        let now = sample(20, 3_000_000_000);
        let rate = |before: Sample, created_at: i64| {
            let rate = now.rate(&before, "c", created_at)?;
            Some((rate.nanocores, rate.window.as_secs()))
        };
        let none = |seconds: i64| Sample { counters: Counters::new(), ..sample(seconds, 0) };
        assert_eq!(rate(sample(10, 1_000_000_000), 0), Some((200_000_000, 10)));
        // One that is new since the sample is measured from its start, once it is old enough.
        assert_eq!(rate(none(0), created(5)), Some((200_000_000, 15)));
        assert_eq!(rate(none(0), created(15)), None);
        assert_eq!(rate(none(0), created(-500)), None);
        // A counter that went back is that of another.
        assert_eq!(rate(sample(10, 4_000_000_000), 0), None);
        assert_eq!(now.rate(&sample(0, 0), "other", 0), None);
    }

    #[test]
    fn number_of_stored_cpu_samples_is_bounded() {
        let samples = Samples::default();
        for seconds in 0..100 {
            samples.keep(sample(seconds, 0));
            samples.keep(sample(seconds, 0));
        }
        assert_eq!(samples.0.lock().len(), SAMPLES_LIMIT);
    }
}
