//! Caches the documents that describe a snapshot of the resource registry. Each document is built when it is first requested, and is kept
//! as long as the snapshot.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// The maximum total size of the cached documents of one snapshot. A document that does not fit is rebuilt for each request.
const CACHED_BYTES: usize = 8 << 20;

/// A cached document that describes the served resources, together with the SHA-256 hash of its body.
#[derive(Clone, Debug)]
pub(crate) struct Document {
    pub body: Bytes,
    /// The SHA-256 hash of the document's body.
    pub hash: [u8; 32],
}

/// A cache of the documents that describe the served resources, keyed by name. Each is stored with a number that identifies the state from
/// which it was built, and is rebuilt when a caller passes a different number.
#[derive(Default)]
pub(super) struct Documents(Mutex<HashMap<String, (u64, Document)>>);

impl Documents {
    pub fn get<E>(&self, state: u64, name: &str, make: impl FnOnce() -> Result<Vec<u8>, E>) -> Result<Document, E> {
        if let Some((at, cached)) = self.0.lock().get(name)
            && *at == state
        {
            return Ok(cached.clone());
        }
        let body = make()?;
        let document = Document { hash: Sha256::digest(&body).into(), body: body.into() };
        let mut kept = self.0.lock();
        kept.remove(name);
        let bytes: usize = kept.values().map(|(_, document)| document.body.len()).sum();
        if bytes + document.body.len() <= CACHED_BYTES {
            kept.insert(name.to_owned(), (state, document.clone()));
        }
        Ok(document)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[test]
    fn discovery_and_openapi_documents_are_built_only_once_if_they_fit_the_cache() {
        let documents = Documents::default();
        let made = std::cell::Cell::new(0);
        let ask_at = |state: u64, name: &str, bytes: usize| {
            let make = || {
                made.set(made.get() + 1);
                Ok::<_, Infallible>(vec![b'x'; bytes])
            };
            documents.get(state, name, make).expect("made").body.len()
        };
        let ask = |name: &str, bytes: usize| ask_at(0, name, bytes);
        assert_eq!((ask("a", 5), ask("a", 5), made.get()), (5, 5, 1));
        assert_eq!(ask("b", CACHED_BYTES), CACHED_BYTES);
        assert_eq!((ask("b", 5), made.get()), (5, 3));
        assert_eq!((ask_at(1, "a", 6), made.get()), (6, 4), "another state");
        assert_eq!((ask_at(1, "a", 6), made.get()), (6, 4));
    }
}
