//! Proxies a request to the aggregated server that serves its group.
//!
//! Upstream: `staging/src/k8s.io/kube-aggregator/pkg/apiserver/handler_proxy.go`.

use std::time::Duration;

use api_machinery::Status;
use auth::{RequestInfo, decode};
use http::header::{HOST, HeaderValue, LOCATION};
use http::{Method, Request, StatusCode, Uri};
use tokio::time::timeout;

use super::error::RemoteError;
use super::identity;
use super::remote::{Remote, Transport};
use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response};
use crate::proxy::{ByRecord, Outgoing, Reply, exchange, outgoing_headers, passed_on};

/// The timeout for a proxied discovery request. Clients query every aggregated server before they do anything else.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Proxies a request to an aggregated server. As in upstream's aggregator, the proxy's own errors are plain text, which clients wrap in
/// their own message.
///
/// # Errors
///
/// Fails if the request cannot be forwarded.
pub(crate) async fn proxy(cx: &Context, remote: &Remote, body: RequestBody) -> Result<Response, Status> {
    if cx.info.is_resource && !is_plain(&cx.info) {
        let why = "the request path is ambiguous";
        return Ok(refuse(StatusCode::BAD_REQUEST, why));
    }
    if !remote.is_available {
        return Ok(refuse(StatusCode::SERVICE_UNAVAILABLE, "service unavailable"));
    }
    let transport = match remote.server.transport() {
        Ok(transport) => transport,
        Err(error) => return Ok(refuse(StatusCode::INTERNAL_SERVER_ERROR, error)),
    };
    let asked = flow_control::release_while(Box::pin(ask(cx, transport, body)));
    let response = if cx.info.is_resource {
        asked.await
    } else {
        timeout(DISCOVERY_TIMEOUT, asked).await.unwrap_or(Err(RemoteError::Timeout))
    };
    let response = match response {
        Ok(response) => response,
        Err(error) => {
            // A request with a body can fail through its client's fault.
            if cx.method == Method::GET {
                remote.server.last_failure.set(error.to_string());
            }
            return Ok(refuse(StatusCode::SERVICE_UNAVAILABLE, error));
        }
    };
    remote.server.last_failure.clear();
    if response.status.is_redirection() && response.headers.contains_key(LOCATION) {
        let why = "the backend attempted to redirect this request, which is not permitted";
        return Ok(refuse(StatusCode::BAD_GATEWAY, why));
    }
    Ok(response)
}

/// Returns whether the request's path is unambiguous, so that any aggregated server resolves it to the object that authorization has
/// checked. No segment may be `.` or `..`, and the segments up to the subresource must not be empty or contain an encoded slash.
fn is_plain(info: &RequestInfo) -> bool {
    // `apis`, group, version; resource, name, subresource.
    let mut checked = 6;
    if info.in_namespace {
        checked += 2;
    }
    if info.verb == "watch" {
        checked += 1;
    }
    let parts = info.path.trim_matches('/').split('/');
    parts.enumerate().all(|(i, part)| {
        let part = decode(part);
        let is_one = !part.is_empty() && !part.contains('/');
        (is_one || i >= checked) && !part.split('/').any(|step| matches!(step, "." | ".."))
    })
}

async fn ask(cx: &Context, transport: &Transport, body: RequestBody) -> Result<Response, RemoteError> {
    let upgrade = cx.upgrade.lock().take();
    let path = match cx.raw_query.as_str() {
        "" => cx.info.path.clone(),
        query => format!("{}?{query}", cx.info.path),
    };
    let mut request = transport.request(&path, body, upgrade.is_some())?;
    *request.method_mut() = cx.method.clone();
    *request.headers_mut() = outgoing_headers(&cx.headers, upgrade.is_some());
    identity::set_headers(request.headers_mut(), &cx.user);
    if upgrade.is_none() {
        let client = if cx.info.verb == "watch" { &transport.watches } else { &transport.client };
        let received = client.request(request).await;
        return received.map(passed_on).map_err(RemoteError::request);
    }
    let stream = transport.single.open().await;
    let stream = stream.map_err(RemoteError::request)?;
    let request = in_origin_form(request, &transport.authority, &path)?;
    let reply = exchange(ByRecord(stream), request, upgrade).await;
    Ok(match reply.map_err(RemoteError::request)? {
        Reply::Switched(response) => response,
        Reply::Received(response) => passed_on(response),
    })
}

/// Rewrites a request to HTTP/1.1 origin form: the URI is only the path, and the authority goes into the `Host` header.
fn in_origin_form(
    mut request: Request<Outgoing>,
    authority: &str,
    path: &str,
) -> Result<Request<Outgoing>, RemoteError> {
    *request.uri_mut() = path.parse::<Uri>().map_err(RemoteError::request)?;
    let host = HeaderValue::from_str(authority).map_err(RemoteError::request)?;
    request.headers_mut().insert(HOST, host);
    Ok(request)
}

fn refuse(code: StatusCode, why: impl std::fmt::Display) -> Response {
    Response::text(code, format!("{why}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_could_escape_the_authorized_object_are_not_proxied_to_an_aggregated_server() {
        let check = |rest: &str, expect: bool| {
            let path = format!("/apis/a.io/v1/{rest}");
            let info = RequestInfo::parse(&Method::GET, &path, "");
            assert_eq!(is_plain(&info), expect, "{rest}");
        };
        check("namespaces/a/things/b%20c", true);
        check("namespaces/a/things/b/", true);
        check("namespaces/a/things/b/proxy/c//d%2Fe", true);
        check("namespaces/a/things/b/proxy/../../c", false);
        check("namespaces/a/things/b/proxy/c%2F%2e%2E%2Fd", false);
        check("namespaces/a%2Fb/things/b/proxy/c%2Fd%2Fe%2Ff", false);
        check("namespaces/a/things/b%2Fsecret", false);
        check("namespaces/a/things/..%2F..%2Fother", false);
        check("namespaces/a/../other/things/b", false);
        check("namespaces//things/b", false);
    }
}
