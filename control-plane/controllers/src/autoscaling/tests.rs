//! Tests how an autoscaler combines several metrics, and what it decides before it reads any.

use serde_json::json;

use super::*;

fn proposal(replicas: i32, metric: &str) -> Result<Proposal, Failure> {
    Ok(Proposal {
        replicas,
        metric: metric.into(),
        status: MetricStatus { type_: metric.into(), ..MetricStatus::default() },
    })
}

fn failure() -> Result<Proposal, Failure> {
    Err(Failure {
        reason: "FailedGetPodsMetric",
        why: "none".into(),
        summary: "failed to get pods metric value: none".into(),
    })
}

#[test]
fn the_metric_that_proposes_the_most_replicas_wins() {
    let check = |evaluated: Vec<_>, expect: Result<(i32, &str), &str>| {
        let all = evaluated.len();
        let (found, metrics) = most(evaluated, 3);
        let found = found.map_err(|failure| failure.summary);
        let expect = expect.map(|(replicas, metric)| (replicas, metric.to_owned()));
        assert_eq!(found, expect.map_err(str::to_owned));
        assert_eq!(metrics.len(), all, "each metric keeps its place");
    };
    check(vec![proposal(2, "a"), proposal(5, "b"), proposal(4, "c")], Ok((5, "b")));
    check(vec![proposal(1, "a")], Ok((1, "a")));
    // What is not known might ask for more: there may be more replicas, but not fewer.
    check(vec![failure(), proposal(5, "b")], Ok((5, "b")));
    let why = "first error is: failed to get pods metric value: none";
    check(vec![failure(), proposal(2, "b")], Err(&format!("invalid metrics (1 invalid out of 2), {why}")));
    check(vec![failure()], Err(&format!("invalid metrics (1 invalid out of 1), {why}")));
}

#[test]
fn hpa_brings_replicas_within_its_minimum_and_maximum_without_reading_metrics() {
    assert_eq!(start_of(0, 1, 5, false), Start::Disabled);
    assert_eq!(start_of(3, 1, 5, false), Start::Measure);
    assert!(matches!(start_of(9, 1, 5, false), Start::Into(5, _)));
    assert!(matches!(start_of(1, 2, 5, false), Start::Into(2, _)));
}

#[test]
fn hpa_has_separate_tolerances_for_scaling_up_and_scaling_down() {
    let spec = json!({"maxReplicas": 1, "scaleTargetRef": {"kind": "", "name": ""},
        "behavior": {"scaleUp": {"tolerance": "50m"}, "scaleDown": {}}});
    let spec: HorizontalPodAutoscalerSpec = serde_json::from_value(spec).expect("a spec");
    assert_eq!(tolerances(0.1, &spec), Tolerances { down: 0.1, up: 0.05 });
}

#[test]
fn only_a_target_that_the_autoscaler_scaled_to_zero_is_scaled_up_again() {
    assert_eq!(start_of(0, 0, 5, false), Start::Disabled);
    assert_eq!(start_of(0, 0, 5, true), Start::Measure);
    assert!(matches!(start_of(0, 2, 5, true), Start::Into(2, _)));
}
