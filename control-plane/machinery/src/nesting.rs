//! Limits on the number of values in a document and on their nesting depth.
//!
//! The number is limited because a value that is written in two bytes takes fifty times as much memory once it is parsed. The depth is
//! limited because an object nested deeper than the JSON parser accepts could be stored and never read again.

use serde_json::Value;

/// The deepest nesting of lists and maps that the JSON parser accepts.
pub(crate) const MAX_DEPTH: usize = 127;

/// The maximum number of values in a request's document. The largest objects have some ten thousand.
pub const MAX_VALUES: usize = 500_000;

/// Returns the nesting depth of lists and maps in `value`, and adds the number of its values to `values`.
pub(crate) fn depth(value: &Value, values: &mut usize) -> usize {
    *values += 1;
    match value {
        Value::Array(items) => {
            let below = items.iter().map(|item| depth(item, values)).max();
            below.unwrap_or(0) + 1
        }
        Value::Object(map) => {
            let below = map.values().map(|item| depth(item, values)).max();
            below.unwrap_or(0) + 1
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nesting_limit_equals_the_depth_that_the_json_parser_accepts() {
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        let deepest: Value = serde_json::from_str(&nested(MAX_DEPTH)).expect("is read");
        let mut values = 0;
        assert_eq!((depth(&deepest, &mut values), values), (MAX_DEPTH, MAX_DEPTH));
        assert!(serde_json::from_str::<Value>(&nested(MAX_DEPTH + 1)).is_err());
    }
}
