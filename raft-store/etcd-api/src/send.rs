//! Sends response data under HTTP/2 flow control. Data that exceeds the client's window is held back, and is not copied into the HTTP/2
//! library's buffers.

use std::future::poll_fn;

use bytes::Bytes;
use h2::SendStream;

/// Sends all of `data`, as fast as flow control allows.
///
/// # Errors
///
/// The client has reset the stream.
pub(crate) async fn send_all(stream: &mut SendStream<Bytes>, mut data: Bytes) -> Result<(), h2::Error> {
    while !data.is_empty() {
        stream.reserve_capacity(data.len());
        let capacity = poll_fn(|cx| stream.poll_capacity(cx)).await;
        let Some(capacity) = capacity.transpose()? else {
            return Err(h2::Reason::CANCEL.into());
        };
        let piece = data.split_to(capacity.min(data.len()));
        stream.send_data(piece, false)?;
    }
    Ok(())
}
