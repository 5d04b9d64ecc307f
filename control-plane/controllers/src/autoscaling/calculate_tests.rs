//! Tests the replica counts that are calculated from pods and their metric samples.

use serde_json::json;

use super::*;

fn now() -> Timestamp {
    "2026-01-01T12:00:00Z".parse().expect("a time")
}

/// Returns a running pod that requests one CPU. `state` is its readiness or its phase.
fn pod(name: usize, state: &str) -> Arc<Pod> {
    let (phase, ready) = match state {
        "ready" => ("Running", "True"),
        "unready" => ("Running", "False"),
        phase => (phase, "False"),
    };
    let pod = json!({
        "metadata": {"name": name.to_string()},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
        "status": {"phase": phase, "startTime": "2026-01-01T11:00:00Z", "conditions": [
            {"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T11:00:05Z"}]},
    });
    Arc::new(serde_json::from_value(pod).expect("a pod"))
}

fn samples(values: &[i64]) -> PodMetricsInfo {
    let sample = |value: &i64| PodMetric { value: *value, at: now(), window: SignedDuration::from_secs(60) };
    let named = values.iter().enumerate();
    named.map(|(name, value)| (name.to_string(), sample(value))).collect()
}

fn calculator(pods: &[Arc<Pod>], replicas: i32) -> ReplicaCalculator<'_> {
    ReplicaCalculator {
        pods,
        replicas,
        tolerances: Tolerances { down: 0.1, up: 0.1 },
        cpu_initialization: SignedDuration::from_secs(300),
        initial_readiness: SignedDuration::from_secs(30),
        now: now(),
    }
}

#[test]
fn desired_replicas_are_computed_from_resource_usage_as_a_percentage_of_requests() {
    // Pods, measured millicores of the first of them, target in percent; replicas, percent measured.
    for (pods, values, target, expect) in [
        (&["ready"; 3][..], &[300, 500, 700][..], 30, (5, 50)),
        (&["ready"; 5], &[100, 300, 500, 250, 250], 50, (3, 28)),
        (&["ready"; 3], &[540, 500, 520], 50, (3, 52)),
        // One that never was ready counts as idle on the way up, and not at all on the way down.
        (&["unready", "ready", "ready"], &[300, 500, 700], 30, (4, 60)),
        (&["ready", "unready", "unready"], &[400, 500, 700], 30, (3, 40)),
        (&["ready", "ready", "Pending"], &[100, 100, 0], 50, (1, 10)),
        // Nothing is known of the others: idle on the way up, busy on the way down.
        (&["ready"; 2], &[1000], 100, (2, 100)),
        (&["ready"; 2], &[1950], 100, (2, 195)),
        (&["ready"; 2], &[300], 50, (2, 30)),
        (&["ready"; 4], &[100, 100, 100], 90, (2, 10)),
        // What has failed is no part of it.
        (&["ready", "ready", "Failed"], &[600, 600], 30, (4, 60)),
    ] {
        let all: Vec<_> = pods.iter().enumerate().map(|(i, state)| pod(i, state)).collect();
        let replicas = i32::try_from(pods.len()).expect("few");
        let found = by_utilization(&calculator(&all, replicas), samples(values), "cpu", "", target);
        let found = found.map(|(replicas, average)| (replicas, average.utilization));
        assert_eq!(found, Ok(expect), "{pods:?} {values:?}");
    }
}

#[test]
fn desired_replicas_scale_with_the_ratio_of_the_average_pod_metric_to_its_target() {
    for (pods, values, target, expect) in [
        (&["ready"; 3][..], &[20_000, 10_000, 30_000][..], 15_000, (4, 20_000)),
        (&["ready"; 5], &[12_000; 5], 20_000, (3, 12_000)),
        // Readiness says nothing of what is no processor time.
        (&["unready"; 3], &[20_000; 3], 15_000, (4, 20_000)),
    ] {
        let all: Vec<_> = pods.iter().enumerate().map(|(i, state)| pod(i, state)).collect();
        let replicas = i32::try_from(pods.len()).expect("few");
        let found = by_average(&calculator(&all, replicas), samples(values), false, target);
        let found = found.map(|(replicas, average)| (replicas, average.value));
        assert_eq!(found, Ok(expect), "{pods:?} {values:?}");
    }
}

#[test]
fn desired_replicas_scale_with_the_metric_for_both_value_and_average_value_targets() {
    let pods: Vec<_> = ["ready", "ready", "unready"].iter().enumerate().map(|(i, s)| pod(i, s)).collect();
    for (replicas, value, expect) in [(3, 20_000, 4), (3, 10_500, 3), (3, 4_000, 1), (0, 25_000, 3)] {
        assert_eq!(by_value(&calculator(&pods, replicas), value, 10_000), Ok(expect), "{value}");
    }
    for (running, value, expect) in
        [(4, 8_600, (3, 2_150)), (4, 12_500, (4, 3_125)), (2, i64::MAX, (i32::MAX, i64::MAX / 2 + 1))]
    {
        assert_eq!(by_share(&calculator(&pods, 3), running, value, 3_000), expect, "{value}");
    }
}

