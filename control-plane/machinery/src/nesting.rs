//! How many values a document may hold, and how deep they may be nested.
//!
//! It is here because a value takes fifty times the two bytes that it can be written in, and because whatever is deeper than
//! the JSON parser reads could be stored and never be read again.

use serde_json::Value;

/// Lists and maps within each other that the JSON parser reads.
pub(crate) const MAX_DEPTH: usize = 127;

/// Values that the document of a request may hold. The largest objects have some ten thousand.
pub const MAX_VALUES: usize = 500_000;

/// Lists and maps within each other; adds the number of all values to `values`.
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
    fn the_deepest_that_is_read_is_the_deepest_that_is_allowed() {
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        let deepest: Value = serde_json::from_str(&nested(MAX_DEPTH)).expect("is read");
        let mut values = 0;
        assert_eq!(
            (depth(&deepest, &mut values), values),
            (MAX_DEPTH, MAX_DEPTH)
        );
        assert!(serde_json::from_str::<Value>(&nested(MAX_DEPTH + 1)).is_err());
    }
}
