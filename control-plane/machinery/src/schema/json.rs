//! Parses JSON from the network, detecting duplicate fields and reporting syntax errors with the messages of Go's JSON decoder.
//!
//! Xebec needs its own parsing code because clients compare the API's error messages, and because a duplicate field can no longer be seen
//! once the value is built. It uses no schema. The number of duplicates that are reported for one document is limited.

mod order;
mod syntax;

use std::borrow::Cow;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Number, Value};

pub use order::in_document_order;

use crate::nesting::MAX_VALUES;
use crate::status::{MAX_PATH_BYTES, shown};

/// The maximum number of duplicate or unknown fields reported for one document, as in upstream's decoder.
pub(super) const MAX_STRICT_ERRORS: usize = 100;

/// A parsed JSON document, with the paths of the fields that occurred more than once in it.
#[derive(Debug)]
pub struct ParsedJson {
    pub value: Value,
    /// The paths of the fields that occur more than once in the document, such as `spec.containers[0].image`. At most 100 are listed. The
    /// parsed value has the last occurrence of each field.
    pub duplicates: Vec<String>,
}

/// The error for a document that is not valid JSON, with the message of Go's parser.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SyntaxError(pub String);

/// Parses a JSON document. Bytes that are no UTF-8 become replacement characters, as in Go.
pub fn parse_json(bytes: &[u8]) -> Result<ParsedJson, SyntaxError> {
    let text = std::str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed);
    parse(&text, MAX_VALUES).map_err(|error| explain(text.as_bytes(), &error))
}

/// Parses JSON that the server wrote itself, which may hold more values than a request.
///
/// `serde_json::from_slice` is not suitable, because it interprets a map with the key `$serde_json::private::RawValue` as JSON in a string.
pub fn parse_stored(bytes: &[u8]) -> Option<Value> {
    let parsed = parse(std::str::from_utf8(bytes).ok()?, usize::MAX).ok()?;
    Some(parsed.value)
}

fn explain(bytes: &[u8], error: &serde_json::Error) -> SyntaxError {
    SyntaxError(syntax::explain(bytes).unwrap_or_else(|| {
        // Only depth, the number of values and lone surrogates are rejected here and not by Go.
        let text = error.to_string();
        match text.split_once(" at line ") {
            _ if text.starts_with("recursion limit") => "exceeded max depth".to_owned(),
            Some((too_many, _)) if too_many.starts_with("exceeded") => too_many.to_owned(),
            _ => text,
        }
    }))
}

fn parse(text: &str, most_values: usize) -> Result<ParsedJson, serde_json::Error> {
    let mut builder =
        Builder { duplicates: Vec::new(), left: most_values, members: Vec::with_capacity(2 * INITIAL_MEMBERS) };
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let value = builder.deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok(ParsedJson { value, duplicates: builder.duplicates })
}

/// The number of members of a JSON object that the parser buffers before it allocates the object's map, so that most maps never have to
/// grow.
const INITIAL_MEMBERS: usize = 16;

/// The state for building a JSON value while recording duplicate fields.
struct Builder {
    /// The paths of duplicate fields. A path is assembled only when the parser leaves a subtree that has duplicates.
    duplicates: Vec<String>,
    /// The number of further JSON values that may be parsed before the document exceeds the limit on its number of values.
    left: usize,
    /// A stack of the members parsed so far for the JSON objects that are still open, whose maps are not allocated yet. The members of the
    /// innermost object are last.
    members: Vec<(String, Value)>,
}

impl Builder {
    fn member<'de, A: MapAccess<'de>>(&mut self, access: &mut A) -> Result<Option<(String, Value)>, A::Error> {
        let Some(key) = access.next_key::<String>()? else {
            return Ok(None);
        };
        let before = self.duplicates.len();
        let value = access.next_value_seed(&mut *self)?;
        self.count()?;
        for path in &mut self.duplicates[before..] {
            prefix(path, &key);
        }
        Ok(Some((key, value)))
    }

    /// Adds `key` to `duplicates`, because the JSON object that is being parsed has that key more than once. The entries for this object
    /// begin at the index `first`, and `key` is not added if it is already among them.
    fn repeated(&mut self, key: &str, first: usize) {
        if self.duplicates.len() < MAX_STRICT_ERRORS {
            let path = shown(key, MAX_PATH_BYTES);
            if !self.duplicates[first..].contains(&path) {
                self.duplicates.push(path);
            }
        }
    }

