//! Probe counters and durations for `/metrics/probes`. A container's counts are removed when its probes end.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use node_core::spec;
use parking_lot::Mutex;

/// The upper bounds of the buckets of [`Durations`], in seconds: the defaults of Prometheus' client libraries.
pub const BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// A histogram of the durations of probes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Durations {
    /// The cumulative bucket counts: how many probes took no longer than each bound.
    pub within: [u64; BUCKETS.len()],
    pub count: u64,
    pub sum: Duration,
}

impl Durations {
    fn add(&mut self, took: Duration) {
        let classes = self.within.iter_mut().zip(BUCKETS);
        for (count, _) in classes.filter(|(_, bound)| took.as_secs_f64() <= *bound) {
            *count += 1;
        }
        self.count += 1;
        self.sum += took;
    }

    /// Adds the durations of `other` to this histogram.
    pub fn merge(&mut self, other: &Durations) {
        let classes = self.within.iter_mut().zip(other.within);
        classes.for_each(|(own, more)| *own += more);
        self.count += other.count;
        self.sum += other.sum;
    }
}

/// The numbers of successful, failed and unknown results of one probe of one container, and their durations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProbeCounts {
    pub namespace: String,
    pub pod: String,
    pub pod_uid: String,
    pub container: String,
    /// The type of the probe: `Startup`, `Liveness` or `Readiness`.
    pub probe: &'static str,
    pub successful: u64,
    pub failed: u64,
    pub unknown: u64,
    pub times: Durations,
}

/// The key of a probe's counts: the pod's uid, the container's name and the probe's type.
type Key = (String, String, &'static str);

/// The probe counts for the metrics. They are global, because the process serves one set of metrics. Each entry also has the number of
/// probes that use it, since a container and its replacement may share an entry for a moment.
static COUNTS: Mutex<BTreeMap<Key, (ProbeCounts, usize)>> = Mutex::new(BTreeMap::new());

/// Returns the result counts of all running probes, sorted by pod uid, container name and probe type.
pub fn probe_counts() -> Vec<ProbeCounts> {
    let counts = COUNTS.lock();
    counts.values().map(|(counts, _)| counts.clone()).collect()
}

/// Counts the results of one probe for the metrics, until it is dropped.
pub(super) struct Counter(Key);

impl Counter {
    pub(super) fn new(pod: &Pod, container: &str, probe: &'static str) -> Counter {
        let key = (spec::uid(pod).to_owned(), container.to_owned(), probe);
        let mut counts = COUNTS.lock();
        let (_, users) = counts.entry(key.clone()).or_insert_with(|| {
            let fresh = ProbeCounts {
                namespace: spec::namespace(pod).into(),
                pod: spec::name(pod).into(),
                pod_uid: key.0.clone(),
                container: container.into(),
                probe,
                ..ProbeCounts::default()
            };
            (fresh, 0)
        });
        *users += 1;
        Counter(key)
    }

    /// Records one probe result. An `outcome` of `None` is a probe that could not be executed.
    pub(super) fn count(&self, outcome: Option<bool>, took: Duration) {
        if let Some((counts, _)) = COUNTS.lock().get_mut(&self.0) {
            counts.times.add(took);
            match outcome {
                Some(true) => counts.successful += 1,
                Some(false) => counts.failed += 1,
                None => counts.unknown += 1,
            }
        }
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        let mut counts = COUNTS.lock();
        let left = counts.get_mut(&self.0).map(|(_, users)| {
            *users -= 1;
            *users
        });
        if left == Some(0) {
            counts.remove(&self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_result_metrics_are_removed_when_the_last_probe_that_uses_them_ends() {
        let pod = serde_json::json!({"metadata": {"name": "p", "namespace": "n", "uid": "counted"}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let found = || {
            let mut all = probe_counts().into_iter();
            all.find(|c| c.pod_uid == "counted")
        };
        let first = Counter::new(&pod, "c", "Liveness");
        [Some(true), Some(true), Some(false), None]
            .iter()
            .for_each(|outcome| first.count(*outcome, Duration::from_millis(20)));
        // The container's successor is probed before the last one's probe has ended.
        let second = Counter::new(&pod, "c", "Liveness");
        drop(first);
        let counts = found().expect("one is left");
        assert_eq!((counts.successful, counts.failed, counts.unknown), (2, 1, 1));
        assert_eq!((counts.times.within[1], counts.times.within[2]), (0, 4));
        drop(second);
        assert_eq!(found(), None);
    }
}
