//! The protobuf encodings of the latest writes, which the response to a write shares with its watch events.
//!
//! The handler and the feed learn of a write at the same time, and either may be first. So an encoding is found by its JSON, and not through
//! the cached object, which would also keep it when no watcher asks for protobuf.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use api_machinery::ProtobufObject;
use bytes::Bytes;
use parking_lot::Mutex;

/// The number of encodings that are remembered. It covers the writes that are committed together.
const ENCODINGS_LIMIT: usize = 64;
/// The maximum size of the JSON of an object whose encoding is remembered.
const JSON_BYTES_LIMIT: usize = 16 << 10;

/// An encoding that is made by the first of its users.
type Shared = Arc<OnceLock<ProtobufObject>>;

/// The latest encodings with their JSON, newest first.
static RECENT: Mutex<VecDeque<(Bytes, Shared)>> = Mutex::new(VecDeque::new());

/// Returns the protobuf encoding of an object that was just written. It is empty if the bytes are not JSON.
pub(crate) fn recent_protobuf(json: &Bytes) -> ProtobufObject {
    let encode = || ProtobufObject::encode(json).unwrap_or_default();
    if json.len() > JSON_BYTES_LIMIT {
        return encode();
    }
    // A statement of its own, so that nothing is encoded under the lock.
    let shared = shared(&mut RECENT.lock(), json);
    shared.get_or_init(encode).clone()
}

fn shared(recent: &mut VecDeque<(Bytes, Shared)>, json: &Bytes) -> Shared {
    if let Some((_, known)) = recent.iter().find(|(known, _)| known == json) {
        return known.clone();
    }
    let new = Shared::default();
    recent.truncate(ENCODINGS_LIMIT - 1);
    recent.push_front((json.clone(), new.clone()));
    new
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn a_shared_encoding_equals_a_new_one(writes in prop::collection::vec(("ConfigMap|Secret", 1..4u8, 0..20u8), 1..100)) {
            for (kind, version, name) in writes {
                let metadata = json!({"resourceVersion": version.to_string(), "name": format!("n{name}")});
                let json = Bytes::from(json!({"kind": kind, "apiVersion": "v1", "metadata": metadata}).to_string());
                let (shared, new) = (recent_protobuf(&json), ProtobufObject::encode(&json).expect("JSON"));
                prop_assert_eq!(shared.bytes(), new.bytes());
            }
        }
    }

    #[test]
    fn only_equal_json_shares_an_encoding_and_only_the_latest_are_kept() {
        let mut recent = VecDeque::new();
        let mut get = |number: usize| shared(&mut recent, &format!("{number:03}").into());
        let first = get(0);
        for other in 1..ENCODINGS_LIMIT {
            assert!(!Arc::ptr_eq(&get(other), &first));
        }
        assert!(Arc::ptr_eq(&get(0), &first));
        get(ENCODINGS_LIMIT);
        assert!(!Arc::ptr_eq(&get(0), &first));
        assert_eq!(recent.len(), ENCODINGS_LIMIT);
    }
}
