//! Cuts the nested objects and lists that a merge patch does not touch out of an object's JSON before patching, and puts them back
//! afterwards. They then need not be parsed.

use std::collections::BTreeMap;

use api_machinery::scan;
use serde_json::Value;
use structural::Need;

/// The JSON that replaces a value that was cut out of an object to avoid parsing it. Unlike `null`, a string is neither pruned nor replaced
/// by a default.
const PLACEHOLDER: &[u8] = b"\"\"";

/// The values that were cut out of a JSON object because a merge patch does not touch them, keyed by member name.
#[derive(Default)]
pub(super) struct Untouched<'a>(BTreeMap<&'a [u8], Member<'a>>);

enum Member<'a> {
    Whole(&'a [u8]),
    Parts(Untouched<'a>),
}

impl<'a> Untouched<'a> {
    /// Cuts values out of `json` so that they need not be parsed, and leaves placeholders in their place. A value is cut out if the merge
    /// `patch` does not touch it, and if `need` says for its path that it may stay unparsed. Returns the values that were cut out, and the
    /// remaining JSON.
    pub fn cut(json: &'a [u8], patch: &Value, need: &dyn Fn(&[&str]) -> Need) -> (Self, Vec<u8>) {
        let mut splice = Splice::new(json);
        let untouched = Self::cut_members(json, Some(patch), &mut Vec::new(), need, &mut splice);
        (untouched, splice.finish())
    }

    fn cut_members(
        object: &'a [u8],
        patch: Option<&Value>,
        path: &mut Vec<&'a str>,
        need: &dyn Fn(&[&str]) -> Need,
        splice: &mut Splice<'a>,
    ) -> Self {
        let mut members = BTreeMap::new();
        for (raw_name, value) in scan::members(object) {
            let is_nested = matches!(value.first(), Some(b'{' | b'['));
            // A name with escapes would not be found in the patch and in the schema.
            if !is_nested || raw_name.contains(&b'\\') {
                continue;
            }
            let Ok(name) = std::str::from_utf8(raw_name) else {
                continue;
            };
            path.push(name);
            let change = patch.and_then(|patch| patch.get(name));
            match (need(path), change) {
                (Need::Nothing, None) => {
                    splice.replace(value, PLACEHOLDER);
                    members.insert(raw_name, Member::Whole(value));
                }
                (Need::Nothing | Need::Parts, None | Some(Value::Object(_))) => {
                    let parts = Self::cut_members(value, change, path, need, splice);
                    if !parts.is_empty() {
                        members.insert(raw_name, Member::Parts(parts));
                    }
                }
                _ => {}
            }
            path.pop();
        }
        Self(members)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `json` with the values that were cut out put back in place of their placeholders. Returns `None` if one of the placeholders
    /// is missing.
    pub fn restore(&self, json: &[u8]) -> Option<Vec<u8>> {
        let mut splice = Splice::new(json);
        self.restore_members(json, &mut splice)?;
        Some(splice.finish())
    }

    fn restore_members<'s>(&'s self, object: &'s [u8], splice: &mut Splice<'s>) -> Option<()> {
        let mut restored = 0;
        for (name, value) in scan::members(object) {
            match self.0.get(name) {
                None => continue,
                Some(Member::Whole(text)) if value == PLACEHOLDER => splice.replace(value, text),
                Some(Member::Whole(_)) => return None,
                Some(Member::Parts(parts)) => parts.restore_members(value, splice)?,
            }
            restored += 1;
        }
        (restored == self.0.len()).then_some(())
    }
}

/// A copy of a JSON text in which some values are replaced.
pub(super) struct Splice<'a> {
    json: &'a [u8],
    pieces: Vec<&'a [u8]>,
    /// The offset in `json` just past the end of the value that was replaced last.
    at: usize,
}

impl<'a> Splice<'a> {
    pub fn new(json: &'a [u8]) -> Self {
        let pieces = Vec::with_capacity(16);
        Self { json, pieces, at: 0 }
    }

    /// Replaces `value` with `other` in the output. `value` must be a subslice of the original JSON text, and must come after all values
    /// that were replaced so far.
    pub fn replace(&mut self, value: &[u8], other: &'a [u8]) {
        let start = value.as_ptr().addr() - self.json.as_ptr().addr();
        self.pieces.extend([&self.json[self.at..start], other]);
        self.at = start + value.len();
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.pieces.push(&self.json[self.at..]);
        self.pieces.concat()
    }
}

#[cfg(test)]
mod tests {
    use api_machinery::{apply_merge_patch, parse_stored};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn object() -> impl Strategy<Value = Value> {
        let leaves = vec![Value::Null, json!(""), json!(1), json!([{"a": []}])];
        let value = prop::sample::select(leaves)
            .prop_recursive(3, 24, 4, |inner| vec(("[abc\"]", inner), 0..4).prop_map(Value::from_iter));
        vec(("[abc\"]", value), 0..5).prop_map(Value::from_iter)
    }

    fn need(path: &[&str]) -> Need {
        match path {
            [.., "b"] => Need::Parts,
            [_, "c"] => Need::Whole,
            _ => Need::Nothing,
        }
    }

    proptest! {
        #[test]
        fn merge_patch_gives_the_same_bytes_if_untouched_fields_are_cut_out_first_and_put_back(old in object(), patch in object()) {
            let json = old.to_string();
            let (untouched, rest) = Untouched::cut(json.as_bytes(), &patch, &need);
            let patched = apply_merge_patch(&parse_stored(&rest).expect("JSON"), &patch).to_string();
            let expect = apply_merge_patch(&old, &patch).to_string();
            prop_assert_eq!(untouched.restore(patched.as_bytes()), Some(expect.into_bytes()));
        }
    }

    #[test]
    fn unparsed_json_parts_are_not_put_back_if_one_of_their_placeholders_is_gone() {
        let json = br#"{"a":{"x":[1],"y":2},"z":[3]}"#;
        let (untouched, rest) = Untouched::cut(json, &json!({"a": {"y": 3}}), &need);
        assert_eq!(rest, br#"{"a":{"x":"","y":2},"z":""}"#);
        for changed in [r#"{"a":{"x":""}}"#, r#"{"a":{"x":1},"z":""}"#, r#"{"a":"","z":""}"#] {
            assert_eq!(untouched.restore(changed.as_bytes()), None, "{changed}");
        }
    }
}
