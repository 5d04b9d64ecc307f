//! Another server that serves a group and version, and what it has told about them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api_machinery::{ObjectExt, OpenApiParts, parse_json};
use arc_swap::ArcSwapOption;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT, HeaderValue};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper_util::client::legacy::Client;
use serde_json::Value;
use tokio::time::timeout;

use super::{Aggregation, Priority, identity, openapi, resources, unavailable};
use crate::body::RequestBody;
use crate::forward::{Outgoing, outgoing_body};
use crate::identity::UserInfo;
use crate::reach::{Connector, Location, Trust, cause, client_tls};

/// How long another server may take to tell what it serves.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest document about that, in bytes.
const DOCUMENT_BYTES_LIMIT: usize = 16 << 20;
/// How often one that does not tell is asked again at once, and after how long; the wait doubles each time.
const FURTHER_QUESTIONS: u32 = 4;
const FIRST_WAIT: Duration = Duration::from_millis(500);

/// Who serves a group and version.
pub(crate) struct Remote {
    pub group: String,
    pub version: String,
    pub(super) priority: Priority,
    /// As the APIService's condition says.
    pub is_available: bool,
    pub(super) server: Arc<Server>,
}

/// How it is reached. Kept while the APIService's spec stays, with its connections.
pub(super) struct Server {
    /// What of the spec it was made from.
    made_from: (Location, String, bool),
    /// None where the caBundle cannot be used.
    pub ways: Result<Ways, String>,
    pub told: ArcSwapOption<Told>,
    is_asked: AtomicBool,
    /// Of everything that is told.
    changes: Arc<AtomicU64>,
}

pub(super) struct Ways {
    pub client: Client<Connector, Outgoing>,
    /// For connections that go on as something else than HTTP.
    pub single: Connector,
    /// By which it is named in requests.
    pub authority: String,
}

/// What the server says that it serves in this version.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Told {
    /// As aggregated discovery lists them.
    pub resources: Vec<Value>,
    /// Whether the server has answered when it was asked last.
    pub is_current: bool,
    /// Where its OpenAPI v3 document lies, with its hash.
    pub openapi_v3: Option<String>,
    /// Its part of the OpenAPI v2 document.
    pub openapi_v2: OpenApiParts,
}