#[test]
fn replica_calculation_errors_say_whether_pods_or_metrics_or_resource_requests_are_missing() {
    let ready = [pod(0, "ready")];
    let mut asks_for_nothing = (*ready[0]).clone();
    if let Some(spec) = &mut asks_for_nothing.spec {
        spec.containers[0].resources = None;
    }
    let lost = [Arc::new(asks_for_nothing)];
    for (pods, resource, container, values, expect) in [
        (&[][..], "cpu", "", &[1][..], NO_PODS),
        (&ready[..], "cpu", "", &[], "did not receive metrics for targeted pods (pods might be unready)"),
        (&ready, "memory", "", &[1], "missing request for memory in container c of Pod 0"),
        (&lost, "cpu", "", &[1], "missing request for cpu in container c of Pod 0"),
        (&ready, "cpu", "d", &[1], "container d not found in Pod 0"),
    ] {
        let found = by_utilization(&calculator(pods, 1), samples(values), resource, container, 50);
        assert_eq!(found.expect_err(expect), expect);
    }
}

/// Tests that CPU samples from a pod's startup are ignored, because a pod that has just started uses much CPU without serving any load.
#[test]
fn cpu_samples_from_a_pods_startup_are_ignored() {
    let started = |start: &str, ready: &str, since: &str| {
        let pod = json!({"metadata": {"name": "0"}, "status": {"phase": "Running", "startTime": start, "conditions": [
            {"type": "Ready", "status": ready, "lastTransitionTime": since}]}});
        serde_json::from_value::<Pod>(pod).expect("a pod")
    };
    let calculator = calculator(&[], 1);
    let sample = &samples(&[1])["0"];
    for (start, ready, since, expect) in [
        // Ready for longer than the window of its samples, or not.
        ("2026-01-01T11:58:00Z", "True", "2026-01-01T11:58:30Z", true),
        ("2026-01-01T11:58:00Z", "True", "2026-01-01T11:59:30Z", false),
        ("2026-01-01T11:58:00Z", "False", "2026-01-01T11:58:30Z", false),
        // Long after the start an unready pod counts, if it was ready once.
        ("2026-01-01T11:00:00Z", "False", "2026-01-01T11:00:10Z", false),
        ("2026-01-01T11:00:00Z", "False", "2026-01-01T11:30:00Z", true),
        ("2026-01-01T11:00:00Z", "True", "2026-01-01T11:59:59Z", true),
    ] {
        let pod = started(start, ready, since);
        assert_eq!(is_sample_valid(&calculator, &pod, sample), expect, "{start} {ready} {since}");
    }
}

#[test]
fn pod_level_requests_take_precedence_over_container_requests() {
    let pod = json!({"metadata": {"name": "p"}, "spec": {
        "resources": {"requests": {"cpu": "3"}},
        "initContainers": [{"name": "side", "restartPolicy": "Always", "resources": {"requests": {"cpu": "1", "memory": "1Mi"}}},
            {"name": "init"}],
        "containers": [{"name": "main", "resources": {"requests": {"cpu": "500m", "memory": "2Mi"}}}]}});
    let pod: Pod = serde_json::from_value(pod).expect("a pod");
    assert_eq!(request(&pod, "", "cpu"), Ok(3000));
    assert_eq!(request(&pod, "side", "cpu"), Ok(1000));
    assert_eq!(request(&pod, "", "memory"), Ok((3 << 20) * 1000));
}

#[test]
fn pod_level_requests_are_used_even_if_the_containers_request_nothing() {
    let pod = json!({"metadata": {"name": "p"}, "spec": {
        "resources": {"requests": {"cpu": "3"}}, "overhead": {"cpu": "250m"},
        "containers": [{"name": "main", "resources": {"requests": {"memory": "2"}}}, {"name": "other"}]}});
    let pod: Pod = serde_json::from_value(pod).expect("a pod");
    assert_eq!(request(&pod, "", "cpu"), Ok(3000));
    assert_eq!(request(&pod, "", "memory"), Ok(2000));
    let missing = "missing pod-level request for gpu in Pod p";
    assert_eq!(request(&pod, "", "gpu"), Err(missing.to_owned()));
}

/// The calculation must not overflow, whatever values a metrics adapter reports.
#[test]
fn extreme_metric_values_do_not_overflow() {
    let pods: Vec<_> = (0..3).map(|name| pod(name, "ready")).collect();
    for value in [i64::MAX, i64::MIN] {
        let samples = || samples(&[value; 3]);
        let calculator = calculator(&pods, 3);
        let by_average = by_average(&calculator, samples(), false, 1);
        let by_share = by_utilization(&calculator, samples(), "cpu", "", 50);
        for found in [by_average, by_share] {
            let (replicas, _) = found.expect("a number of replicas");
            assert_eq!(replicas > 3, value > 0, "{replicas}");
        }
    }
}

#[test]
fn utilization_is_exact_for_amounts_whose_sum_overflows() {
    let requests = BTreeMap::from([("0", i64::MAX / 2), ("1", i64::MAX / 2)]);
    let found = utilization(&samples(&[i64::MAX; 2]), &requests, 100).expect("an average");
    assert_eq!((found.utilization, found.value), (200, i64::MAX));
}
