//! Calculates the number of replicas that a metric proposes. It does no I/O. The arithmetic and the messages are those of Kubernetes'
//! autoscaler.
//!
//! Amounts are in thousandths. Pods without metrics, and unready pods, never reverse the direction of scaling: they count as idle when
//! scaling up, and as busy when scaling down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use component_helpers::resource::{Options, is_pod_level, pod_requests};
use corev1_helpers::quantity::milli;
use corev1_helpers::{TypedPod, is_sidecar};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::support::{Meta, condition, is_ready, phase};

/// One metric sample of a pod.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PodMetric {
    pub(super) value: i64,
    pub(super) at: Timestamp,
    pub(super) window: SignedDuration,
}

/// The metric samples of pods, by pod name.
pub(super) type PodMetricsInfo = BTreeMap<String, PodMetric>;

/// The fractions by which a measured value may deviate from its target before the autoscaler acts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Tolerances {
    pub(super) down: f64,
    pub(super) up: f64,
}

impl Tolerances {
    fn allow(self, ratio: f64) -> bool {
        (1.0 - self.down..=1.0 + self.up).contains(&ratio)
    }
}

/// The inputs that the replica calculation needs for any metric.
#[derive(Clone, Copy)]
pub(super) struct ReplicaCalculator<'a> {
    /// All pods that the target's selector matches.
    pub(super) pods: &'a [Arc<Pod>],
    /// The target's current desired number of replicas.
    pub(super) replicas: i32,
    pub(super) tolerances: Tolerances,
    /// The period after a pod's start during which its CPU usage may be unrepresentative.
    pub(super) cpu_initialization: SignedDuration,
    /// The initial readiness delay. An unready pod counts as never having been ready if it became unready within this time after its start.
    pub(super) initial_readiness: SignedDuration,
    pub(super) now: Timestamp,
}

/// The average of a metric over all pods, to be compared with the autoscaler's target.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Average {
    ratio: f64,
    /// The usage as a percentage of the pods' requests, if the target is a utilization.
    pub(super) utilization: i32,
    pub(super) value: i64,
}

#[derive(Debug, Default)]
struct Groups<'a> {
    ready: i32,
    unready: BTreeSet<&'a str>,
    missing: BTreeSet<&'a str>,
    ignored: BTreeSet<&'a str>,
}

const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// Returns the replicas that bring the usage of `resource` to `target` percent of the pods' requests, and the current average.
pub(super) fn by_utilization(
    calculator: &ReplicaCalculator,
    samples: PodMetricsInfo,
    resource: &str,
    container: &str,
    target: i32,
) -> Result<(i32, Average), String> {
    let requests = requests(calculator.pods, container, resource);
    let measure = |samples: &PodMetricsInfo| {
        let requests = requests.as_ref().map_err(Clone::clone)?;
        utilization(samples, requests, target)
    };
    let assumed = |pod: &str| {
        let request = requests.as_ref().ok().and_then(|all| all.get(pod));
        let request = request.copied().unwrap_or(0);
        request.saturating_mul(i64::from(target.max(100))) / 100
    };
    propose(calculator, samples, resource == "cpu", &measure, &assumed)
}

/// Returns the number of replicas that would bring a metric's average value per pod to `target`, together with the current average.
pub(super) fn by_average(
    calculator: &ReplicaCalculator,
    samples: PodMetricsInfo,
    is_cpu: bool,
    target: i64,
) -> Result<(i32, Average), String> {
    let measure = |samples: &PodMetricsInfo| {
        let value = average(samples.values().map(|f| f.value));
        Ok(Average { ratio: value as f64 / target as f64, utilization: 0, value })
    };
    propose(calculator, samples, is_cpu, &measure, &|_| target)
}

