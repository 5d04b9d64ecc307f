//! Caches an object's protobuf encoding after its first use, if the memory limit for encodings allows. Otherwise the object is encoded
//! again for each reader, and only the length is cached, because a protobuf list states its length before its items.

use std::sync::atomic::{AtomicUsize, Ordering};

use api_machinery::ProtobufObject;

/// The maximum total size of the cached protobuf encodings in the process.
const CACHED_BYTES_LIMIT: usize = 64 << 20;
/// The maximum size of one cached protobuf encoding, so that a few large objects cannot use up the budget of many small ones.
const OBJECT_BYTES_LIMIT: usize = 64 << 10;

static CACHED_BYTES: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug)]
pub(super) struct Encoded {
    pub kept: Option<ProtobufObject>,
    pub lengths: Lengths,
}

/// The protobuf sizes of an object as an item of a list, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lengths {
    pub whole: usize,
    /// The size in bytes of the object's protobuf encoding as `PartialObjectMetadata`.
    pub metadata: usize,
}

impl Encoded {
    pub fn new(object: &ProtobufObject) -> Self {
        let bytes = object.bytes().len();
        Self {
            kept: reserve(bytes).then(|| object.clone()),
            lengths: Lengths { whole: object.message().len(), metadata: object.metadata().len() },
        }
    }
}

/// Reserves `bytes` of the memory budget for cached protobuf encodings, and returns whether that succeeded. It fails if too little of the
/// budget is left, or if `bytes` exceeds the limit for one object.
fn reserve(bytes: usize) -> bool {
    if bytes > OBJECT_BYTES_LIMIT {
        return false;
    }
    let fits = CACHED_BYTES.fetch_add(bytes, Ordering::Relaxed) + bytes <= CACHED_BYTES_LIMIT;
    if !fits {
        CACHED_BYTES.fetch_sub(bytes, Ordering::Relaxed);
    }
    fits
}

impl Drop for Encoded {
    fn drop(&mut self) {
        if let Some(object) = &self.kept {
            CACHED_BYTES.fetch_sub(object.bytes().len(), Ordering::Relaxed);
        }
    }
}
