//! Proxies a request to another HTTP server (a node's agent, a pod, a service) and relays its response. Upgraded connections are copied
//! byte for byte.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/proxy`.

mod exchange;
mod headers;
mod links;
mod records;

use std::sync::Arc;
use std::time::Duration;

use api_machinery::{Reason, Status, decode_response};
use bytes::Bytes;
use dialer::{Dialer, Stream, Target};
use http::header::{HOST, HeaderValue};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::endpoints::body::{BODY_BYTES_LIMIT, RequestBody, ResponseBody};
use crate::endpoints::{Context, Response};

pub(crate) use exchange::{Outgoing, Reply, exchange, outgoing_body, passed_on};
pub(crate) use headers::{ProxyPrefix, outgoing as outgoing_headers};
pub(crate) use records::ByRecord;

/// How long a TLS handshake with another server may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a response body that the API server fetches from another server. It is ten times the size of the stats summary of a
/// node with a few thousand containers.
const PAGE_BYTES_LIMIT: usize = 32 << 20;
/// How long the API server waits for another server to begin its response, when it fetches a document on its own behalf.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of bytes of an error response's text that are passed on to the client.
const ERROR_BYTES_LIMIT: usize = 2048;

/// The target of a proxied request.
pub(crate) struct Destination {
    pub target: Target,
    /// The TLS configuration that verifies the target. `None` means plain HTTP.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// The path and query string to request from the proxied server.
    pub path: String,
    /// The API path prefix through which the client reaches the target server. It is set only for requests to a `proxy` subresource.
    pub proxy_prefix: Option<ProxyPrefix>,
}

fn unreachable(to: &Destination, error: impl std::fmt::Display) -> Status {
    if to.proxy_prefix.is_some() {
        return Status::service_unavailable(format!("error trying to reach service: {error}"));
    }
    let message = format!("error dialing backend: {error}");
    Status::new(500, Reason::InternalError, message)
}

/// Forwards the client's request in `cx` to the server `to`. If `as_status` is set, an error response from that server is converted to a
/// `Status`.
///
/// # Errors
///
/// Returns 500 (503 for a proxy request) if that server is unreachable. If `as_status` is set, also returns that server's own error.
pub(crate) async fn forward(
    dialer: &Dialer,
    cx: &Context,
    to: Destination,
    body: RequestBody,
    as_status: bool,
) -> Result<Response, Status> {
    let stream = open(dialer, &to).await?;
    send(cx, &to, stream, body, as_status).await
}

/// Fetches a page from another server with this API server's own identity.
///
/// # Errors
///
/// Returns 500 if the other server is unreachable, or that server's own error.
pub(crate) async fn page(dialer: &Dialer, to: Destination) -> Result<Bytes, Status> {
    let stream = open(dialer, &to).await?;
    let request = Request::get(&to.path).header(HOST, to.target.address().to_string());
    let request = request.body(outgoing_body(RequestBody::Ready(Bytes::new()), false));
    let request = request.map_err(Status::internal_error)?;
    let reply = tokio::time::timeout(PAGE_TIMEOUT, exchange(stream, request, None)).await;
    let reply = reply.map_err(|late| unreachable(&to, late))?;
    let response = match reply.map_err(|e| unreachable(&to, e))? {
        Reply::Switched(response) => response,
        Reply::Received(response) => passed_on(response),
    };
    let body = succeeded(response).await?;
    body.collect_within(PAGE_BYTES_LIMIT).await
}

/// Opens a connection to the destination of a request.
async fn open(dialer: &Dialer, to: &Destination) -> Result<Stream, Status> {
    let stream = dialer.connect(&to.target).await;
    let stream = stream.map_err(|e| unreachable(to, e))?;
    let Some(tls) = &to.tls else {
        return Ok(stream);
    };
    let name = ServerName::IpAddress(to.target.host.ip().into());
    let handshake = TlsConnector::from(tls.clone()).connect(name, stream);
    let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .map_err(|_| unreachable(to, "TLS handshake timeout"))?
        .map_err(|e| unreachable(to, e))?;
    Ok(Box::new(ByRecord(stream)))
}

async fn send(
    cx: &Context,
    to: &Destination,
    stream: Stream,
    body: RequestBody,
    as_status: bool,
) -> Result<Response, Status> {
    let upgrade = cx.upgrade.lock().take();
    let mut headers = headers::outgoing(&cx.headers, upgrade.is_some());
    let server = to.target.address().to_string();
    let host = HeaderValue::from_str(&server).map_err(Status::internal_error)?;
    headers.insert(HOST, host);
    if let Some(proxy_prefix) = &to.proxy_prefix {
        proxy_prefix.set_forwarded_uri(&mut headers);
    }
    let mut request = Request::new(outgoing_body(body, upgrade.is_some()));
    *request.method_mut() = cx.method.clone();
    *request.uri_mut() = to.path.parse().map_err(Status::internal_error)?;
    *request.headers_mut() = headers;
    let reply = exchange(stream, request, upgrade).await;
    let response = match reply.map_err(|e| unreachable(to, e))? {
        Reply::Switched(response) => return Ok(response),
        Reply::Received(response) => response,
    };
    if as_status && !response.status().is_success() {
        return Err(rejection(response.status(), response.into_body()).await);
    }
    let mut response = passed_on(response);
    if let Some(proxy_prefix) = to.proxy_prefix.clone() {
        let asked = cx.headers.get(HOST).and_then(|host| host.to_str().ok());
        let asked = asked.unwrap_or_default().to_owned();
        proxy_prefix.adapt(&mut response.headers, &server, &asked);
        if cx.method != Method::HEAD {
            links::adapt(&mut response, move |link| proxy_prefix.location(link, &server, &asked));
        }
    }
    Ok(response)
}

/// Returns the body of a proxied response, unless its status is 4xx or 5xx.
///
/// # Errors
///
/// Returns the error that a 4xx or 5xx response contains. Such a response becomes an error only here: the proxy itself relays it like any
/// other response.
pub(crate) async fn succeeded(response: Response) -> Result<ResponseBody, Status> {
    if !response.status.is_client_error() && !response.status.is_server_error() {
        return Ok(response.body);
    }
    let text = response.body.collect_within(BODY_BYTES_LIMIT).await?;
    Err(error_status(response.status, &text))
}

/// Converts another server's error response to a `Status`.
async fn rejection(status: StatusCode, mut body: Incoming) -> Status {
    let mut text = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        if let Ok(data) = frame.into_data() {
            text.extend_from_slice(&data);
        }
        if text.len() > ERROR_BYTES_LIMIT {
            text.truncate(ERROR_BYTES_LIMIT);
            break;
        }
    }
    error_status(status, &text)
}

fn error_status(status: StatusCode, text: &[u8]) -> Status {
    if let Ok(status) = decode_response::<Status>(text)
        && !status.message.is_empty()
    {
        return status;
    }
    let text = &text[..text.len().min(ERROR_BYTES_LIMIT)];
    let text = String::from_utf8_lossy(text).trim().to_owned();
    let reason = match status.as_u16() {
        400 => Reason::BadRequest,
        401 => Reason::Unauthorized,
        403 => Reason::Forbidden,
        404 => Reason::NotFound,
        503 => Reason::ServiceUnavailable,
        _ => Reason::InternalError,
    };
    let message = if text.is_empty() { status.to_string() } else { text };
    Status::new(status.as_u16(), reason, message)
}
