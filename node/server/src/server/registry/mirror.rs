//! Answers this node's containerd with the content of another node, and checks its digest on the way. Every failure is 404 or a broken
//! body, after which containerd asks again or goes on to the registry.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST};
use axum::http::{HeaderMap, Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use node_core::error::AgentError;
use node_core::tasks::Outcome;
use node_core::tls;
use node_io::connections;
use node_runtime::images::sharing::{self, Search, Sharing, Wanted};
use sha2::{Digest, Sha256};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

use super::peers::Peers;
use super::{Asked, DIGEST, PATH, Registry};
use crate::server::HANDSHAKE_TIMEOUT;

/// How long a peer that has the content may send nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the mirror's port until `stop`, to the holder of the mirror's key alone.
pub(super) async fn serve(registry: Arc<Registry>, stop: CancellationToken) -> Outcome {
    let mirror = &registry.sharing.mirror;
    let listener = mirror.listener.try_clone().and_then(TcpListener::from_std);
    let listener = listener.map_err(AgentError::io(&registry.config.data_dir))?;
    let identity = mirror.identity();
    let tls = TlsAcceptor::from(Arc::new(tls::server_config(&identity, &identity.cert)?));
    let own = tls::certificates(&identity.cert)?;
    let router = Router::new().route("/v2/{*path}", get(relay)).with_state(registry);
    let connection = move |stream| {
        let (accepted, own, router) = (timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)), own.clone(), router.clone());
        async move {
            if let Ok(Ok(stream)) = accepted.await
                && stream.get_ref().1.peer_certificates() == Some(&own)
            {
                connections::speak(stream, router, |_| {}).await;
            }
        }
    };
    connections::accept(listener, stop, connection).await;
    Ok(())
}

impl Registry {
    /// Returns a peer that has the content, with its response to HEAD and the means to call it.
    async fn find(&self, search: Search, wanted: &Wanted) -> Option<(SocketAddr, Response, TlsConnector)> {
        // Read each time, so that a renewed certificate is shown at once.
        let tls = tls::node_client_config(&self.config.server_ca, &self.config.client_identity).ok()?;
        let tls = TlsConnector::from(Arc::new(tls));
        let (peer, head) = self.peers.find(search, |peer| ask(&tls, peer, Method::HEAD, wanted)).await?;
        Some((peer, head, tls))
    }
}

#[dyn_async::dyn_async]
impl sharing::Peers for Registry {
    fn sharing(&self) -> &Arc<Sharing> {
        &self.sharing
    }

    async fn resolve(&self, wanted: &Wanted) -> Option<String> {
        let (_, head, _) = self.find(Search::All, wanted).await?;
        Some(head.headers().get(DIGEST)?.to_str().ok()?.to_owned())
    }
}

async fn relay(
    State(registry): State<Arc<Registry>>,
    method: Method,
    Asked(wanted): Asked,
) -> Result<Response, StatusCode> {
    let (is_head, wanted) = (method == Method::HEAD, &wanted);
    let search = registry.sharing.search(wanted, is_head).ok_or(StatusCode::NOT_FOUND)?;
    let (peer, head, tls) = registry.find(search, wanted).await.ok_or(StatusCode::NOT_FOUND)?;
    if is_head {
        return Ok(description(head.headers()).into_response());
    }
    let response = timeout(STALL_TIMEOUT, ask(&tls, peer, Method::GET, wanted)).await.ok().flatten();
    let Some((headers, transfer)) = response.and_then(|response| Transfer::of(response, wanted)) else {
        registry.peers.avoid(peer, "has not sent what it has");
        return Err(StatusCode::NOT_FOUND);
    };
    tracing::debug!(%peer, wanted.repository, wanted.reference, "pulling from another node");
    Ok((headers, transfer.into_body(registry.peers.clone(), peer)).into_response())
}

/// Returns the peer's response if it has the content.
async fn ask(tls: &TlsConnector, peer: SocketAddr, method: Method, wanted: &Wanted) -> Option<Response> {
    let call = async {
        let stream = tls.connect(peer.ip().into(), TcpStream::connect(peer).await?).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // It ends when the sender and the response are dropped.
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(format!("{PATH}/{}", wanted.path_and_query()));
        let request = request.header(HOST, peer.to_string()).body(Empty::<Bytes>::new())?;
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(sender.send_request(request).await?)
    };
    let response = call.await.inspect_err(|error| tracing::info!(%peer, %error, "failed to ask a node for an image"));
    Some(response.ok().filter(|response| response.status() == StatusCode::OK)?.map(Body::new))
}

/// Returns the headers that describe the content. A peer can thus send containerd nowhere else.
fn description(headers: &HeaderMap) -> HeaderMap {
    let names = [CONTENT_TYPE, CONTENT_LENGTH, DIGEST].into_iter();
    names.filter_map(|name| Some((name.clone(), headers.get(name)?.clone()))).collect()
}

/// The body of a peer's response, and what it must add up to. containerd rejects wrong bytes too, but cannot say whose they were.
struct Transfer {
    chunks: BoxStream<'static, Result<Bytes, axum::Error>>,
    digest: String,
    missing_bytes: usize,
    hash: Sha256,
}

impl Transfer {
    fn of(response: Response, wanted: &Wanted) -> Option<(HeaderMap, Self)> {
        let headers = description(response.headers());
        let digest = wanted.reference.clone();
        let missing_bytes = headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok().filter(|bytes| *bytes > 0)?;
        let chunks = response.into_body().into_data_stream().boxed();
        Some((headers, Self { chunks, digest, missing_bytes, hash: Sha256::new() }))
    }

    /// Returns the next chunk, or what the peer has done wrong. The last chunk is checked before it is passed on, because the stream is
    /// not read after it.
    async fn next(&mut self) -> Result<Bytes, &'static str> {
        let chunk = timeout(STALL_TIMEOUT, self.chunks.next()).await.map_err(|_| "has stopped sending")?;
        let chunk = chunk.and_then(Result::ok).ok_or("has broken off")?;
        self.hash.update(&chunk);
        self.missing_bytes = self.missing_bytes.saturating_sub(chunk.len());
        if self.missing_bytes == 0 && self.digest != format!("sha256:{}", hex::encode(self.hash.finalize_reset())) {
            return Err("has sent wrong bytes");
        }
        Ok(chunk)
    }

    fn into_body(self, peers: Arc<Peers>, peer: SocketAddr) -> Body {
        Body::from_stream(stream::try_unfold((self, peers), move |(mut transfer, peers)| async move {
            if transfer.missing_bytes == 0 {
                return Ok(None);
            }
            let chunk = transfer.next().await.inspect_err(|cause| peers.avoid(peer, cause));
            chunk.map(|chunk| Some((chunk, (transfer, peers)))).map_err(io::Error::other)
        }))
    }
}
