//! Tests how stabilization and limits change recommendations over time.

use serde_json::{Value, json};

use super::*;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(10_000 + seconds).expect("a time")
}

fn bounds(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> Bounds<'_> {
    Bounds { min: 1, max: 100, behavior, down_window: SignedDuration::from_secs(300) }
}

/// Feeds replica recommendations, given as pairs of a time in seconds and a count, to an autoscaler with this `behavior` that starts at
/// `start` replicas. Asserts the replica count after each, and the reason why it was limited.
fn check(behavior: Value, start: i32, recommended: &[(i64, i32)], expect: &[(i32, &str)]) {
    let behavior: Option<HorizontalPodAutoscalerBehavior> = serde_json::from_value(behavior).expect("a behavior");
    let mut history = History::default();
    let mut current = start;
    history.begin(current, at(0));
    let followed = recommended.iter().map(|(seconds, recommended)| {
        let now = at(*seconds);
        let held = history.hold(current, *recommended, bounds(behavior.as_ref()), now);
        if held.replicas != current {
            history.record(current, held.replicas, behavior.as_ref(), now);
            current = held.replicas;
        }
        let (limited, (why, _)) = held.limited;
        assert_eq!(limited, why != "DesiredWithinRange");
        let (stabilized, _) = held.stabilized;
        (current, if limited { why } else { stabilized })
    });
    assert_eq!(followed.collect::<Vec<_>>(), expect);
}

#[test]
fn hpa_without_a_behavior_field_at_most_doubles_the_replicas_and_delays_scaling_down() {
    check(
        Value::Null,
        1,
        &[(15, 50), (30, 50), (45, 50)],
        &[(4, "ScaleUpLimit"), (8, "ScaleUpLimit"), (16, "ScaleUpLimit")],
    );
    check(
        Value::Null,
        5,
        &[(15, 2), (299, 3), (301, 2), (600, 2)],
        &[(5, "ScaleDownStabilized"), (5, "ScaleDownStabilized"), (3, "ScaleDownStabilized"), (2, "ReadyForNewScale")],
    );
    check(Value::Null, 60, &[(15, 200)], &[(100, "TooManyReplicas")]);
    check(Value::Null, 1, &[(15, 0)], &[(1, "ScaleDownStabilized")]);
    check(Value::Null, 1, &[(400, 0)], &[(1, "TooFewReplicas")]);
}

fn rules(window: i64, select: &str, policies: &[(&str, i32, i32)]) -> Value {
    let policy =
        |(kind, value, period): &(&str, i32, i32)| json!({"type": kind, "value": value, "periodSeconds": period});
    json!({"stabilizationWindowSeconds": window, "selectPolicy": select,
        "policies": policies.iter().map(policy).collect::<Vec<_>>()})
}

#[test]
fn hpa_scaling_policies_count_the_replica_changes_within_their_period() {
    let slow = rules(0, "Max", &[("Pods", 4, 60), ("Percent", 10, 60)]);
    let behavior = json!({"scaleUp": slow, "scaleDown": slow});
    check(
        behavior.clone(),
        10,
        &[(15, 50), (30, 50), (76, 50)],
        &[(14, "ScaleUpLimit"), (14, "ScaleUpLimit"), (18, "ScaleUpLimit")],
    );
    check(
        behavior,
        10,
        &[(15, 1), (30, 1), (76, 1)],
        &[(6, "ScaleDownLimit"), (6, "ScaleDownLimit"), (2, "ScaleDownLimit")],
    );
    // The smallest change of all, and none at all.
    let least = rules(0, "Min", &[("Pods", 4, 60), ("Percent", 10, 60)]);
    let behavior = json!({"scaleUp": least, "scaleDown": least});
    check(behavior.clone(), 10, &[(15, 50)], &[(11, "ScaleUpLimit")]);
    check(behavior, 10, &[(15, 1)], &[(9, "ScaleDownLimit")]);
    let none = rules(0, "Disabled", &[("Pods", 4, 60)]);
    let behavior = json!({"scaleUp": none, "scaleDown": none});
    check(behavior, 10, &[(15, 50), (30, 1)], &[(10, "ScaleUpLimit"), (10, "ScaleDownLimit")]);
}

#[test]
fn hpa_stabilization_uses_the_most_conservative_recommendation_in_its_window() {
    let fast = [("Percent", 900, 15)];
    let behavior = json!({"scaleUp": rules(60, "Max", &fast), "scaleDown": rules(60, "Max", &[("Percent", 100, 15)])});
    check(
        behavior,
        3,
        &[(15, 10), (30, 8), (61, 9), (80, 1), (100, 1), (150, 1)],
        &[
            (3, "ScaleUpStabilized"),
            (3, "ScaleUpStabilized"),
            (8, "ScaleUpStabilized"),
            (8, "ScaleDownStabilized"),
            (8, "ScaleDownStabilized"),
            (1, "ReadyForNewScale"),
        ],
    );
}

#[test]
fn hpa_history_of_replica_recommendations_stays_bounded() {
    let mut history = History::default();
    for seconds in 0..10_000 {
        history.hold(5, 5, bounds(None), at(seconds));
    }
    assert!(history.recommended.len() <= 302, "{}", history.recommended.len());
}

#[test]
fn extreme_replica_changes_do_not_overflow() {
    let policies = json!([{"type": "Percent", "value": 900, "periodSeconds": 60}]);
    let behavior = json!({"scaleUp": {"policies": policies}, "scaleDown": {"policies": policies}});
    let behavior = serde_json::from_value(behavior).expect("a behavior");
    let mut history = History::default();
    for (from, to) in [(0, i32::MAX), (i32::MAX, 0), (0, i32::MAX), (i32::MAX, 0)] {
        history.record(from, to, Some(&behavior), at(0));
        for recommended in [0, i32::MAX] {
            let held = history.hold(from, recommended, bounds(Some(&behavior)), at(1));
            assert!(held.replicas >= 0, "{}", held.replicas);
        }
    }
}
