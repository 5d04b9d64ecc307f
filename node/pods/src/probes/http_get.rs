//! Sends an HTTP GET request to a container, for `httpGet` probes and lifecycle hooks. As Kubernetes specifies, TLS certificates are not
//! verified.
//!
//! Upstream: `pkg/probe/http`.

mod redirect;
mod send;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use http::Version;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustls::pki_types::ServerName;
use tokio::time::{Instant, timeout_at};

/// The maximum number of bytes that are read from a response body, the same as in the kubelet.
const BODY_LIMIT: usize = 10 * 1024;

/// The maximum number of GET requests that one probe makes when it follows redirects. Go's HTTP client has the same limit.
const MAX_GETS: usize = 10;

/// The characters that a path in a pod's spec may contain, but that must be percent-encoded in a request.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// The error of a GET that got no response. Its message is that of Go's `url.Error`, which users search for in Events.
#[derive(Debug, thiserror::Error)]
#[error("Get \"{url}\": {source}")]
pub struct GetError {
    url: String,
    source: RequestError,
}

impl GetError {
    pub(crate) fn is_plain_http(&self) -> bool {
        matches!(self.source, RequestError::PlainHttp)
    }
}

#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("{}", dial_error(authority, source))]
    Dial { authority: String, source: std::io::Error },
    #[error(transparent)]
    ServerName(#[from] rustls::pki_types::InvalidDnsNameError),
    #[error(transparent)]
    Tls(std::io::Error),
    #[error("http: server gave HTTP response to HTTPS client")]
    PlainHttp,
    #[error(transparent)]
    InvalidRequest(#[from] http::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("failed to parse Location header \"{location}\": {source}")]
    Location { location: String, source: url::ParseError },
    #[error("unsupported protocol scheme \"{0}\"")]
    Scheme(String),
    #[error("stopped after {MAX_GETS} redirects")]
    TooManyRedirects,
    #[error("context deadline exceeded (Client.Timeout exceeded while awaiting headers)")]
    Timeout,
}

/// The reason why a response's body did not arrive whole. The messages are Go's.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("unexpected EOF")]
    Cut,
    #[error("context deadline exceeded (Client.Timeout or context cancellation while reading body)")]
    Timeout,
}

/// The parts of an HTTP response that probes and hooks read.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The response body, truncated to [`BODY_LIMIT`] bytes.
    pub body: Result<String, BodyError>,
}

/// The destination of an HTTP GET.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    https: bool,
    /// Whether a request without TLS uses HTTP/2, with prior knowledge.
    h2c: bool,
    host: String,
    port: u16,
    path: String,
    headers: Vec<(String, String)>,
}

/// Resolves `port` to a port number. A name is looked up among the container's ports.
pub fn port(container: &Container, port: &IntOrString) -> Option<u16> {
    match port {
        IntOrString::Int(number) => u16::try_from(*number).ok(),
        IntOrString::String(name) => container
            .ports
            .iter()
            .flatten()
            .find(|p| p.name.as_deref() == Some(name))
            .and_then(|p| u16::try_from(p.container_port).ok())
            .or_else(|| name.parse().ok()),
    }
}

impl Target {
    /// Builds the request target of an HTTP GET `action` for a container of the pod at `pod_ip`. Returns `None` if the action's port cannot
    /// be resolved.
    pub fn new(container: &Container, action: &HTTPGetAction, pod_ip: &str) -> Option<Target> {
        let headers = action.http_headers.iter().flatten().map(|h| (h.name.clone(), h.value.clone())).collect();
        let path = action.path.as_deref().unwrap_or_default();
        let path = utf8_percent_encode(path, ESCAPED).to_string();
        Some(Target {
            https: action.scheme.as_deref().is_some_and(|s| s.eq_ignore_ascii_case("https")),
            h2c: false,
            host: action.host.clone().filter(|h| !h.is_empty()).unwrap_or_else(|| pod_ip.to_string()),
            port: port(container, &action.port)?,
            path: if path.starts_with('/') { path } else { format!("/{path}") },
            headers,
        })
    }

    pub(super) fn with_h2c(self, h2c: bool) -> Target {
        Target { h2c, ..self }
    }

    /// Returns the target's URL, as messages show it.
    pub fn url(&self) -> String {
        format!("{}://{}{}", self.scheme(), self.authority(), self.path)
    }

