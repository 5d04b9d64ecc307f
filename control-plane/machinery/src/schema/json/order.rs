//! Sorts strict decoding errors (unknown and duplicate fields) by their position in the document, which is the order in which upstream's
//! decoder reports them.
//!
//! Duplicate fields are found when a document is parsed, and unknown fields when the value is decoded. The text is scanned again only if it
//! has errors of both types.

use std::collections::{HashMap, HashSet};
use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::{MAX_PATH_BYTES, shown};
use crate::schema::StrictError;

/// Sorts the errors about unknown and duplicate fields by where those fields occur in the JSON `document`.
pub fn in_document_order(document: &[u8], errors: &mut [StrictError]) {
    let unknown = |error: &StrictError| matches!(error, StrictError::Unknown(_));
    if errors.iter().all(unknown) || !errors.iter().any(unknown) {
        return;
    }
    let mut positions = Positions::default();
    for (index, error) in errors.iter().enumerate() {
        let (path, occurrence) = match error {
            StrictError::Unknown(path) => (path, 1),
            StrictError::Duplicate(path) => (path, 2),
            // The document is not JSON, and what its own parser says comes first.
            StrictError::Yaml(_) => return,
        };
        positions.expected.insert((path.clone(), occurrence), index);
    }
    positions.order = vec![usize::MAX; errors.len()];
    let mut deserializer = serde_json::Deserializer::from_slice(document);
    // What cannot be parsed was rejected before.
    if Walk(&mut positions, "").deserialize(&mut deserializer).is_ok() {
        let mut sorted: Vec<_> = positions.order.iter().zip(errors.iter().cloned()).collect();
        sorted.sort_by_key(|(position, _)| **position);
        for (slot, (_, error)) in errors.iter_mut().zip(sorted) {
            *slot = error;
        }
    }
}

#[derive(Default)]
struct Positions {
    /// The errors about unknown and duplicate fields that have not been located in the JSON document yet. Each value is an index into the
    /// list of errors. Each key is a field's path and which occurrence of that path is meant, because a duplicate field appears twice at
    /// the same path.
    expected: HashMap<(String, u8), usize>,
    /// For each strict decoding error, by its index, the position that it gets when the errors are sorted by where they occur in the JSON
    /// document.
    order: Vec<usize>,
    found: usize,
}

impl Positions {
    fn meet(&mut self, path: &str, occurrence: u8) {
        if let Some(index) = self.expected.remove(&(path.to_owned(), occurrence)) {
            self.order[index] = self.found;
            self.found += 1;
        }
    }
}

/// A visitor that walks the JSON value at a path, and records the positions in the document of its unknown and duplicate fields.
struct Walk<'a>(&'a mut Positions, &'a str);

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        if self.0.expected.is_empty() {
            return IgnoredAny::deserialize(deserializer).map(drop);
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        for index in 0.. {
            let path = format!("{}[{index}]", self.1);
            if access.next_element_seed(Walk(self.0, &path))?.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let mut seen = HashSet::new();
        while let Some(key) = access.next_key::<String>()? {
            let dot = if self.1.is_empty() { "" } else { "." };
            let path = shown(format_args!("{}{dot}{key}", self.1), MAX_PATH_BYTES);
            self.0.meet(&path, if seen.insert(key) { 1 } else { 2 });
            access.next_value_seed(Walk(self.0, &path))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_and_duplicate_fields_are_reported_in_document_order() {
        let unknown = |path: &str| StrictError::Unknown(path.to_owned());
        let duplicate = |path: &str| StrictError::Duplicate(path.to_owned());
        let text = br#"{"a":1,"spec":{"replicas":1,"x":1,"replicas":2},"list":[{},{"y":1}],"a":2}"#;
        let mut errors = vec![duplicate("spec.replicas"), duplicate("a"), unknown("spec.x"), unknown("list[1].y")];
        in_document_order(text, &mut errors);
        assert_eq!(errors, [unknown("spec.x"), duplicate("spec.replicas"), unknown("list[1].y"), duplicate("a")]);
    }
}
