//! Reads a webhook's HTTP response. Its error messages are the same as those of upstream's webhook client.

use api_machinery::go_quote;
use bytes::{Bytes, BytesMut};
use dialer::cause;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum size of a webhook response. A base64 patch that replaces the largest object fits.
const BYTES_LIMIT: usize = 6 << 20;
/// The size above which a response is large. Only a few large responses are read at a time, to bound their total memory.
const LARGE_BYTES: usize = 64 << 10;
const LARGE_RESPONSES: usize = 16;
/// The maximum number of large responses that are read from one server at a time, so that a slow server does not block the others.
pub(super) const LARGE_RESPONSES_PER_SERVER: usize = 4;
/// The maximum number of bytes of an error response's text that are reported.
const ERROR_TEXT_BYTES: usize = 2048;

static LARGE: Semaphore = Semaphore::const_new(LARGE_RESPONSES);

/// A successful HTTP response from a webhook.
#[derive(Debug)]
pub struct Reply {
    pub body: Bytes,
    /// A permit that is held until a large response has been processed.
    _permit: Option<SemaphorePermit<'static>>,
}

impl Reply {
    /// Returns whether the response is so large that parsing it takes milliseconds.
    pub fn is_large(&self) -> bool {
        self.body.len() > LARGE_BYTES
    }
}

/// The reason why a call to a webhook failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct WebhookError {
    /// The HTTP status code that represents the failure.
    pub code: u16,
    message: String,
}

impl WebhookError {
    /// Builds the error for a call that got no response at all.
    pub(super) fn transport(url: &str, reason: &str) -> Self {
        let message = if url.starts_with("https") {
            format!("Post {}: {reason}", go_quote(url))
        } else {
            "webhook configuration must have either service or URL".to_owned()
        };
        Self { code: 503, message }
    }
}

/// Reads a webhook's response. `permits` limits the number of large responses that are read from this server at a time.
pub(super) async fn read(response: Response<Incoming>, url: &str, permits: &Semaphore) -> Result<Reply, WebhookError> {
    let (head, mut incoming) = response.into_parts();
    let mut body = BytesMut::new();
    let (mut _server_permit, mut permit) = (None, None);
    while let Some(frame) = incoming.frame().await {
        let frame = frame.map_err(|error| {
            let reason = cause(&error);
            let message =
                format!("unexpected error when reading response body. Please retry. Original error: {reason}");
            WebhookError { code: 503, message }
        })?;
        let data = frame.into_data().unwrap_or_default();
        if body.len() + data.len() > BYTES_LIMIT {
            let reason = format!("the response has more than {BYTES_LIMIT} bytes");
            return Err(WebhookError::transport(url, &reason));
        }
        if permit.is_none() && body.len() + data.len() > LARGE_BYTES {
            _server_permit = permits.acquire().await.ok();
            permit = LARGE.acquire().await.ok();
        }
        body.extend_from_slice(&data);
    }
    match head.status.as_u16() {
        200..=206 => Ok(Reply { body: body.freeze(), _permit: permit }),
        code => Err(status_error(code, &text(&head.headers, &body))),
    }
}

/// Returns the beginning of the response's body, for an error message. Returns "unknown" if the response has a content type that is not
/// text.
fn text(headers: &HeaderMap, body: &[u8]) -> String {
    let kind = headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok());
    if kind.is_none_or(|kind| kind.starts_with("text/")) {
        let body = &body[..body.len().min(ERROR_TEXT_BYTES)];
        String::from_utf8_lossy(body).trim().to_owned()
    } else {
        "unknown".to_owned()
    }
}

fn status_error(code: u16, text: &str) -> WebhookError {
    let sentence = match code {
        400 => "the server rejected our request for an unknown reason",
        401 => "the server has asked for the client to provide credentials",
        403 | 415 => text,
        404 => "the server could not find the requested resource",
        405 => "the server does not allow this method on the requested resource",
        406 if matches!(text, "" | "unknown") => {
            "the server was unable to respond with a content type that the client supports"
        }
        406 => text,
        409 => "the server reported a conflict",
        422 => "the server rejected our request due to an error in our request",
        429 => "the server has received too many requests and has asked us to try again later",
        503 => "the server is currently unable to handle the request",
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
        }
        _ => "",
    };
    let message = match (code, sentence) {
        (500.., "") => {
            let text = go_quote(text);
            format!("an error on the server ({text}) has prevented the request from succeeding")
        }
        (_, "") => {
            format!("the server responded with the status code {code} but did not return more information")
        }
        _ => sentence.to_owned(),
    };
    WebhookError { code, message }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::Request;
    use http_body_util::Empty;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    const LENGTH: usize = 2 * LARGE_BYTES;

    /// Returns an HTTP response together with the server's end of its connection. Only the first `sent` bytes of the response's body have
    /// arrived.
    async fn partial_response(sent: usize) -> (Response<Incoming>, DuplexStream) {
        let (near, mut far) = tokio::io::duplex(2 * LENGTH);
        let shaken = hyper::client::conn::http1::handshake(TokioIo::new(near)).await;
        let (mut sender, connection) = shaken.expect("HTTP");
        tokio::spawn(connection);
        let served = async {
            far.read_u8().await.expect("a request");
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {LENGTH}\r\n\r\n");
            far.write_all(head.as_bytes()).await.expect("written");
            far.write_all(&vec![b' '; sent]).await.expect("written");
        };
        let request = Request::new(Empty::<Bytes>::new());
        let (response, ()) = tokio::join!(sender.send_request(request), served);
        (response.expect("a response"), far)
    }

    #[tokio::test(start_paused = true)]
    async fn slow_webhook_server_does_not_block_reading_large_responses_from_other_servers() {
        let permits = || Semaphore::new(LARGE_RESPONSES_PER_SERVER);
        let slow: &Semaphore = Box::leak(Box::new(permits()));
        for _ in 0..LARGE_RESPONSES {
            let (response, far) = partial_response(LENGTH - 1).await;
            tokio::spawn(async move {
                read(response, "", slow).await.ok();
                drop(far);
            });
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(slow.available_permits(), 0);
        let (response, _far) = partial_response(LENGTH).await;
        let permits = permits();
        let read = tokio::time::timeout(Duration::from_secs(10), read(response, "", &permits));
        let reply = read.await.expect("in time").expect("a response");
        assert_eq!(reply.body.len(), LENGTH);
    }
}
