//! Exchanges one request and response with another server over an open connection. Upgraded connections are copied byte for byte.

use bytes::Bytes;
use futures::StreamExt;
use http::header::{CONNECTION, TRANSFER_ENCODING};
use http::{Request, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, BodyStream, Full};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use net_util::relay;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::endpoints::Response;
use crate::endpoints::body::{RequestBody, ResponseBody};

/// The body of a forwarded request.
pub(crate) type Outgoing = BoxBody<Bytes, hyper::Error>;

/// Another server's response.
pub(crate) enum Reply {
    /// The proxied server accepted the protocol upgrade, and the client's connection is now joined to the server's.
    Switched(Response),
    Received(http::Response<Incoming>),
}

/// Returns the request body as a stream to forward. An upgrade request gets an empty body.
pub(crate) fn outgoing_body(body: RequestBody, upgrades: bool) -> Outgoing {
    let ready = |bytes| Full::new(bytes).map_err(|never| match never {}).boxed();
    match body {
        RequestBody::Incoming(body) if !upgrades => body.boxed(),
        RequestBody::Incoming(_) => ready(Bytes::new()),
        RequestBody::Ready(bytes) => ready(bytes),
    }
}

/// Sends a request over HTTP/1.1. If the server accepts an upgrade, the client's connection is upgraded too and joined with it.
pub(crate) async fn exchange<S>(
    stream: S,
    request: Request<Outgoing>,
    upgrade: Option<OnUpgrade>,
) -> Result<Reply, hyper::Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "proxied connection failed");
        }
    });
    let mut response = sender.send_request(request).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(client) = upgrade
    {
        let backend = hyper::upgrade::on(&mut response);
        tokio::spawn(join(client, backend));
        return Ok(Reply::Switched(Response {
            status: response.status(),
            headers: response.headers().clone(),
            body: ResponseBody::default(),
        }));
    }
    Ok(Reply::Received(response))
}

/// Converts the response of a proxied server to a response for the API server's client, with a streamed body.
pub(crate) fn passed_on(response: http::Response<Incoming>) -> Response {
    let (mut parts, body) = response.into_parts();
    for name in [CONNECTION, TRANSFER_ENCODING] {
        parts.headers.remove(name);
    }
    let pieces = BodyStream::new(body).filter_map(|frame| async move {
        match frame {
            Ok(frame) => frame.into_data().ok().map(Ok),
            Err(error) => Some(Err(std::io::Error::other(error))),
        }
    });
    Response {
        status: match parts.status {
            // Nobody asked for it.
            StatusCode::SWITCHING_PROTOCOLS => StatusCode::BAD_GATEWAY,
            status => status,
        },
        headers: parts.headers,
        body: ResponseBody::Stream(Box::pin(pieces)),
    }
}

/// Copies data in both directions between the upgraded client connection and the upgraded backend connection, until both sides are done.
async fn join(client: OnUpgrade, backend: OnUpgrade) {
    match tokio::try_join!(client, backend) {
        Ok((client, backend)) => relay::join(TokioIo::new(client), TokioIo::new(backend)).await,
        Err(error) => tracing::debug!(%error, "proxied connection upgrade failed"),
    }
}
