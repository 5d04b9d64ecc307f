//! Encodes an object's states before and after a change as one value. It does no I/O.
//!
//! The value begins with two big-endian `u32`: the length of the earlier JSON, and the length of the suffix that the later JSON shares with
//! it. Then come the earlier JSON, and the later JSON without that suffix. Metadata comes first in an object, so a change such as a new
//! label does not store the rest of the object twice.

use api_machinery::parse_stored;
use bytes::{Buf, BufMut, Bytes};
use serde_json::{Map, Value};

use crate::api::Action;

/// The size in bytes of the blocks in which an object's JSON before and after a change is compared, to find the suffix that both have in
/// common.
const BLOCK_BYTES: usize = 64;
/// The metadata that users can change.
pub(crate) const EDITABLE_METADATA: [&str; 4] = ["labels", "annotations", "finalizers", "ownerReferences"];

pub(crate) struct States {
    pub before: Value,
    /// The object as it was after a recorded change, or null if the change was a deletion.
    pub after: Value,
}

/// Encodes the states before and after a change. The result is empty for a creation, which needs no copy to be undone.
pub(crate) fn encode(action: Action, before: Option<&[u8]>, after: Option<&[u8]>) -> Bytes {
    let Some(before) = before else {
        return Bytes::new();
    };
    let after = after.filter(|_| action == Action::Update).unwrap_or(b"null");
    let blocks = before.rchunks_exact(BLOCK_BYTES).zip(after.rchunks_exact(BLOCK_BYTES));
    let shared = blocks.take_while(|(one, other)| one == other).count() * BLOCK_BYTES;
    let mut value = Vec::with_capacity(8 + before.len() + after.len() - shared);
    value.put_u32(before.len() as u32);
    value.put_u32(shared as u32);
    value.put_slice(before);
    value.put_slice(&after[..after.len() - shared]);
    value.into()
}

impl States {
    pub fn decode(mut value: &[u8]) -> Option<Self> {
        let (length, shared) = (value.try_get_u32().ok()? as usize, value.try_get_u32().ok()? as usize);
        let (before, rest) = value.split_at_checked(length)?;
        let after = [rest, &before[length.checked_sub(shared)?..]].concat();
        Some(Self { before: parse_stored(before)?, after: parse_stored(&after)? })
    }
}

/// Returns the part of an object that users control: everything but its type, its status and the metadata that the server sets.
pub(crate) fn content(object: &Value) -> Value {
    let mut content = Map::new();
    for (key, value) in object.as_object().into_iter().flatten() {
        let value = match key.as_str() {
            "apiVersion" | "kind" | "status" => continue,
            "metadata" => EDITABLE_METADATA.iter().filter_map(|key| Some((*key, value.get(key)?.clone()))).collect(),
            _ => value.clone(),
        };
        content.insert(key.clone(), value);
    }
    content.into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn journal_encoding_of_an_object_before_and_after_a_change_round_trips(old in "[ab]{0,90}", new in "[ab]{0,90}", end in ".{0,200}", cut in 0..400_usize) {
            let (before, after) = (json!({"a": old, "z": end}), json!({"a": new, "z": end}));
            let value = encode(Action::Update, Some(before.to_string().as_bytes()), Some(after.to_string().as_bytes()));
            let states = States::decode(&value).unwrap();
            prop_assert!(value.len() < before.to_string().len() + new.len() + 2 * BLOCK_BYTES);
            prop_assert!(States::decode(&value[..cut % before.to_string().len()]).is_none());
            prop_assert_eq!((states.before, states.after), (before, after));
        }
    }
}
