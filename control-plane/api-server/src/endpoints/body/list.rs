//! Streams the body of a list response in chunks. The body consists of the text before the first item, the cached objects with their
//! separators, and the closing text.

use std::sync::{Arc, Weak};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flow_control::Reservation;
use parking_lot::Mutex;

use super::{Items, UNREAD_TIMEOUT, unread};
use crate::storage::cache::CachedObject;

/// The minimum size of each chunk of a list but the last.
const CHUNK_BYTES: usize = 56 << 10;
/// The capacity of the buffer for one chunk of a list response. It leaves room for the object that takes the chunk past its minimum size,
/// and such a chunk usually still fits into one TLS write.
const CHUNK_CAPACITY: usize = 64 << 10;
/// The offset at which a chunk starts in its buffer, which avoids a slow memory copy. TLS copies the chunk to an address just after the
/// start of a memory page. AMD's processors copy twenty times slower if the destination's offset within its page is a few bytes higher than
/// the source's.
const SKEW: usize = 256;
/// The size above which a list response is aborted if its client stops reading. A stalled response keeps its objects in memory, although
/// they may have been replaced in the cache since.
const HOLDS_MUCH_BYTES: u64 = 1 << 20;

/// The objects of a list response that have not been sent yet.
struct Remaining {
    objects: std::vec::IntoIter<Arc<CachedObject>>,
    /// The number of chunks that the client has read so far.
    pieces: u64,
}

/// The objects of a list response that have not been sent yet, or `None` once the response was aborted.
type Shared = Mutex<Option<Remaining>>;

/// The body of a list response that is served in the storage version, so that the cached objects need not be encoded again. The bytes of
/// small objects are copied into the body while it is being sent. The bytes of large objects are sent without being copied.
pub(crate) struct ListBody {
    head: Bytes,
    items: Items,
    left: Arc<Shared>,
    first: bool,
    /// The bytes of a large list item that have not been sent to the client yet.
    large: Bytes,
    tail: Bytes,
    remaining: u64,
    /// What the list's user is charged until the body is dropped.
    pub(super) reservation: Option<Reservation<'static>>,
}

impl ListBody {
    /// Creates a list body. `head` precedes the first item, and `tail` follows the last.
    pub fn new(head: Bytes, objects: Vec<Arc<CachedObject>>, tail: &'static [u8], items: Items) -> Self {
        let remaining = (head.len() + items.length(&objects) + tail.len()) as u64;
        let left = Remaining { objects: objects.into_iter(), pieces: 0 };
        Self {
            head,
            items,
            left: Arc::new(Mutex::new(Some(left))),
            first: true,
            large: Bytes::new(),
            tail: Bytes::from_static(tail),
            remaining,
            reservation: None,
        }
    }

    /// Returns the number of bytes of the list that have not been sent yet.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Arranges for the list's objects to be freed if its client stops reading.
    pub fn end_when_unread(&self) {
        if self.remaining > HOLDS_MUCH_BYTES {
            tokio::spawn(give_up_unread(Arc::downgrade(&self.left)));
        }
    }

    /// Returns the next chunk of the list response, or `None` at its end. The chunk is an error if the server has dropped the rest of the
    /// list because the client stopped reading.
    pub fn next_chunk(&mut self) -> Option<std::io::Result<Bytes>> {
        if self.remaining == 0 {
            return None;
        }
        let chunk = self.chunk();
        self.remaining = match &chunk {
            Some(chunk) => self.remaining - chunk.len() as u64,
            None => 0,
        };
        Some(chunk.ok_or_else(unread))
    }

    fn chunk(&mut self) -> Option<Bytes> {
        let shared = self.left.clone();
        let mut left = shared.lock();
        let left = left.as_mut()?;
        left.pieces += 1;
        if !self.large.is_empty() {
            let piece = self.large.len().min(CHUNK_BYTES);
            return Some(self.large.split_to(piece));
        }
        let most = usize::try_from(self.remaining).unwrap_or(usize::MAX);
        let mut chunk = BytesMut::with_capacity(most.saturating_add(SKEW).min(CHUNK_CAPACITY));
        chunk.put_bytes(0, SKEW);
        chunk.advance(SKEW);
        self.fill(&mut left.objects, &mut chunk, CHUNK_BYTES);
        Some(chunk.freeze())
    }

    /// Appends objects to a chunk of the list response, until the chunk has `enough` bytes. It also stops at an object of at least that
    /// size, which is then sent separately without being copied.
    fn fill(&mut self, objects: &mut std::vec::IntoIter<Arc<CachedObject>>, chunk: &mut BytesMut, enough: usize) {
        chunk.put_slice(&std::mem::take(&mut self.head));
        let mut taken = 0;
        while chunk.len() < enough {
            let Some(object) = objects.as_slice().get(taken) else {
                chunk.put_slice(&std::mem::take(&mut self.tail));
                break;
            };
            taken += 1;
            let is_first = std::mem::replace(&mut self.first, false);
            let item = self.items.of(object);
            let length = item.bytes().len();
            self.items.put_head(length, is_first, chunk);
            if length >= enough {
                self.large = item.into_bytes();
                break;
            }
            chunk.put_slice(item.bytes());
        }
        // Not between the copies: each release would wait for the copy before it.
        objects.take(taken).for_each(drop);
    }

    /// Returns the whole list as one buffer.
    pub fn into_bytes(mut self) -> Bytes {
        let mut all = BytesMut::with_capacity(usize::try_from(self.remaining).unwrap_or(0));
        if let Some(mut left) = self.left.clone().lock().take() {
            self.fill(&mut left.objects, &mut all, usize::MAX);
        }
        all.freeze()
    }
}

async fn give_up_unread(left: Weak<Shared>) {
    let mut before = 0;
    loop {
        tokio::time::sleep(UNREAD_TIMEOUT).await;
        match left.upgrade() {
            Some(left) if is_read(&left, &mut before) => {}
            _ => return,
        }
    }
}

/// Returns whether the client has read any chunk of the list response since the last check. `before` holds the number of chunks that it had
/// read then, and is updated. If the client has read none, the unsent rest of the list is dropped.
fn is_read(left: &Shared, before: &mut u64) -> bool {
    let mut left = left.lock();
    let pieces = left.as_ref().map_or(0, |left| left.pieces);
    let is_read = pieces > std::mem::replace(before, pieces);
    if !is_read {
        *left = None;
    }
    is_read
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::store::Entry;

    #[test]
    fn a_list_response_that_the_client_stops_reading_releases_its_objects() {
        let entry = Entry {
            key: "/a".into(),
            value: format!(r#"{{"metadata":{{}},"data":"{}"}}"#, "x".repeat(CHUNK_BYTES)).into(),
            create_revision: 1,
            mod_revision: 1,
            lease: 0,
        };
        let object = Arc::new(CachedObject::new("a".into(), &entry).expect("object"));
        let mut list = ListBody::new("[".into(), vec![object.clone(); 5], b"]", Items::Json);
        let mut before = 0;
        for _ in 0..3 {
            assert!(matches!(list.next_chunk(), Some(Ok(_))));
            assert!(is_read(&list.left, &mut before));
        }
        assert!(!is_read(&list.left, &mut before));
        assert_eq!(Arc::strong_count(&object), 1);
        assert!(matches!(list.next_chunk(), Some(Err(_))));
        assert!(list.next_chunk().is_none());
    }
}
