//! Stores the long values of a cached Secret in base64-decoded form, to save memory (ADR 0126).
//!
//! Helm encodes a release in base64, and the Secret's JSON encodes it again. After both encodings are removed, it takes 56 % of the memory.

use std::sync::LazyLock;

use api_machinery::scan;
use base64_simd::Engine;
use base64_simd::engine::Simd;
use base64_simd::engine::general_purpose::PAD;
use bytes::Bytes;

/// The key prefix of Secrets. They are the only kind whose objects the cache packs, which means that it holds their long values without
/// base64 encoding.
pub(super) const SECRETS_PREFIX: &str = "/registry/secrets/";
/// The minimum length of a value in a cached Secret that is stored in base64-decoded form to save memory. Shorter values stay base64 text.
const SHORTEST_BYTES: usize = if cfg!(test) { 8 } else { 16 << 10 };

/// The base64 codec for the long values of cached Secrets. It accepts only canonical base64, so decoding a value and encoding it again
/// gives the same text.
static BASE64: LazyLock<Simd> = LazyLock::new(|| Simd::standard(PAD));

/// The long base64 values that were cut out of a cached Secret's JSON and decoded, to save memory. The remaining JSON is valid, with empty
/// strings in their places.
#[derive(Debug)]
pub(super) struct Packed {
    values: Vec<Decoded>,
    /// The length in bytes of a cached Secret's complete JSON, including the long base64 values that are held separately to save memory.
    pub json_len: usize,
}

#[derive(Debug)]
struct Decoded {
    /// The offset at which this base64 value was cut out of a cached Secret's JSON. It refers to the JSON that remains after all long
    /// values are cut out.
    at: usize,
    bytes: Box<[u8]>,
    twice: bool,
}

impl Packed {
    /// Cuts the long base64 values out of the `data` of a Secret's JSON. Returns those values in decoded form and the remaining JSON, or
    /// `None` if there is no long value.
    pub fn split(json: &[u8]) -> Option<(Self, Bytes)> {
        if json.len() < SHORTEST_BYTES {
            return None;
        }
        let (mut values, mut rest, mut copied) = (Vec::new(), Vec::new(), 0);
        for (_, raw) in scan::members(scan::from(json, &["data"])?) {
            if let [b'"', text @ .., b'"'] = raw
                && text.len() >= SHORTEST_BYTES
                && let Ok(once) = BASE64.decode(text)
            {
                let start = text.as_ptr().addr() - json.as_ptr().addr();
                rest.extend_from_slice(&json[copied..start]);
                copied = start + text.len();
                let again = BASE64.decode(&once);
                values.push(Decoded { at: rest.len(), twice: again.is_ok(), bytes: again.unwrap_or(once).into() });
            }
        }
        let json_len = json.len();
        (copied > 0).then(|| (Self { values, json_len }, [&rest[..], &json[copied..]].concat().into()))
    }

    /// Reassembles a Secret's original JSON: encodes the packed values as base64 again, and inserts them into `rest`, the JSON without
    /// those values.
    pub fn join(&self, rest: &[u8]) -> Bytes {
        let (mut json, mut copied) = (Vec::with_capacity(self.json_len), 0);
        for value in &self.values {
            json.extend_from_slice(&rest[copied..value.at]);
            copied = value.at;
            if value.twice {
                let mut once = Vec::new();
                encode(&value.bytes, &mut once);
                encode(&once, &mut json);
            } else {
                encode(&value.bytes, &mut json);
            }
        }
        json.extend_from_slice(&rest[copied..]);
        json.into()
    }
}

fn encode(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    BASE64.encode_slice(bytes, &mut out[start..]).expect("three bytes take four");
}

#[cfg(test)]
mod tests {
    use features::Features;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::storage::cache::CachedObject;
    use crate::storage::store::Entry;

    /// Returns a strategy that generates test strings. Each starts as valid or almost valid base64 text, or as the base64 encoding of
    /// arbitrary bytes, and is then base64-encoded up to three more times.
    fn text() -> impl Strategy<Value = String> {
        let bytes = prop::collection::vec(any::<u8>(), 0..200).prop_map(|bytes| BASE64.encode(bytes));
        (prop_oneof!["[ABQw+/]{0,90}[=\n\"é]{0,2}", bytes], 0..4)
            .prop_map(|(text, times)| (0..times).fold(text, |text, _| BASE64.encode(text)))
    }

    proptest! {
        #[test]
        fn cached_secret_has_the_same_content_whether_or_not_its_values_are_held_base64_decoded(data in prop::collection::btree_map("[a-d]", text(), 0..4), sorted: bool) {
            let mut secret = json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"labels": {"a": "b"}}, "data": data, "type": "t"});
            if sorted {
                secret.sort_all_objects();
            }
            let entry = Entry { key: Bytes::new(), value: secret.to_string().into(), create_revision: 1, mod_revision: 9, lease: 0 };
            let new = || CachedObject::new("a/b".into(), &entry).unwrap();
            let (plain, packed) = (new(), new().pack());
            prop_assert_eq!(packed.json(), plain.json());
            prop_assert_eq!(packed.json_len(), plain.json().len());
            prop_assert_eq!(packed.json_at(10), plain.json_at(10));
            prop_assert_eq!(packed.labels(), plain.labels());
            prop_assert_eq!(packed.field("type"), plain.field("type"));
            prop_assert_eq!(packed.protobuf(Features::NEWEST).bytes().clone(), plain.protobuf(Features::NEWEST).bytes().clone());
        }
    }

    #[test]
    fn helm_release_is_cached_without_its_two_layers_of_base64() {
        let secret = json!({"data": {"release": BASE64.encode(BASE64.encode([0x8b; 900]))}});
        let (packed, rest) = Packed::split(secret.to_string().as_bytes()).unwrap();
        assert_eq!(rest, r#"{"data":{"release":""}}"#);
        assert_eq!(packed.values[0].bytes.len(), 900);
    }
}