impl Remote {
    pub(super) fn of(
        all: &Aggregation,
        service: &Value,
        priority: Priority,
        known: Option<&Arc<Remote>>,
    ) -> Self {
        let spec = |field: &str| service.text(&["spec", field]).to_owned();
        let behind = |field: &str| service.text(&["spec", "service", field]).to_owned();
        let port = service.number(&["spec", "service", "port"]);
        let place = Location::Service {
            namespace: behind("namespace"),
            name: behind("name"),
            port: port.and_then(|p| u16::try_from(p).ok()).unwrap_or(443),
        };
        let is_insecure = service.flag(&["spec", "insecureSkipTLSVerify"]);
        let made_from = (place, spec("caBundle"), is_insecure);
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
        }
    }

    /// Whether the server has told that it serves a resource.
    pub(super) fn lists(&self, plural: &str) -> bool {
        let told = self.server.told.load();
        let mut resources = told.iter().flat_map(|told| &told.resources);
        resources.any(|resource| resource["resource"] == plural)
    }

    /// Whether the server can only tell what it has told the other one.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.is_available == other.is_available && Arc::ptr_eq(&self.server, &other.server)
    }

    /// Has the server tell what it serves, if it can be asked.
    pub(super) fn ask(self: Arc<Self>) {
        if self.is_available && !self.server.is_asked.swap(true, Ordering::AcqRel) {
            tokio::spawn(async move {
                self.ask_until_told().await;
                self.server.is_asked.store(false, Ordering::Release);
            });
        }
    }

    async fn ask_until_told(&self) {
        let (group, version) = (&self.group, &self.version);
        for attempt in 0..=FURTHER_QUESTIONS {
            match self.listen().await {
                Ok(()) => return,
                Err(error) => {
                    tracing::debug!(
                        group,
                        version,
                        error,
                        "another API server does not tell what it serves"
                    );
                    self.server.note(Told {
                        is_current: false,
                        ..self.server.known()
                    });
                }
            }
            if attempt < FURTHER_QUESTIONS {
                tokio::time::sleep(FIRST_WAIT * 2_u32.pow(attempt)).await;
            }
        }
    }

    /// Takes in what the server lists, and then its schemas: clients wait for the first, and the others may take a server long.
    async fn listen(&self) -> Result<(), String> {
        let (group, version) = (&self.group, &self.version);
        let list = self.document(&format!("/apis/{group}/{version}")).await?;
        let mut told = Told {
            resources: resources::aggregated(group, version, &list),
            is_current: true,
            ..self.server.known()
        };
        self.server.note(told.clone());
        // Not every server has these.
        if let Ok(index) = self.document("/openapi/v3").await {
            let own = &index["paths"][format!("apis/{group}/{version}")]["serverRelativeURL"];
            told.openapi_v3 = own.as_str().map(str::to_owned);
        }
        if let Ok(document) = self.document("/openapi/v2").await {
            told.openapi_v2 = openapi::part(document, &format!("/apis/{group}/{version}"));
        }
        self.server.note(told);
        Ok(())
    }

    /// Reads a document as the aggregator itself.
    async fn document(&self, path: &str) -> Result<Value, String> {
        let ways = self.server.ways.as_ref().map_err(String::clone)?;
        let mut request = ways.request(path, RequestBody::Ready(Bytes::new()), false)?;
        let json = HeaderValue::from_static("application/json");
        request.headers_mut().insert(ACCEPT, json);
        identity::tell(request.headers_mut(), &aggregator());
        let asked = async {
            let answer = ways.client.request(request).await;
            let answer = answer.map_err(|error| cause(&error))?;
            if answer.status() != StatusCode::OK {
                return Err(format!("{path}: {}", answer.status()));
            }
            let body = Limited::new(answer.into_body(), DOCUMENT_BYTES_LIMIT);
            let body = body.collect().await.map_err(|error| error.to_string())?;
            let parsed =
                parse_json(&body.to_bytes()).map_err(|error| format!("{path}: {error}"))?;
            Ok(parsed.value)
        };
        let asked = timeout(ASK_TIMEOUT, asked).await;
        asked.map_err(|_| format!("{path}: no answer in time"))?
    }
}

/// Whom other servers see when this one asks for itself.
pub(super) fn aggregator() -> UserInfo {
    UserInfo {
        name: "system:kube-aggregator".into(),
        groups: vec!["system:masters".into()],
        ..UserInfo::default()
    }
}

impl Server {
    fn new(all: &Aggregation, made_from: (Location, String, bool)) -> Self {
        Self {
            ways: Ways::new(all, &made_from),
            made_from,
            told: ArcSwapOption::empty(),
            is_asked: AtomicBool::new(false),
            changes: all.changes.clone(),
        }
    }

    fn known(&self) -> Told {
        self.told.load().as_deref().cloned().unwrap_or_default()
    }

    fn note(&self, told: Told) {
        if self.told.load().as_deref() != Some(&told) {
            self.told.store(Some(Arc::new(told)));
            self.changes.fetch_add(1, Ordering::Release);
        }
    }
}

impl Ways {
    fn new(
        all: &Aggregation,
        (place, bundle, is_insecure): &(Location, String, bool),
    ) -> Result<Self, String> {
        let bundle = STANDARD
            .decode(bundle)
            .map_err(|e| format!("caBundle: {e}"))?;
        let trust = match is_insecure {
            true => Trust::Anybody,
            false => Trust::Bundle(&bundle),
        };
        let mut tls = client_tls(trust, all.identity.clone())?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let connector = |tls| Connector::new(all.reach.clone(), place.clone(), tls);
        let single = connector(tls.clone());
        tls.alpn_protocols.insert(0, b"h2".to_vec());
        Ok(Self {
            client: connector(tls).client(),
            single,
            authority: place.authority(),
        })
    }

    /// A request without headers. `path` has the query.
    pub fn request(
        &self,
        path: &str,
        body: RequestBody,
        upgrades: bool,
    ) -> Result<Request<Outgoing>, String> {
        let uri = format!("https://{}{path}", self.authority);
        let mut request = Request::new(outgoing_body(body, upgrades));
        *request.uri_mut() = uri.parse().map_err(|e| format!("{path}: {e}"))?;
        Ok(request)
    }
}
