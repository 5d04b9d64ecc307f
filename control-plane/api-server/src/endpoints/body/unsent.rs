//! The memory budget for the chunks of watches that their clients have not read yet.

use std::io;
use std::sync::LazyLock;

use bytes::Bytes;
use flow_control::Budget;
use futures::{StreamExt, stream};

use super::ByteStream;
use super::request::Reserved;

/// Smaller chunks are not charged, so ordinary events flow even while the budget is used up. The connection's buffer bounds them.
const SMALL_BYTES: usize = 16 << 10;

/// One user may take at most half of what the others leave.
static UNSENT: LazyLock<Budget> = LazyLock::new(|| Budget::new(256 << 20));

/// One user's share of the budget.
#[derive(Clone, Copy)]
pub(crate) struct Unsent {
    budget: &'static Budget,
    holder: u64,
    /// Whether the connection copies each chunk, as a WebSocket does. Otherwise a chunk that is shared with the cache costs nothing.
    is_copied: bool,
}

impl Unsent {
    pub fn new(user: &str, is_copied: bool) -> Self {
        Self { budget: &UNSENT, holder: flow_control::hash(user), is_copied }
    }

    /// Charges each chunk until the connection drops it. If one does not fit, the stream ends with `rejection` in its place.
    pub fn limit(self, chunks: ByteStream, rejection: io::Result<Bytes>) -> ByteStream {
        let limited = stream::unfold(Some((chunks, rejection)), move |state| async move {
            let (mut chunks, rejection) = state?;
            Some(match chunks.next().await?.map(|chunk| self.charge(chunk)).transpose() {
                Some(chunk) => (chunk, Some((chunks, rejection))),
                None => (rejection, None),
            })
        });
        Box::pin(limited.fuse())
    }

    fn charge(self, chunk: Bytes) -> Option<Bytes> {
        let is_shared = !self.is_copied && !chunk.is_unique();
        if chunk.len() < SMALL_BYTES || is_shared {
            return Some(chunk);
        }
        let mut reservation = self.budget.reservation(self.holder);
        reservation.grow_to(chunk.len()).then(|| Reserved::bytes(chunk, reservation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn watch_ends_once_its_users_unsent_copies_exceed_the_share_of_the_budget() {
        let budget = Box::leak(Box::new(Budget::new(6 * SMALL_BYTES)));
        let user = Unsent { budget, holder: 1, is_copied: false };
        let copy = || Bytes::from(vec![0; SMALL_BYTES]);
        let copies = || stream::repeat_with(copy).map(Ok).take(10).boxed();
        let watch = || user.limit(copies(), Ok("429".into())).map(|chunk| chunk.expect("a chunk"));

        let unread: Vec<_> = watch().collect().await;
        assert_eq!(unread, [copy(), copy(), copy(), "429".into()]);
        let shared = copy();
        assert!(user.charge(shared.clone()).is_some());
        assert!(Unsent { is_copied: true, ..user }.charge(shared.clone()).is_none());
        assert!(user.charge(vec![0; SMALL_BYTES - 1].into()).is_some());
        assert!(Unsent { holder: 2, ..user }.charge(copy()).is_some());

        drop(unread);
        assert_eq!(watch().count().await, 10, "a client that reads gets everything");
    }
}
