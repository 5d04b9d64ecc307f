//! An aggregated API server that serves a group and version, and its cached discovery and OpenAPI documents.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api_machinery::{ObjectExt, OpenApiParts, parse_json};
use arc_swap::ArcSwapOption;
use auth::UserInfo;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dialer::{Connector, Location, Trust, client_tls};
use features::Features;
use health::{Backoff, LastFailure};
use http::header::{ACCEPT, HeaderValue};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper_util::client::legacy::Client;
use serde_json::Value;
use tokio::time::timeout;

use super::error::RemoteError;
use super::{Aggregator, Priority, identity, openapi, resources, unavailable};
use crate::endpoints::body::RequestBody;
use crate::proxy::{Outgoing, outgoing_body};

/// The timeout of a discovery request to an aggregated API server.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of an aggregated server's discovery or OpenAPI document, in bytes.
const DOCUMENT_BYTES_LIMIT: usize = 16 << 20;
/// The maximum number of retries of a failed discovery request. The backoff doubles with each retry.
const RETRIES_LIMIT: u32 = 4;
const FIRST_WAIT: Duration = Duration::from_millis(500);

/// The aggregated API server that serves a group and version.
pub(crate) struct Remote {
    pub group: String,
    pub version: String,
    pub(super) priority: Priority,
    /// Whether the APIService's `Available` condition is true.
    pub is_available: bool,
    pub(super) server: Arc<Server>,
    features: Features,
}

/// The connection settings and connections for an aggregated server. They are kept while the APIService's spec is unchanged.
pub(super) struct Server {
    /// The settings in the APIService's spec that these connections were made for: the Service's location, `caBundle` and
    /// `insecureSkipTLSVerify`.
    made_from: (Location, String, bool),
    transport: Result<Transport, Arc<RemoteError>>,
    pub discovered: ArcSwapOption<Discovered>,
    is_refreshing: AtomicBool,
    pub last_failure: LastFailure,
    /// A counter, shared by all aggregated servers, that is incremented whenever the discovery document of one of them changes.
    changes: Arc<AtomicU64>,
}

pub(super) struct Transport {
    pub client: Client<Connector, Outgoing>,
    /// The client for watches. It speaks HTTP/1.1, because hyper queues requests once a server's HTTP/2 streams are used up.
    pub watches: Client<Connector, Outgoing>,
    /// The connector for requests that upgrade their connection from HTTP to another protocol.
    pub single: Connector,
    /// The authority (host and port) in the URLs of requests to the aggregated server.
    pub authority: String,
}

/// The discovery and OpenAPI data that an aggregated server has reported for one version.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Discovered {
    /// The version's resources, in the format of aggregated discovery.
    pub resources: Vec<Value>,
    /// Whether the aggregated server responded to the last discovery request.
    pub is_current: bool,
    /// The URL of the server's OpenAPI v3 document, including its hash.
    pub openapi_v3: Option<String>,
    /// The paths and definitions that the aggregated API server adds to the OpenAPI v2 document.
    pub openapi_v2: OpenApiParts,
}

impl Remote {
    pub(super) fn of(all: &Aggregator, service: &Value, priority: Priority, known: Option<&Arc<Remote>>) -> Self {
        let spec = |field: &str| service.text(&["spec", field]).to_owned();
        let behind = |field: &str| service.text(&["spec", "service", field]).to_owned();
        let port = service.number(&["spec", "service", "port"]);
        let location = Location::Service {
            namespace: behind("namespace"),
            name: behind("name"),
            port: port.and_then(|p| u16::try_from(p).ok()).unwrap_or(443),
        };
        let is_insecure = service.flag(&["spec", "insecureSkipTLSVerify"]);
        let made_from = (location, spec("caBundle"), is_insecure);
        let server = match known.filter(|known| known.server.made_from == made_from) {
            Some(known) => known.server.clone(),
            None => Arc::new(Server::new(all, made_from)),
        };
        Self {
            group: spec("group"),
            version: spec("version"),
            priority,
            is_available: unavailable(service).is_none(),
            server,
            features: all.registry.snapshot().table.features(),
        }
    }

    /// Returns whether the aggregated API server's discovery document lists the resource `plural`.
    pub(super) fn lists(&self, plural: &str) -> bool {
        let discovered = self.server.discovered.load();
        let mut resources = discovered.iter().flat_map(|discovered| &discovered.resources);
        resources.any(|resource| resource["resource"] == plural)
    }

