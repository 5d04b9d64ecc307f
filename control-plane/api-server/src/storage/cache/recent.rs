//! Caches the protobuf encodings of the most recently written objects, so that the response to a write and its watch events share one
//! encoding.
//!
//! The request handler and the watch cache learn of a write at the same time, and either may be first. So an encoding is looked up by the
//! object's JSON. It is not stored in the cached object, which would keep it even when no watcher asks for protobuf.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use api_machinery::{ProtobufObject, Schema};
use bytes::Bytes;
use features::{Features, KubernetesVersion};
use parking_lot::Mutex;

/// The number of recently written objects whose protobuf encodings stay cached. It is enough for all the writes that the store commits in
/// one batch.
const ENCODINGS_LIMIT: usize = 64;
/// The maximum size in bytes of an object's JSON for which the object's protobuf encoding is cached.
const JSON_BYTES_LIMIT: usize = 16 << 10;

/// A shared protobuf encoding of an object, which is computed by the first reader that needs it.
type Shared = Arc<OnceLock<ProtobufObject>>;

/// The protobuf encodings of the most recently written objects, each with the object's JSON, newest first.
static RECENT: Mutex<VecDeque<(KubernetesVersion, Bytes, Shared)>> = Mutex::new(VecDeque::new());

/// Returns the protobuf encoding of an object that was just written. It is empty if the bytes are not JSON.
pub(crate) fn recent_protobuf(json: &Bytes, features: Features) -> ProtobufObject {
    let encode = || ProtobufObject::encode(Schema::of(features.version()), json).unwrap_or_default();
    if json.len() > JSON_BYTES_LIMIT {
        return encode();
    }
    // A statement of its own, so that nothing is encoded under the lock.
    let shared = shared(&mut RECENT.lock(), features.version(), json);
    shared.get_or_init(encode).clone()
}

fn shared(
    recent: &mut VecDeque<(KubernetesVersion, Bytes, Shared)>,
    version: KubernetesVersion,
    json: &Bytes,
) -> Shared {
    if let Some((.., known)) = recent.iter().find(|(of, known, _)| *of == version && known == json) {
        return known.clone();
    }
    let new = Shared::default();
    recent.truncate(ENCODINGS_LIMIT - 1);
    recent.push_front((version, json.clone(), new.clone()));
    new
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn cached_protobuf_encoding_of_a_recent_write_equals_a_fresh_encoding(writes in prop::collection::vec(("ConfigMap|Secret", 1..4u8, 0..20u8), 1..100)) {
            for (kind, version, name) in writes {
                let metadata = json!({"resourceVersion": version.to_string(), "name": format!("n{name}")});
                let json = Bytes::from(json!({"kind": kind, "apiVersion": "v1", "metadata": metadata}).to_string());
                let (shared, new) = (recent_protobuf(&json, Features::NEWEST), ProtobufObject::encode(Schema::newest(), &json).expect("JSON"));
                prop_assert_eq!(shared.bytes(), new.bytes());
            }
        }
    }

    #[test]
    fn protobuf_cache_reuses_the_encoding_of_equal_json_and_evicts_its_oldest_entry() {
        let mut recent = VecDeque::new();
        let mut get = |number: usize| shared(&mut recent, KubernetesVersion::NEWEST, &format!("{number:03}").into());
        let first = get(0);
        for other in 1..ENCODINGS_LIMIT {
            assert!(!Arc::ptr_eq(&get(other), &first));
        }
        assert!(Arc::ptr_eq(&get(0), &first));
        get(ENCODINGS_LIMIT);
        assert!(!Arc::ptr_eq(&get(0), &first));
        assert_eq!(recent.len(), ENCODINGS_LIMIT);
    }

    #[test]
    fn kubernetes_versions_do_not_share_an_encoding() {
        let mut recent = VecDeque::new();
        let old = shared(&mut recent, KubernetesVersion::V1_36, &"{}".into());
        let new = shared(&mut recent, KubernetesVersion::V1_37, &"{}".into());
        assert!(!Arc::ptr_eq(&old, &new));
    }
}
