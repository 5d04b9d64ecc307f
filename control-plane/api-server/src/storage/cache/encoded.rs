//! What is known of an object's protobuf form once somebody has asked for it: the form itself where the budget allows,
//! else how long it is, which is said before the items of a list. Then it is encoded again for each who reads it.

use std::sync::atomic::{AtomicUsize, Ordering};

use api_machinery::ProtobufObject;

/// Bytes of all forms that are kept, in the whole process.
const CACHED_BYTES_LIMIT: usize = 64 << 20;
/// Bytes of one that is kept: few large objects must not use up the budget of many small ones.
const OBJECT_BYTES_LIMIT: usize = 64 << 10;

static CACHED_BYTES: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug)]
pub(super) struct Encoded {
    pub kept: Option<ProtobufObject>,
    pub lengths: Lengths,
}

/// Bytes of an object as an item of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lengths {
    pub whole: usize,
    /// As `PartialObjectMetadata`.
    pub metadata: usize,
}

impl Encoded {
    pub fn new(object: &ProtobufObject) -> Self {
        let bytes = object.bytes().len();
        Self {
            kept: reserve(bytes).then(|| object.clone()),
            lengths: Lengths {
                whole: object.message().len(),
                metadata: object.metadata().len(),
            },
        }
    }
}

/// Reserves bytes of the budget, if enough are left.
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