    fn count<E: Error>(&mut self) -> Result<(), E> {
        self.left = self
            .left
            .checked_sub(1)
            .ok_or_else(|| E::custom(format_args!("exceeded max number of values, {MAX_VALUES}")))?;
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Builder {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Builder {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value).map(Value::Number).ok_or_else(|| E::custom("number out of range"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        loop {
            let before = self.duplicates.len();
            let Some(item) = access.next_element_seed(&mut *self)? else {
                return Ok(Value::Array(items));
            };
            for path in &mut self.duplicates[before..] {
                prefix(path, &format!("[{}]", items.len()));
            }
            self.count()?;
            items.push(item);
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let (first, start) = (self.duplicates.len(), self.members.len());
        while self.members.len() < start + INITIAL_MEMBERS {
            let Some((key, value)) = self.member(&mut access)? else {
                return Ok(Value::Object(self.members.drain(start..).collect()));
            };
            if self.members[start..].iter().any(|(known, _)| *known == key) {
                self.repeated(&key, first);
            }
            self.members.push((key, value));
        }
        let mut map: Map<String, Value> = self.members.drain(start..).collect();
        while let Some((key, value)) = self.member(&mut access)? {
            match map.entry(key) {
                Entry::Vacant(place) => {
                    place.insert(value);
                }
                Entry::Occupied(mut known) => {
                    self.repeated(known.key(), first);
                    known.insert(value);
                }
            }
        }
        Ok(Value::Object(map))
    }
}

/// Puts a field name or an index in front of a path.
pub(super) fn prefix(path: &mut String, parent: &str) {
    let dot = if path.starts_with('[') { "" } else { "." };
    *path = shown(format_args!("{parent}{dot}{path}"), MAX_PATH_BYTES);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_parser_reports_duplicate_fields() {
        for (text, expect) in [
            (r#"{"a":1,"b":{"a":2}}"#, vec![]),
            (r#"{"spec":{"replicas":1,"replicas":2}}"#, vec!["spec.replicas"]),
            (r#"{"a":[{},{"b":1,"b":2,"b":3}],"a":1}"#, vec!["a[1].b", "a"]),
            (r#"{"x":1,"x":2,"a":{"x":1,"x":2,"x":3}}"#, vec!["x", "a.x"]),
        ] {
            assert_eq!(parse_json(text.as_bytes()).expect("valid").duplicates, expect, "{text}");
        }
        let last = parse_json(br#"{"a":1,"a":2}"#).expect("valid").value;
        assert_eq!(last, serde_json::json!({"a": 2}));
    }

    #[test]
    fn floating_point_numbers_come_back_as_they_were_written() {
        for number in (1..2000).map(|divisor| 1.0 / f64::from(divisor)) {
            let text = format!("{number:?}");
            assert_eq!(parse_json(text.as_bytes()).expect("valid").value.as_f64(), Some(number), "{text}");
        }
    }

    #[test]
    fn json_objects_of_any_size_keep_their_key_order_and_the_last_value_of_a_duplicate_key() {
        for size in 1..3 * INITIAL_MEMBERS {
            let members: String = (0..size).map(|n| format!(r#""{n}":{{"a":{n}}},"#)).collect();
            let text = format!(r#"{{"before":1,"map":{{{members}"0":"last"}},"after":2}}"#);
            let parsed = parse_json(text.as_bytes()).expect("valid");
            let expect: Value = serde_json::from_str(&text).expect("valid");
            assert_eq!(parsed.value.to_string(), expect.to_string());
            assert_eq!(parsed.duplicates, ["map.0"]);
        }
    }

    #[test]
    fn duplicate_field_reports_are_limited_to_a_hundred_with_truncated_paths() {
        let long = "k".repeat(100_000);
        let fields: String = (0..1000).map(|n| format!(r#""{n}":1,"{n}":2,"#)).collect();
        let text = format!(r#"{{"{long}":{{"{long}":[{{{fields}"last":1}}]}}}}"#);
        let found = parse_json(text.as_bytes()).expect("valid").duplicates;
        assert_eq!(found.len(), MAX_STRICT_ERRORS);
        assert!(found.iter().all(|path| path.len() == MAX_PATH_BYTES + 3));
        assert!(found[0].starts_with("kkk") && found[0].ends_with("..."));
    }

    #[test]
    fn parsing_rejects_too_deep_or_too_large_json_and_replaces_invalid_utf8() {
        let deep = "[".repeat(5000);
        assert!(parse_json(deep.as_bytes()).is_err());
        let nested = format!("{}{}", "[".repeat(5000), "]".repeat(5000));
        let error = parse_json(nested.as_bytes()).expect_err("too deep");
        assert_eq!(error.to_string(), "exceeded max depth");
        let many = format!("[{}0]", "0,".repeat(MAX_VALUES));
        let error = parse_json(many.as_bytes()).expect_err("too many");
        assert_eq!(error.to_string(), "exceeded max number of values, 500000");
        let parsed = parse_json(b"\"a\xffb\"").expect("replaced");
        assert_eq!(parsed.value, "a\u{fffd}b");
    }
}
