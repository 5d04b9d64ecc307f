//! Ends a gRPC response stream early when a given future completes. The stream then ends with an error, so that no client mistakes a
//! partial stream for a complete one.

use std::future::Future;

use futures::{Stream, StreamExt};
use tonic::Status;

/// Yields the items of `items` until that stream ends or fails, or until `ended` completes with an error. A client that has not read all
/// available items then gets that error and no further items.
pub(crate) fn until<T: Send + 'static>(
    items: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ended: impl Future<Output = Status> + Send + 'static,
) -> impl Stream<Item = Result<T, Status>> + Send + 'static {
    let state = Some((Box::pin(items), Box::pin(ended)));
    futures::stream::unfold(state, |state| async move {
        let (mut items, mut ended) = state?;
        tokio::select! {
            biased;
            error = &mut ended => Some((Err(error), None)),
            item = items.next() => match item? {
                Ok(item) => Some((Ok(item), Some((items, ended)))),
                Err(error) => Some((Err(error), None)),
            },
        }
    })
}
