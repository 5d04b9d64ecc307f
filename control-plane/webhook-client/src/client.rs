//! Sends HTTP requests, with a limit on the size of their responses. The proxy environment variables apply to all but loopback addresses.

use std::error::Error;
use std::time::Duration;

use dialer::{MAX_HEADERS, ProxySettings, Trust, client_tls};
use reqwest::{Client, ClientBuilder, Proxy, RequestBuilder};
use rustls::ClientConfig;
use serde::de::DeserializeOwned;

const RESPONSE_BYTES_LIMIT: usize = 1 << 20;
const GET_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for opening a connection. reqwest divides it among the addresses of a host name, so that one address that does not respond
/// cannot use up the time of the whole call.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_CONNECTIONS: usize = 32;

/// The reason why an HTTP call to an external server, such as a webhook, gave no usable response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    #[error("{0}")]
    Connect(String),
    #[error("{0}")]
    Transport(String),
    #[error("the server responded with status {0}")]
    Status(u16),
    #[error("invalid response: {0}")]
    Response(String),
    #[error("timed out")]
    Timeout,
    #[error("too many calls are in flight")]
    Busy,
}

impl From<reqwest::Error> for CallError {
    fn from(error: reqwest::Error) -> Self {
        // A URL may hold a credential.
        let error = error.without_url();
        let causes = std::iter::successors(error.source(), |&cause| cause.source());
        let cause = causes.last().unwrap_or(&error).to_string();
        match (error.is_timeout(), error.is_connect()) {
            (true, _) => Self::Timeout,
            (_, true) => Self::Connect(cause),
            _ => Self::Transport(cause),
        }
    }
}

impl From<serde_json::Error> for CallError {
    fn from(error: serde_json::Error) -> Self {
        Self::Response(error.to_string())
    }
}

pub(crate) fn builder(tls: ClientConfig, proxy: Option<Proxy>) -> ClientBuilder {
    let variables = ProxySettings::from_environment().or_all_proxy();
    let by_variables = Proxy::custom(move |url| variables.proxy_url(url.as_str()).map(str::to_owned));
    Client::builder()
        .tls_backend_preconfigured(tls)
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_max_idle_per_host(IDLE_CONNECTIONS)
        // As Go's client, it accepts sloppy headers.
        .http1_allow_obsolete_multiline_headers_in_responses(true)
        .http1_allow_spaces_after_header_name_in_responses(true)
        .http1_ignore_invalid_headers_in_responses(true)
        .http1_max_headers(MAX_HEADERS)
        .user_agent("kube-apiserver")
        .proxy(proxy.unwrap_or(by_variables))
}

/// Sends a request and returns the body of a successful response.
pub(crate) async fn send(request: RequestBuilder) -> Result<Vec<u8>, CallError> {
    send_with_limit(request, RESPONSE_BYTES_LIMIT).await
}

pub(crate) async fn send_with_limit(request: RequestBuilder, limit_bytes: usize) -> Result<Vec<u8>, CallError> {
    let mut response = request.send().await?;
    if !response.status().is_success() {
        return Err(CallError::Status(response.status().as_u16()));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > limit_bytes {
            return Err(CallError::Response(format!("larger than {} MiB", limit_bytes >> 20)));
        }
    }
    Ok(body)
}

/// An HTTP client that fetches documents only over HTTPS. Cheap to clone.
#[derive(Clone)]
pub struct HttpsClient(Client);

impl HttpsClient {
    /// Creates a client that trusts the CAs in `ca_bundle`, or the system's CAs if it is empty.
    pub fn new(ca_bundle: &str) -> Result<Self, CallError> {
        let tls = client_tls(Trust::Bundle(ca_bundle.as_bytes()), None);
        let tls = tls.map_err(|error| CallError::Connect(error.to_string()))?;
        Ok(Self(builder(tls, None).https_only(true).build()?))
    }

    pub async fn get(&self, url: &str, token: Option<&str>) -> Result<Vec<u8>, CallError> {
        let mut request = self.0.get(url).timeout(GET_TIMEOUT);
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        send(request).await
    }

    pub async fn get_json<T: DeserializeOwned>(&self, url: &str) -> Result<T, CallError> {
        Ok(serde_json::from_slice(&self.get(url, None).await?)?)
    }
}
