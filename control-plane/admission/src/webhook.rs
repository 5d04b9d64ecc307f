//! The webhook client: it posts a JSON document over HTTPS to a URL or a Service, and reads a JSON response.
//!
//! Connections are kept and shared by all webhooks with the same `clientConfig`. The module knows no kind of webhook: the caller decides
//! what is sent and what a failure means. As in Kubernetes, redirects are followed, URLs are reached through `HTTPS_PROXY`, and the
//! server's certificate must be signed by the configuration's `caBundle`, or by the system's CAs if there is none.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/webhook`.

mod client_config;
mod pools;
mod redirect;
mod response;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dialer::{CaBundleError, Connector, Dialer, Location, ProxySettings, Trust, cause, client_tls};
use features::Features;
use health::LastFailure;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue, LOCATION, USER_AGENT};
use http::{Method, Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Semaphore;
use webhook_client::Credentials;

use client_config::ClientConfig;
use pools::Pools;
use redirect::{Hop, REQUESTS_LIMIT, RedirectError};

pub use response::{Reply, WebhookError};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const ACCEPTED: HeaderValue = HeaderValue::from_static("application/json, */*");
const AGENT: HeaderValue = HeaderValue::from_static("kube-apiserver-admission");
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes the clients of webhooks.
#[derive(Clone)]
struct ClientFactory {
    dialer: Arc<Dialer>,
    proxy: Arc<ProxySettings>,
    credentials: Option<Credentials>,
    features: Features,
}

/// The webhook servers in use, so that webhooks with the same `clientConfig` share connections.
pub struct WebhookServers {
    clients: ClientFactory,
    servers: Mutex<HashMap<ClientConfig, Weak<WebhookServer>>>,
}

/// The server that one `clientConfig` names.
pub struct WebhookServer {
    config: ClientConfig,
    clients: ClientFactory,
    /// The connection pools for this webhook server, or `None` if the `clientConfig` has neither a URL nor a Service.
    pools: Option<Result<Pools, CaBundleError>>,
    large_responses: Semaphore,
}

impl WebhookServers {
    pub fn new(dialer: Arc<Dialer>, features: Features) -> Self {
        Self::behind(ProxySettings::from_environment(), dialer, features)
    }

    fn behind(proxy: ProxySettings, dialer: Arc<Dialer>, features: Features) -> Self {
        let proxy = Arc::new(proxy);
        Self { clients: ClientFactory { dialer, proxy, credentials: None, features }, servers: Mutex::default() }
    }

    /// Returns separate servers, to which these credentials are presented.
    pub fn with_credentials(&self, credentials: Credentials) -> Self {
        Self {
            clients: ClientFactory { credentials: Some(credentials), ..self.clients.clone() },
            servers: Mutex::default(),
        }
    }

    /// Returns the server for a `clientConfig`. An invalid configuration causes an error only when the server is called.
    pub fn at(&self, client_config: &Value) -> Arc<WebhookServer> {
        let config = ClientConfig::new(client_config);
        let mut servers = self.servers.lock();
        if let Some(known) = servers.get(&config).and_then(Weak::upgrade) {
            return known;
        }
        servers.retain(|_, webhook| webhook.strong_count() > 0);
        let location = config.location.clone();
        let webhook = Arc::new(WebhookServer {
            pools: location.map(|location| self.clients.pools(location, &config.ca_bundle)),
            config: config.clone(),
            clients: self.clients.clone(),
            large_responses: Semaphore::new(response::LARGE_RESPONSES_PER_SERVER),
        });
        servers.insert(config, Arc::downgrade(&webhook));
        webhook
    }
}

impl ClientFactory {
    /// Creates the pools of connections to `location`, which trust `ca_bundle`.
    ///
    /// # Errors
    ///
    /// Fails if the bundle contains no certificate.
    fn pools(&self, location: Location, ca_bundle: &[u8]) -> Result<Pools, CaBundleError> {
        let identity = self.credentials.as_ref().map(|all| all.identity(location.authority()));
        let mut tls = client_tls(Trust::Bundle(ca_bundle), identity)?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let connector = Connector::new(self.dialer.clone(), location, tls);
        Ok(Pools::new(connector.proxied(&self.proxy), self.features))
    }
}

impl WebhookServer {
    /// How often [`Self::renew_failure`] must be called.
    pub const RENEW_INTERVAL: Duration = Duration::from_secs(20);

    /// Keeps the recent failure of a call from expiring if the server still accepts no TLS connection. Further calls would not do that,
    /// because controllers back off for many minutes. Without such a failure, the server is not contacted.
    pub async fn renew_failure(&self, failure: &LastFailure) {
        if failure.recent_cause().is_none() {
            return;
        }
        if let Some(Ok(pools)) = &self.pools
            && tokio::time::timeout(PROBE_TIMEOUT, Box::pin(pools.connects())).await.unwrap_or(false)
        {
            return;
        }
        // A call may have succeeded meanwhile.
        if let Some(cause) = failure.recent_cause() {
            failure.set(cause);
        }
    }

    /// Posts a document and reads the response. The server gets the timeout as a query parameter.
    ///
    /// # Errors
    ///
    /// Fails if the server cannot be reached, times out, or responds with an error status.
    pub async fn post(&self, body: Bytes, timeout: Duration) -> Result<Reply, WebhookError> {
        let seconds = timeout.as_millis().div_ceil(1000);
        let query = format!("?timeout={seconds}s");
        let url = self.config.url() + &query;
        let transport = |reason: &str| WebhookError::transport(&url, reason);
        let mut hop = Hop {
            location: self.config.location.clone().ok_or_else(|| transport(""))?,
            path: format!("{}{query}", self.config.path),
            is_post: true,
        };
        let exchange = async {
            for _ in 0..REQUESTS_LIMIT {
                let response = self.send(&hop, &body).await?;
                let target = response.headers().get(LOCATION).and_then(|v| v.to_str().ok());
                let next = target.map_or(Ok(None), |target| hop.next(response.status(), target));
                match next.map_err(|error| transport(&error.to_string()))? {
                    Some(next) => hop = next,
                    None => return response::read(response, &url, &self.large_responses).await,
                }
            }
            Err(transport(&RedirectError::TooMany.to_string()))
        };
        let outcome = tokio::time::timeout(timeout, exchange).await;
        outcome.unwrap_or_else(|_| Err(transport("context deadline exceeded")))
    }

    async fn send(&self, hop: &Hop, body: &Bytes) -> Result<Response<Incoming>, WebhookError> {
        let url = hop.url();
        let transport = |reason: String| WebhookError::transport(&url, &reason);
        let is_own = self.config.location.as_ref() == Some(&hop.location);
        let client = match self.pools.as_ref().filter(|_| is_own) {
            Some(pools) => pools.as_ref().map_err(|e| transport(e.to_string()))?.client(),
            None => {
                // A webhook must not make another one see a call of this server.
                let anonymous = ClientFactory { credentials: None, ..self.clients.clone() };
                let pools = anonymous.pools(hop.location.clone(), &self.config.ca_bundle);
                pools.map_err(|e| transport(e.to_string()))?.client()
            }
        };
        let mut request = Request::new(Full::default());
        *request.uri_mut() = url.parse::<Uri>().map_err(|e| transport(e.to_string()))?;
        if hop.is_post {
            *request.method_mut() = Method::POST;
            *request.body_mut() = Full::new(body.clone());
            request.headers_mut().insert(CONTENT_TYPE, JSON);
        }
        let credentials = self.clients.credentials.as_ref().filter(|_| is_own);
        if let Some(value) = credentials.and_then(|all| all.authorization(&hop.location.authority())) {
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        request.headers_mut().insert(ACCEPT, ACCEPTED);
        request.headers_mut().insert(USER_AGENT, AGENT);
        client.request(request).await.map_err(|error| transport(cause(&error)))
    }
}

#[cfg(test)]
mod tests;
