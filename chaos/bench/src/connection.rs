//! HTTP/2 connections to an API server, a fixed number shared by many workers, as client-go does it.

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::kubeconfig::Kubeconfig;

/// One HTTP connection to the API server. Clones share the connection.
#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    authority: Arc<str>,
    token: Option<Arc<str>>,
    /// The `Accept` header that requests on this connection send.
    pub accept: &'static str,
    accepts_gzip: bool,
    user_agent: Option<&'static str>,
}

/// The `Accept` header that client-go sends for built-in kinds.
pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf,application/json";

/// The HTTP/2 flow control window. It is large, so that the client is not the bottleneck.
const WINDOW: u32 = 16 << 20;

impl Connection {
    pub async fn open(config: &Kubeconfig) -> Result<Self> {
        let stream = TcpStream::connect((config.host.as_str(), config.port)).await;
        let stream = stream.with_context(|| format!("cannot connect to {}:{}", config.host, config.port))?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(config.host.clone())?;
        let stream = TlsConnector::from(Arc::new(tls(config)?)).connect(name, stream).await?;
        let (sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .max_frame_size(1 << 20)
            .handshake(TokioIo::new(stream))
            .await?;
        // Its end shows in the calls.
        tokio::spawn(async move { drop(connection.await) });
        let authority = format!("{}:{}", config.host, config.port).into();
        Ok(Self {
            sender,
            authority,
            token: config.token.as_deref().map(Into::into),
            accept: "application/json",
            accepts_gzip: false,
            user_agent: None,
        })
    }

    /// Returns a handle to the same connection whose requests accept `media_type`.
    pub fn accepting(&self, media_type: &'static str) -> Self {
        Self { accept: media_type, ..self.clone() }
    }

    /// Returns a handle to the same connection that accepts gzip, as client-go does. Responses are not decompressed.
    pub fn accepting_gzip(&self) -> Self {
        Self { accepts_gzip: true, ..self.clone() }
    }

    /// Returns a handle to the same connection whose requests name this program as their `User-Agent`.
    pub(crate) fn named(&self, program: &'static str) -> Self {
        Self { user_agent: Some(program), ..self.clone() }
    }

    /// Sends a request; the response's body is still to be read.
    pub async fn send(&self, method: Method, path: &str, kind: &str, body: Bytes) -> Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.authority))
            .header("accept", self.accept);
        if self.accepts_gzip {
            request = request.header("accept-encoding", "gzip");
        }
        if let Some(program) = self.user_agent {
            request = request.header("user-agent", program);
        }
        if !body.is_empty() {
            request = request.header("content-type", kind);
        }
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let mut sender = self.sender.clone();
        sender.ready().await?;
        Ok(sender.send_request(request.body(Full::new(body))?).await?)
    }

    /// Sends a request with the content type `kind`, and returns the response's body. Any status other than 2xx is an error.
    async fn succeed(&self, method: Method, path: &str, kind: &str, body: Bytes) -> Result<Incoming> {
        let response = self.send(method.clone(), path, kind, body).await?;
        let status = response.status();
        if !status.is_success() {
            let body = response.into_body().collect().await?.to_bytes();
            bail!("{method} {path}: {status}: {}", String::from_utf8_lossy(&body[..body.len().min(300)]));
        }
        Ok(response.into_body())
    }

    /// Sends a request and returns the whole response body. Any status but success is an error.
    pub async fn call(&self, method: Method, path: &str, kind: &str, body: Bytes) -> Result<Bytes> {
        let reply = self.succeed(method, path, kind, body).await?;
        Ok(reply.collect().await?.to_bytes())
    }

    /// Returns the length of a response body without keeping it, because buffering many long lists costs more than serving them.
    pub async fn length(&self, path: &str) -> Result<usize> {
        let mut reply = self.succeed(Method::GET, path, "", Bytes::new()).await?;
        let mut length = 0;
        while let Some(frame) = reply.frame().await {
            length += frame?.data_ref().map_or(0, Bytes::len);
        }
        Ok(length)
    }

    pub async fn get(&self, path: &str) -> Result<Bytes> {
        self.call(Method::GET, path, "", Bytes::new()).await
    }

    pub async fn post(&self, path: &str, body: Bytes) -> Result<Bytes> {
        self.call(Method::POST, path, "application/json", body).await
    }
}

fn tls(config: &Kubeconfig) -> Result<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(config.ca_pem.as_slice()) {
        roots.add(certificate?)?;
    }
    let builder = rustls::ClientConfig::builder().with_root_certificates(roots);
    let mut tls = match &config.client {
        None => builder.with_no_client_auth(),
        Some((chain, key)) => {
            let chain: Vec<CertificateDer<'static>> =
                CertificateDer::pem_slice_iter(chain.as_slice()).collect::<Result<_, _>>()?;
            let key: PrivateKeyDer<'static> = PrivateKeyDer::pem_slice_iter(key.as_slice())
                .next()
                .transpose()?
                .context("the kubeconfig's key is no PEM key")?;
            builder.with_client_auth_cert(chain, key)?
        }
    };
    tls.alpn_protocols = vec![b"h2".to_vec()];
    Ok(tls)
}
