//! Converts between `events.k8s.io/v1` and the stored core `v1` events, which have the same fields under other names.
//!
//! Upstream: `pkg/apis/events/v1/conversion.go`.

use api_machinery::Schema;
use serde_json::Value;

use super::ConversionFuncs;

pub(super) const V1: ConversionFuncs = ConversionFuncs { to_stored, from_stored };

/// The renamed fields of an event: the name in `events.k8s.io/v1`, then the name in core `v1`.
const FIELDS: [(&str, &str); 7] = [
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
    ("reportingController", "reportingComponent"),
];

fn to_stored(object: &mut Value, _: &Schema) {
    rename(object, "v1", |(new, old)| (new, old));
}

fn from_stored(object: &mut Value) {
    rename(object, "events.k8s.io/v1", |(new, old)| (old, new));
}

fn rename(
    object: &mut Value,
    api_version: &str,
    direction: impl Fn((&'static str, &'static str)) -> (&'static str, &'static str),
) {
    let Some(map) = object.as_object_mut() else {
        return;
    };
    for (from, to) in FIELDS.map(direction) {
        if let Some(value) = map.shift_remove(from) {
            map.insert(to.to_owned(), value);
        }
    }
    map.insert("apiVersion".into(), api_version.into());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_event_round_trips_through_the_storage_version() {
        let new = json!({"apiVersion": "events.k8s.io/v1", "note": "n", "regarding": {"kind": "Pod"}, "reason": "R"});
        let mut event = new.clone();
        to_stored(&mut event, Schema::newest());
        assert_eq!(
            event,
            json!({"apiVersion": "v1", "message": "n", "involvedObject": {"kind": "Pod"}, "reason": "R"})
        );
        from_stored(&mut event);
        assert_eq!(event, new);
    }
}
