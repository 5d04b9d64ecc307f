//! Charges the chunks of watches that wait in a connection to their user's budget for unread events.

use std::io;

use bytes::Bytes;
use futures::{StreamExt, stream};

use super::ByteStream;
use super::request::Reserved;
use crate::storage::cache::{Account, SMALL_BYTES, is_sharing_free};

/// The limit on the unsent chunks of one watch.
#[derive(Clone, Copy)]
pub(crate) struct Unsent {
    account: Account,
    /// Whether the connection copies each chunk, as a WebSocket does, so that none is shared with the cache.
    is_copied: bool,
}

impl Unsent {
    pub fn new(user: &str, is_copied: bool) -> Self {
        Self { account: Account::of(user), is_copied }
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
        if chunk.len() < SMALL_BYTES || is_shared && is_sharing_free() {
            return Some(chunk);
        }
        self.account.reserve(chunk.len()).map(|reservation| Reserved::bytes(chunk, reservation))
    }
}

#[cfg(test)]
mod tests {
    use flow_control::Budget;

    use super::*;

    #[tokio::test]
    async fn watch_ends_once_its_users_unsent_copies_exceed_the_share_of_the_budget() {
        let _alone = crate::testing::EVICTED_EVENTS.lock().await;
        let budget = Box::leak(Box::new(Budget::new(6 * SMALL_BYTES)));
        let user = Unsent { account: Account { budget, holder: 1 }, is_copied: false };
        let copy = || Bytes::from(vec![0; SMALL_BYTES]);
        let copies = || stream::repeat_with(copy).map(Ok).take(10).boxed();
        let watch = || user.limit(copies(), Ok("429".into())).map(|chunk| chunk.expect("a chunk"));

        let unread: Vec<_> = watch().collect().await;
        assert_eq!(unread, [copy(), copy(), copy(), "429".into()]);
        let shared = copy();
        assert!(user.charge(shared.clone()).is_some());
        assert!(Unsent { is_copied: true, ..user }.charge(shared.clone()).is_none());
        assert!(user.charge(vec![0; SMALL_BYTES - 1].into()).is_some());
        assert!(Unsent { account: Account { holder: 2, ..user.account }, ..user }.charge(copy()).is_some());

        drop(unread);
        assert_eq!(watch().count().await, 10, "a client that reads gets everything");
    }
}
