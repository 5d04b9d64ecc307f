//! The embedded registry: it serves this node's images to the other nodes, and theirs to this node's containerd (ADR 0170). Only a node's
//! certificate opens it, and no permission does.

mod mirror;
mod peers;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts, Path, Query, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use node_core::config::AgentConfig;
use node_core::tasks::Outcome;
use node_core::tls::ClientCertificate;
use node_runtime::cri::Cri;
use node_runtime::images::pull::PullRecords;
use node_runtime::images::sharing::{Sharing, Wanted};
use serde::Deserialize;
use tokio_util::io::ReaderStream;
use tokio_util::sync::CancellationToken;

use super::auth;
use peers::Peers;

/// The path at which other nodes ask for this node's content.
const PATH: &str = "/registry/v2";
const DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
/// The number of bytes that are read from a blob at once.
const CHUNK_BYTES: usize = 256 << 10;

/// This node's part in sharing images.
pub struct Registry {
    config: Arc<AgentConfig>,
    cri: Cri,
    records: Arc<PullRecords>,
    sharing: Arc<Sharing>,
    peers: Arc<Peers>,
}

/// What a request of the registry API asks for.
struct Asked(Wanted);

impl<S: Send + Sync> FromRequestParts<S> for Asked {
    type Rejection = StatusCode;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, StatusCode> {
        #[derive(Deserialize)]
        struct Origin {
            ns: String,
        }
        let path = Path::<String>::from_request_parts(parts, state).await.ok();
        let origin = Query::<Origin>::try_from_uri(&parts.uri).ok();
        let wanted = path.zip(origin).and_then(|(path, origin)| Wanted::parse(&origin.ns, &path));
        wanted.map(Self).ok_or(StatusCode::NOT_FOUND)
    }
}

/// The proof that a request comes from a node whose Node exists. A certificate outlives that.
struct FromNode;

impl FromRequestParts<Arc<Registry>> for FromNode {
    type Rejection = StatusCode;

    async fn from_request_parts(parts: &mut Parts, registry: &Arc<Registry>) -> Result<Self, StatusCode> {
        let node = parts.extensions.get::<Arc<ClientCertificate>>().and_then(|certificate| auth::node_of(certificate));
        node.filter(|node| registry.peers.contains(node)).map(|_| Self).ok_or(StatusCode::FORBIDDEN)
    }
}

impl Registry {
    pub fn new(config: Arc<AgentConfig>, cri: Cri, records: Arc<PullRecords>, sharing: Arc<Sharing>) -> Arc<Self> {
        Arc::new(Self { config, cri, records, sharing, peers: Arc::default() })
    }

    /// Follows the Nodes, and answers containerd, until `stop`.
    pub async fn run(self: Arc<Self>, client: kube::Client, stop: CancellationToken) -> Outcome {
        tokio::select! {
            () = self.peers.follow(client, &self.config.node_name) => Ok(()),
            outcome = mirror::serve(self.clone(), stop) => outcome,
        }
    }

    /// Returns the route for the other nodes.
    pub(super) fn router(self: Arc<Self>) -> Router {
        Router::new().route(&format!("{PATH}/{{*path}}"), get(serve)).with_state(self)
    }
}

/// Answers another node from containerd's store.
async fn serve(
    State(registry): State<Arc<Registry>>,
    _: FromNode,
    Asked(wanted): Asked,
) -> Result<Response, StatusCode> {
    let found = registry.sharing.find(&wanted, &registry.cri, &registry.records).await;
    let content = found.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?.ok_or(StatusCode::NOT_FOUND)?;
    let file = tokio::fs::File::open(&content.path).await.map_err(|_| StatusCode::NOT_FOUND)?;
    let headers =
        [(CONTENT_TYPE, content.media_type), (CONTENT_LENGTH, content.size.to_string()), (DIGEST, content.digest)];
    Ok((headers, Body::from_stream(ReaderStream::with_capacity(file, CHUNK_BYTES))).into_response())
}