    fn scheme(&self) -> &'static str {
        if self.https { "https" } else { "http" }
    }

    /// Returns this HTTP request target with plain HTTP instead of HTTPS. The `Authorization` header is removed, so that it is not sent
    /// unencrypted.
    pub(crate) fn without_tls(&self) -> Target {
        let mut plain = Target { https: false, ..self.clone() };
        plain.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("authorization"));
        plain
    }

    pub(crate) fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Sends the request and follows redirects to the same host.
    pub(crate) async fn get(&self, user_agent: &str, timeout: Duration) -> Result<Response, GetError> {
        let deadline = Instant::now() + timeout;
        let head = timeout_at(deadline, self.follow(user_agent)).await.unwrap_or(Err(RequestError::Timeout));
        let (response, _driver) = head.map_err(|source| GetError { url: self.url(), source })?;
        let status = response.status().as_u16();
        let body = timeout_at(deadline, read_body(response)).await;
        Ok(Response { status, body: body.unwrap_or(Err(BodyError::Timeout)) })
    }

    /// Returns the first response that is no redirect to the same host, before its body is read.
    async fn follow(&self, user_agent: &str) -> Result<send::Head, RequestError> {
        let mut target = self.clone();
        for _ in 0..MAX_GETS {
            let (response, driver) = target.exchange(user_agent).await?;
            let is_redirect = matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308);
            let location = response.headers().get("Location").filter(|l| is_redirect && !l.is_empty());
            let next = location.map(|l| target.redirected(&String::from_utf8_lossy(l.as_bytes())));
            match next.transpose()? {
                Some(next) if next.host == self.host => target = next,
                _ => return Ok((response, driver)),
            }
        }
        Err(RequestError::TooManyRedirects)
    }

    async fn exchange(&self, user_agent: &str) -> Result<send::Head, RequestError> {
        let tcp = net_util::connect::tcp(&self.host, self.port)
            .await
            .map_err(|source| RequestError::Dial { authority: self.authority(), source })?;
        let head = if self.https {
            let mut config = node_core::tls::unverified_client_config();
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            let name = ServerName::try_from(self.host.clone())?;
            let connecting = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp);
            let tls = connecting.await.map_err(tls_error)?;
            match tls.get_ref().1.alpn_protocol() {
                Some(b"h2") => send::http2(tls, self.request(user_agent, Version::HTTP_2)?).await?,
                _ => send::http1(tls, self.request(user_agent, Version::HTTP_11)?).await?,
            }
        } else if self.h2c {
            send::http2(tcp, self.request(user_agent, Version::HTTP_2)?).await?
        } else {
            send::http1(tcp, self.request(user_agent, Version::HTTP_11)?).await?
        };
        Ok(head)
    }

    fn request(&self, user_agent: &str, version: Version) -> http::Result<send::Request> {
        let own = |name: &str| {
            let mut headers = self.headers.iter();
            headers.find(|(n, _)| n.eq_ignore_ascii_case(name)).map(|(_, v)| v.clone())
        };
        let host = own("Host").filter(|host| !host.is_empty());
        let host = host.unwrap_or_else(|| self.authority());
        let mut request = match version {
            Version::HTTP_2 => http::Request::get(format!("{}://{host}{}", self.scheme(), self.path)),
            _ => http::Request::get(&self.path).header("Host", host).header("Connection", "close"),
        };
        for (name, default) in [("User-Agent", user_agent), ("Accept", "*/*")] {
            if own(name).is_none() {
                request = request.header(name, default);
            }
        }
        for (name, value) in &self.headers {
            match name.to_lowercase().as_str() {
                "host" => {}
                // An empty value removes the default.
                "user-agent" | "accept" if value.is_empty() => {}
                _ => request = request.header(name, value),
            }
        }
        request.version(version).body(Empty::new())
    }
}

/// Reads a body up to its end or to [`BODY_LIMIT`].
async fn read_body(response: http::Response<Incoming>) -> Result<String, BodyError> {
    let has_declared_end = response.version() == Version::HTTP_2
        || ["Content-Length", "Transfer-Encoding"].iter().any(|name| response.headers().contains_key(*name));
    let (mut body, mut bytes) = (response.into_body(), Vec::new());
    while bytes.len() < BODY_LIMIT {
        match body.frame().await {
            Some(Ok(frame)) => bytes.extend(frame.into_data().unwrap_or_default()),
            Some(Err(_)) if has_declared_end => return Err(BodyError::Cut),
            // Other bodies end with the connection. Unlike Go, rustls reports an error if the server closes that without an alert.
            Some(Err(_)) | None => break,
        }
    }
    bytes.truncate(BODY_LIMIT);
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the message for a failed connection to `authority`. It is worded like Go's dial errors, because users search for those messages.
pub(crate) fn dial_error(authority: &str, error: &std::io::Error) -> String {
    let why = match error.kind() {
        ErrorKind::ConnectionRefused => "connect: connection refused".to_string(),
        ErrorKind::HostUnreachable => "connect: no route to host".to_string(),
        ErrorKind::TimedOut => "i/o timeout".to_string(),
        _ => error.to_string(),
    };
    format!("dial tcp {authority}: {why}")
}

fn tls_error(error: std::io::Error) -> RequestError {
    match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => RequestError::PlainHttp,
        _ => RequestError::Tls(error),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn http_probe_sends_the_kubelets_request_and_https_probe_detects_a_plain_http_server() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let echo = async || {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = [0; 8192];
            let length = stream.read(&mut request).await.expect("a request");
            let response = [b"HTTP/1.1 200 OK\r\n\r\n", &request[..length]].concat();
            stream.write_all(&response).await.expect("a response");
        };
        let headers = [("Accept", ""), ("Host", "h"), ("Authorization", "x")]
            .map(|(name, value)| json!({"name": name, "value": value}));
        let action = json!({"scheme": "HTTPS", "port": port, "path": "a b", "httpHeaders": headers});
        let action = serde_json::from_value(action).expect("an action");
        let target = Target::new(&Container::default(), &action, "127.0.0.1").expect("a target");
        let (plain, limit) = (target.without_tls(), Duration::from_secs(60));
        let (response, ()) = tokio::join!(target.get("p", limit), echo());
        assert!(response.is_err_and(|error| error.is_plain_http()));
        let (response, ()) = tokio::join!(plain.get("p", limit), echo());
        let expected = "GET /a%20b HTTP/1.1\r\nHost: h\r\nConnection: close\r\nUser-Agent: p\r\n\r\n";
        assert_eq!(response.expect("a response").body.expect("a body"), expected);
    }
}