/// Returns the number of replicas that is needed to bring a metric from `value` to `target`. The metric is a single value for all pods
/// together.
pub(super) fn by_value(calculator: &ReplicaCalculator, value: i64, target: i64) -> Result<i32, String> {
    let ratio = value as f64 / target as f64;
    if calculator.replicas == 0 {
        return Ok(rounded_up(ratio));
    }
    if calculator.tolerances.allow(ratio) {
        return Ok(calculator.replicas);
    }
    if calculator.pods.is_empty() {
        return Err(format!("unable to calculate ready pods: {NO_PODS}"));
    }
    let ready = |pod: &&Arc<Pod>| phase(pod) == "Running" && is_ready(pod);
    let ready = calculator.pods.iter().filter(ready).count();
    Ok(rounded_up(ratio * ready as f64))
}

/// Computes the replicas for an autoscaler metric whose `target` is an average per replica. `value` is the metric's total, and `running` is
/// the current number of replicas. Returns the desired number of replicas and the current value per replica.
pub(super) fn by_share(calculator: &ReplicaCalculator, running: i32, value: i64, target: i64) -> (i32, i64) {
    let ratio = value as f64 / (target as f64 * f64::from(running));
    let replicas = if calculator.tolerances.allow(ratio) { running } else { rounded_up(value as f64 / target as f64) };
    let share = (value as f64 / f64::from(running.max(1))).ceil();
    (replicas, share as i64)
}

/// Rounds a replica count up. Values that are too large saturate, and NaN becomes 0.
fn rounded_up(replicas: f64) -> i32 {
    replicas.ceil() as i32
}

fn propose(
    calculator: &ReplicaCalculator,
    mut samples: PodMetricsInfo,
    is_cpu: bool,
    measure: &dyn Fn(&PodMetricsInfo) -> Result<Average, String>,
    assumed: &dyn Fn(&str) -> i64,
) -> Result<(i32, Average), String> {
    if calculator.pods.is_empty() {
        return Err(NO_PODS.to_owned());
    }
    let groups = group(calculator, &samples, is_cpu);
    samples.retain(|pod, _| !groups.ignored.contains(pod.as_str()) && !groups.unready.contains(pod.as_str()));
    if samples.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".into());
    }
    let average = measure(&samples)?;
    let (replicas, ratio) = (calculator.replicas, average.ratio);
    let more = ratio > 1.0;
    let counts_unready = more && !groups.unready.is_empty();
    if !counts_unready && groups.missing.is_empty() {
        return Ok(if calculator.tolerances.allow(ratio) {
            (replicas, average)
        } else {
            (rounded_up(ratio * f64::from(groups.ready)), average)
        });
    }
    let mut assume = |pod: &str, value: i64| {
        let sample = PodMetric { value, at: calculator.now, window: SignedDuration::ZERO };
        samples.insert(pod.to_owned(), sample);
    };
    for pod in groups.missing.iter().filter(|_| ratio != 1.0) {
        assume(pod, if more { 0 } else { assumed(pod) });
    }
    for pod in groups.unready.iter().filter(|_| counts_unready) {
        assume(pod, 0);
    }
    let with_all = measure(&samples)?.ratio;
    let turned = (ratio < 1.0 && with_all > 1.0) || (more && with_all < 1.0);
    if calculator.tolerances.allow(with_all) || turned {
        return Ok((replicas, average));
    }
    let wanted = rounded_up(with_all * samples.len() as f64);
    // More pods that count must not turn the decision around either.
    let turned = (with_all < 1.0 && wanted > replicas) || (with_all > 1.0 && wanted < replicas);
    Ok((if turned { replicas } else { wanted }, average))
}

fn group<'a>(calculator: &ReplicaCalculator<'a>, samples: &PodMetricsInfo, is_cpu: bool) -> Groups<'a> {
    let mut groups = Groups::default();
    for pod in calculator.pods {
        let name = pod.name();
        if pod.is_deleting() || phase(pod) == "Failed" {
            groups.ignored.insert(name);
        } else if phase(pod) == "Pending" {
            groups.unready.insert(name);
        } else if let Some(sample) = samples.get(name) {
            if is_cpu && !is_sample_valid(calculator, pod, sample) {
                groups.unready.insert(name);
            } else {
                groups.ready += 1;
            }
        } else {
            groups.missing.insert(name);
        }
    }
    groups
}

