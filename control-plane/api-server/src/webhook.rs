//! Calls to webhooks: a JSON document goes by HTTPS to a URL or to a Service, and one comes back.
//!
//! Connections are kept and shared by all webhooks of one place. It knows no kind of webhook: who calls says what is sent, and
//! what a failure means. As in Kubernetes redirects are followed, URLs are reached through `HTTPS_PROXY`, and the server must
//! show a certificate that the configuration's `caBundle` vouches for, or the system's CAs where there is none.

mod answer;
mod place;
mod redirect;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue, LOCATION, USER_AGENT};
use http::{Method, Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::reach::{Connector, Location, ProxySettings, Reach, Trust, cause, client_tls};
use place::Place;
use redirect::{Hop, REQUESTS_LIMIT, RedirectError};

pub(crate) use answer::{Reply, Unanswered};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const ACCEPTED: HeaderValue = HeaderValue::from_static("application/json, */*");
const AGENT: HeaderValue = HeaderValue::from_static("kube-apiserver-admission");

type HttpClient = Client<Connector, Full<Bytes>>;

/// Makes the clients of webhooks.
#[derive(Clone)]
struct Dialer {
    reach: Arc<Reach>,
    proxy: Arc<ProxySettings>,
}

/// All places that are called, so that those who call the same one share its connections.
pub(crate) struct WebhookServers {
    dialer: Dialer,
    places: Mutex<HashMap<Place, Weak<WebhookServer>>>,
}

/// One place that answers.
pub(crate) struct WebhookServer {
    place: Place,
    dialer: Dialer,
    client: Result<HttpClient, String>,
    large_answers: Semaphore,
}

impl WebhookServers {
    pub fn new(reach: Arc<Reach>) -> Self {
        Self::behind(ProxySettings::from_environment(), reach)
    }

    fn behind(proxy: ProxySettings, reach: Arc<Reach>) -> Self {
        let proxy = Arc::new(proxy);
        Self {
            dialer: Dialer { reach, proxy },
            places: Mutex::default(),
        }
    }

    /// The place of a `clientConfig`. What is wrong with it is told when it is called.
    pub fn at(&self, client_config: &Value) -> Arc<WebhookServer> {
        let place = Place::new(client_config);
        let mut places = self.places.lock();
        if let Some(known) = places.get(&place).and_then(Weak::upgrade) {
            return known;
        }
        places.retain(|_, webhook| webhook.strong_count() > 0);
        let location = place.location.clone().ok_or("no place is given".to_owned());
        let webhook = Arc::new(WebhookServer {
            client: location.and_then(|location| self.dialer.client(location, &place.ca_bundle)),
            place: place.clone(),
            dialer: self.dialer.clone(),
            large_answers: Semaphore::new(answer::LARGE_ANSWERS_OF_ONE),
        });
        places.insert(place, Arc::downgrade(&webhook));
        webhook
    }
}

impl Dialer {
    /// # Errors
    /// For a bundle without certificates.
    fn client(&self, location: Location, ca_bundle: &[u8]) -> Result<HttpClient, String> {
        let mut tls = client_tls(Trust::Bundle(ca_bundle), None)?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let connector = Connector::new(self.reach.clone(), location, tls);
        Ok(connector.proxied(&self.proxy).client())
    }
}

impl WebhookServer {
    /// Sends a document and reads the answer. The server is told how long there is time.
    ///
    /// # Errors
    /// When it cannot be reached, does not answer in time, or answers something else than success.
    pub async fn post(&self, body: Bytes, timeout: Duration) -> Result<Reply, Unanswered> {
        let seconds = timeout.as_millis().div_ceil(1000);
        let query = format!("?timeout={seconds}s");
        let url = self.place.url() + &query;
        let lost = |reason: &str| Unanswered::lost(&url, reason);
        let mut hop = Hop {
            location: self.place.location.clone().ok_or_else(|| lost(""))?,
            path: format!("{}{query}", self.place.path),
            is_post: true,
        };
        let exchange = async {
            for _ in 0..REQUESTS_LIMIT {
                let response = self.send(&hop, &body).await?;
                let target = response
                    .headers()
                    .get(LOCATION)
                    .and_then(|v| v.to_str().ok());
                let next = target.map_or(Ok(None), |target| hop.next(response.status(), target));
                match next.map_err(|error| lost(&error.to_string()))? {
                    Some(next) => hop = next,
                    None => return answer::read(response, &url, &self.large_answers).await,
                }
            }
            Err(lost(&RedirectError::TooMany.to_string()))
        };
        let outcome = tokio::time::timeout(timeout, exchange).await;
        outcome.unwrap_or_else(|_| Err(lost("context deadline exceeded")))
    }

    async fn send(&self, hop: &Hop, body: &Bytes) -> Result<Response<Incoming>, Unanswered> {
        let url = hop.url();
        let lost = |reason: String| Unanswered::lost(&url, &reason);
        let client = match self.place.location.as_ref() == Some(&hop.location) {
            true => self.client.clone(),
            false => self
                .dialer
                .client(hop.location.clone(), &self.place.ca_bundle),
        };
        let client = client.map_err(lost)?;
        let mut request = Request::new(Full::default());
        *request.uri_mut() = url.parse::<Uri>().map_err(|e| lost(e.to_string()))?;
        if hop.is_post {
            *request.method_mut() = Method::POST;
            *request.body_mut() = Full::new(body.clone());
            request.headers_mut().insert(CONTENT_TYPE, JSON);
        }
        request.headers_mut().insert(ACCEPT, ACCEPTED);
        request.headers_mut().insert(USER_AGENT, AGENT);
        client
            .request(request)
            .await
            .map_err(|error| lost(cause(&error)))
    }
}

#[cfg(test)]
mod tests;