    /// Returns whether `self` and `other` refer to the same aggregated API server and are both available or both unavailable. If so, their
    /// discovery documents are the same.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.is_available == other.is_available && Arc::ptr_eq(&self.server, &other.server)
    }

    /// Returns why this master's requests to the aggregated server fail, if they do.
    pub(super) fn problem(&self) -> Option<String> {
        let cause =
            if self.is_available { self.server.last_failure.recent_cause()? } else { "it is not available".into() };
        Some(format!("requests for the APIService {}.{} fail: {cause}", self.version, self.group))
    }

    /// Starts refreshing the aggregated server's discovery document in the background, if that server is available.
    pub(super) fn ask(self: Arc<Self>) {
        if self.is_available && !self.server.is_refreshing.swap(true, Ordering::AcqRel) {
            tokio::spawn(async move {
                self.refresh_with_retries().await;
                self.server.is_refreshing.store(false, Ordering::Release);
            });
        }
    }

    async fn refresh_with_retries(&self) {
        let (group, version) = (&self.group, &self.version);
        for attempt in 0..=RETRIES_LIMIT {
            match self.fetch_documents().await {
                Ok(()) => return,
                Err(error) => {
                    tracing::debug!(
                        group,
                        version,
                        %error,
                        "discovery of aggregated API failed"
                    );
                    self.server.last_failure.set(error.to_string());
                    self.server.record(Discovered { is_current: false, ..self.server.known() });
                }
            }
            if attempt < RETRIES_LIMIT {
                let backoff = Backoff::new(FIRST_WAIT, Duration::MAX);
                tokio::time::sleep(backoff.after(attempt + 1)).await;
            }
        }
    }

    /// Fetches the server's discovery first and its OpenAPI documents afterwards, because clients wait for discovery and the schemas may be
    /// slow.
    async fn fetch_documents(&self) -> Result<(), RemoteError> {
        let (group, version) = (&self.group, &self.version);
        let list = self.document(&format!("/apis/{group}/{version}")).await?;
        self.server.last_failure.clear();
        let mut discovered = Discovered {
            resources: resources::aggregated(group, version, &list),
            is_current: true,
            ..self.server.known()
        };
        self.server.record(discovered.clone());
        // Not every server has these.
        if let Ok(index) = self.document("/openapi/v3").await {
            let own = &index["paths"][format!("apis/{group}/{version}")]["serverRelativeURL"];
            discovered.openapi_v3 = own.as_str().map(str::to_owned);
        }
        if let Ok(document) = self.document("/openapi/v2").await {
            discovered.openapi_v2 = openapi::part(document, &format!("/apis/{group}/{version}"), self.features);
        }
        self.server.record(discovered);
        Ok(())
    }

    /// Fetches a JSON document from the aggregated server, as the aggregator's own user.
    async fn document(&self, path: &str) -> Result<Value, RemoteError> {
        let transport = self.server.transport()?;
        let mut request = transport.request(path, RequestBody::Ready(Bytes::new()), false)?;
        let json = HeaderValue::from_static("application/json");
        request.headers_mut().insert(ACCEPT, json);
        identity::set_headers(request.headers_mut(), &aggregator_user());
        let asked = async {
            let response = transport.client.request(request).await;
            let response = response.map_err(RemoteError::request)?;
            if response.status() != StatusCode::OK {
                let url = format!("https://{}{path}", transport.authority);
                return Err(RemoteError::Status { url, status: response.status() });
            }
            let body = Limited::new(response.into_body(), DOCUMENT_BYTES_LIMIT);
            let body = body.collect().await.map_err(RemoteError::request)?;
            let parsed = parse_json(&body.to_bytes()).map_err(|error| RemoteError::invalid(path, error))?;
            Ok(parsed.value)
        };
        let asked = timeout(DISCOVERY_TIMEOUT, asked).await;
        asked.map_err(|_| RemoteError::Timeout)?
    }
}

/// Returns the user that aggregated servers see for the aggregator's own requests.
pub(crate) fn aggregator_user() -> UserInfo {
    UserInfo { name: "system:kube-aggregator".into(), groups: vec!["system:masters".into()], ..UserInfo::default() }
}

impl Server {
    fn new(all: &Aggregator, made_from: (Location, String, bool)) -> Self {
        Self {
            transport: Transport::new(all, &made_from).map_err(Arc::new),
            made_from,
            discovered: ArcSwapOption::empty(),
            is_refreshing: AtomicBool::new(false),
            last_failure: LastFailure::default(),
            changes: all.changes.clone(),
        }
    }

    /// Returns the transport to the aggregated server.
    ///
    /// # Errors
    ///
    /// Fails if the `caBundle` cannot be used.
    pub fn transport(&self) -> Result<&Transport, RemoteError> {
        self.transport.as_ref().map_err(|error| RemoteError::Config(error.clone()))
    }

    fn known(&self) -> Discovered {
        self.discovered.load().as_deref().cloned().unwrap_or_default()
    }

    fn record(&self, discovered: Discovered) {
        if self.discovered.load().as_deref() != Some(&discovered) {
            self.discovered.store(Some(Arc::new(discovered)));
            self.changes.fetch_add(1, Ordering::Release);
        }
    }
}

impl Transport {
    fn new(all: &Aggregator, (location, bundle, is_insecure): &(Location, String, bool)) -> Result<Self, RemoteError> {
        let bundle = STANDARD.decode(bundle).map_err(RemoteError::CaBundle)?;
        let trust = if *is_insecure { Trust::SkipVerify } else { Trust::Bundle(&bundle) };
        let mut tls = client_tls(trust, all.identity.clone()).map_err(|e| RemoteError::Tls(e.into()))?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let connector = |tls| Connector::new(all.dialer.clone(), location.clone(), tls);
        let single = connector(tls.clone());
        tls.alpn_protocols.insert(0, b"h2".to_vec());
        Ok(Self {
            client: connector(tls).client(),
            watches: single.clone().client(),
            single,
            authority: location.authority(),
        })
    }

    /// Builds a request to the aggregated server, without headers. `path` includes the query.
    pub fn request(&self, path: &str, body: RequestBody, upgrades: bool) -> Result<Request<Outgoing>, RemoteError> {
        let uri = format!("https://{}{path}", self.authority);
        let mut request = Request::new(outgoing_body(body, upgrades));
        *request.uri_mut() = uri.parse::<http::Uri>().map_err(|e| RemoteError::invalid(path, e))?;
        Ok(request)
    }
}