/// Returns whether a pod's CPU sample reflects its steady load rather than its startup.
fn is_sample_valid(calculator: &ReplicaCalculator, pod: &Pod, sample: &PodMetric) -> bool {
    let started = pod.status.as_ref().and_then(|s| s.start_time.as_ref());
    let (Some(ready), Some(started)) = (condition(pod, "Ready"), started) else {
        return false;
    };
    let changed = ready.last_transition_time.as_ref();
    let changed = changed.map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    if calculator.now.duration_since(started.0) < calculator.cpu_initialization {
        return ready.status != "False" && sample.at.duration_since(changed) >= sample.window;
    }
    ready.status != "False" || changed.duration_since(started.0) >= calculator.initial_readiness
}

/// Sums values with saturation, because external measurements and requests may be arbitrarily large.
pub(super) fn total(values: impl IntoIterator<Item = i64>) -> i64 {
    values.into_iter().fold(0, i64::saturating_add)
}

fn average(values: impl ExactSizeIterator<Item = i64>) -> i64 {
    let count = values.len().max(1) as i128;
    i64::try_from(values.map(i128::from).sum::<i128>() / count).expect("an average is between its values")
}

fn utilization(samples: &PodMetricsInfo, requests: &BTreeMap<&str, i64>, target: i32) -> Result<Average, String> {
    let known = samples.iter().filter_map(|(pod, sample)| {
        let request = requests.get(pod.as_str())?;
        Some((sample.value, *request))
    });
    let known: Vec<(i64, i64)> = known.collect();
    let used: i128 = known.iter().map(|(used, _)| i128::from(*used)).sum();
    let requested: i128 = known.iter().map(|(_, request)| i128::from(*request)).sum();
    if requested == 0 {
        return Err("no metrics returned matched known pods".into());
    }
    let percent = used * 100 / requested;
    let furthest = if percent < 0 { i32::MIN } else { i32::MAX };
    let percent = i32::try_from(percent).unwrap_or(furthest);
    Ok(Average {
        ratio: f64::from(percent) / f64::from(target),
        utilization: percent,
        value: average(known.iter().map(|(used, _)| *used)),
    })
}

/// Returns how much of `resource` each pod requests, keyed by pod name. If `container` is not empty, only the request of the container with
/// that name counts.
fn requests<'a>(pods: &'a [Arc<Pod>], container: &str, resource: &str) -> Result<BTreeMap<&'a str, i64>, String> {
    let all = pods.iter();
    all.map(|pod| request(pod, container, resource).map(|request| (pod.name(), request))).collect()
}

fn request(pod: &Pod, container: &str, resource: &str) -> Result<i64, String> {
    let Some(spec) = &pod.spec else {
        return Ok(0);
    };
    let of_pod = spec.resources.iter().flat_map(|r| &r.requests);
    if container.is_empty() && of_pod.flatten().any(|(name, _)| is_pod_level(name)) {
        // Its containers need no requests then.
        // The usage that is compared with them has no overhead either.
        let options = Options { exclude_overhead: true, ..Options::default() };
        let requests = pod_requests(&TypedPod::new(pod), options);
        let request = requests.get(resource).map(|amount| amount.milli_value());
        return request.ok_or_else(|| format!("missing pod-level request for {resource} in Pod {}", pod.name()));
    }
    let sidecars = spec.init_containers.iter().flatten().filter(|c| is_sidecar(c));
    let all = spec.containers.iter().chain(sidecars);
    let meant: Vec<&Container> = all.filter(|c| container.is_empty() || c.name == container).collect();
    if meant.is_empty() && !container.is_empty() {
        return Err(format!("container {container} not found in Pod {}", pod.name()));
    }
    let requests = meant.into_iter().map(|c| {
        let requests = c.resources.as_ref().and_then(|r| r.requests.as_ref());
        let request = requests.and_then(|all| all.get(resource));
        request.map(milli).ok_or_else(|| {
            let (container, pod) = (&c.name, pod.name());
            format!("missing request for {resource} in container {container} of Pod {pod}")
        })
    });
    let requests: Result<Vec<i64>, String> = requests.collect();
    Ok(total(requests?))
}

#[cfg(test)]
#[path = "calculate_tests.rs"]
mod tests;
