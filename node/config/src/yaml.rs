//! Parses YAML while keeping its scalars as they were written, because `no`, `007` and `1.10` may be names.

use std::fmt;

use anyhow::{Result, anyhow};
use serde::de::{Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Parses a YAML or JSON document, and keeps its numbers and booleans as the strings that were written.
pub fn scalars_as_text(text: &str) -> Result<Value> {
    Ok(parse(text)?.1)
}

/// Parses a YAML document into two values: one with typed scalars, and one with the scalars as the strings that were written.
pub fn parse(text: &str) -> Result<(Value, Value)> {
    let typed: Value = if text.trim().is_empty() {
        Value::Null
    } else {
        // The snippet would show the lines nearby, which may hold keys and tokens.
        serde_saphyr::from_str(text).map_err(|error| anyhow!("this is not YAML: {}", error.without_snippet()))?
    };
    // A scalar with a tag is no text; it means what its tag says.
    let written = as_written(text, &typed).unwrap_or_else(|_| typed.clone());
    Ok((typed, written))
}

/// Parses the YAML `text` a second time, and keeps every number and boolean as the string that was written. `typed` is the result of the
/// first parse, and guides the second.
fn as_written(text: &str, typed: &Value) -> Result<Value, serde_saphyr::Error> {
    serde_saphyr::with_deserializer_from_str(text, |document| TypedSeed(typed).deserialize(document))
}

/// A deserialization seed for parsing a YAML document a second time, guided by the value from the first parse. The guide is needed because
/// the parser returns a scalar's original text only to a caller that knows that a scalar comes next.
struct TypedSeed<'a>(&'a Value);

impl<'de> DeserializeSeed<'de> for TypedSeed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        match self.0 {
            Value::Object(_) => from.deserialize_map(self),
            Value::Array(_) => from.deserialize_seq(self),
            Value::Bool(_) | Value::Number(_) => String::deserialize(from).map(Value::String),
            Value::Null | Value::String(_) => IgnoredAny::deserialize(from).map(|_| self.0.clone()),
        }
    }
}

impl<'de> Visitor<'de> for TypedSeed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list or `name: value` lines")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = from.next_element_seed(TypedSeed(&self.0[items.len()]))? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut entries = Map::new();
        while let Some(name) = from.next_key::<String>()? {
            let value = from.next_value_seed(TypedSeed(&self.0[&name]))?;
            entries.insert(name, value);
        }
        Ok(Value::Object(entries))
    }
}
