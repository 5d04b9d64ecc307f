//! One request to another server and its answer, over a connection that is open already; upgraded ones byte for byte.

use bytes::Bytes;
use futures::StreamExt;
use http::header::{CONNECTION, TRANSFER_ENCODING};
use http::{Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, BodyStream, Full};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::answer::Answer;
use crate::body::{AnswerBody, RequestBody};

/// The body of a request that is sent on.
pub(crate) type Outgoing = BoxBody<Bytes, hyper::Error>;

/// What another server answers.
pub(crate) enum Reply {
    /// The client's connection is joined with the server's.
    Switched(Answer),
    Answered(Response<Incoming>),
}

/// The body as it arrives. One that asks for an upgrade has none.
pub(crate) fn outgoing_body(body: RequestBody, upgrades: bool) -> Outgoing {
    let ready = |bytes| Full::new(bytes).map_err(|never| match never {}).boxed();
    match body {
        RequestBody::Incoming(body) if !upgrades => body.boxed(),
        RequestBody::Incoming(_) => ready(Bytes::new()),
        RequestBody::Ready(bytes) => ready(bytes),
    }
}

/// Sends a request over HTTP/1.1. Where the server agrees to an upgrade, the client's connection goes on as that.
pub(crate) async fn exchange<S>(
    stream: S,
    request: Request<Outgoing>,
    upgrade: Option<OnUpgrade>,
) -> Result<Reply, hyper::Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "a forwarded connection ended");
        }
    });
    let mut response = sender.send_request(request).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(client) = upgrade
    {
        let backend = hyper::upgrade::on(&mut response);
        tokio::spawn(join(client, backend));
        return Ok(Reply::Switched(Answer {
            status: response.status(),
            headers: response.headers().clone(),
            body: AnswerBody::default(),
        }));
    }
    Ok(Reply::Answered(response))
}

/// The answer for the client, its body as it arrives.
pub(crate) fn passed_on(response: Response<Incoming>) -> Answer {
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
    Answer {
        status: match parts.status {
            // Nobody asked for it.
            StatusCode::SWITCHING_PROTOCOLS => StatusCode::BAD_GATEWAY,
            status => status,
        },
        headers: parts.headers,
        body: AnswerBody::Stream(Box::pin(pieces)),
    }
}

/// Copies both ways until both sides are done.
async fn join(client: OnUpgrade, backend: OnUpgrade) {
    match tokio::try_join!(client, backend) {
        Ok((client, backend)) => relay::join(TokioIo::new(client), TokioIo::new(backend)).await,
        Err(error) => tracing::debug!(%error, "an upgrade did not come about"),
    }
}
