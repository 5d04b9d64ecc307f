//! The annotations in which `autoscaling/v1` carries the fields that only `v2` has.
//!
//! Upstream: `pkg/apis/autoscaling/annotations.go`.

use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::{Map, Value};

pub const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
pub const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
pub const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
pub const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
/// The annotations in which an `autoscaling/v1` HorizontalPodAutoscaler carries the fields that only `autoscaling/v2` has. They are never
/// stored.
const ROUND_TRIP: [&str; 6] = [
    METRICS,
    CURRENT_METRICS,
    BEHAVIOR,
    CONDITIONS,
    "autoscaling.alpha.kubernetes.io/scale-down-tolerance",
    "autoscaling.alpha.kubernetes.io/scale-up-tolerance",
];

/// Removes the annotations that carry `v2` fields through `autoscaling/v1`.
pub fn drop_round_trip_annotations(object: &mut Value) {
    let Some(annotations) = object.annotations() else {
        return;
    };
    if !ROUND_TRIP.iter().any(|name| annotations.contains_key(*name)) {
        return;
    }
    for name in ROUND_TRIP {
        object.remove_field(&["metadata", "annotations", name]);
    }
    if object.annotations().is_some_and(Map::is_empty) {
        object.remove_field(&["metadata", "annotations"]);
    }
}
