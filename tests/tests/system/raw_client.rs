//! A low-level HTTP client that can misbehave: it may leave connections unread, and sends bodies of any length.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::client::ConfigExt;
use kube::config::{KubeConfigOptions, Kubeconfig};
use tests::Cluster;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// How long any response may take.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The impersonation headers for a user who has only the permissions that every authenticated user has.
pub const NOBODY: [(&str, &str); 2] = [("impersonate-user", "nobody"), ("impersonate-group", "system:authenticated")];

/// The address of an API server, and the credentials with which it is called.
#[derive(Clone)]
pub struct Client {
    tls: rustls::ClientConfig,
    pub port: u16,
}

/// An HTTP response whose body has been read completely.
#[derive(Debug)]
pub struct Reply {
    pub status: StatusCode,
    pub body: Bytes,
}

impl Client {
    /// Creates a client for `cluster` with the administrator's credentials.
    pub async fn of(cluster: &Cluster) -> Result<Self> {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let kubeconfig = Kubeconfig::read_from(cluster.kubeconfig())?;
        let options = KubeConfigOptions::default();
        let config = kube::Config::from_custom_kubeconfig(kubeconfig, &options).await?;
        Ok(Self { tls: config.rustls_client_config()?, port: cluster.port() })
    }

    /// Opens a TLS connection for `protocol` on which nothing has been sent yet.
    pub async fn connect(&self, protocol: &str) -> Result<TlsStream<TcpStream>> {
        let mut tls = self.tls.clone();
        tls.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
        let name = "127.0.0.1".try_into()?;
        Ok(TlsConnector::from(std::sync::Arc::new(tls)).connect(name, stream).await?)
    }

    pub async fn http1(&self) -> Result<http1::SendRequest<Full<Bytes>>> {
        let stream = TokioIo::new(self.connect("http/1.1").await?);
        let (sender, connection) = http1::handshake(stream).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    pub async fn http2(&self) -> Result<http2::SendRequest<Full<Bytes>>> {
        let stream = TokioIo::new(self.connect("h2").await?);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    /// A request for HTTP/1.1.
    pub fn request(
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<Request<Full<Bytes>>> {
        let mut request = Request::builder().method(method).uri(path).header(HOST, "127.0.0.1");
        if !headers.iter().any(|(name, _)| *name == "content-type") {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        Ok(request.body(Full::new(body.into()))?)
    }

    /// Builds a request for HTTP/2.
    pub fn request2(&self, method: Method, path: &str, body: Bytes) -> Result<Request<Full<Bytes>>> {
        Ok(Request::builder()
            .method(method)
            .uri(format!("https://127.0.0.1:{}{path}", self.port))
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))?)
    }

    /// Sends a request over a new connection, and reads the response.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<Reply> {
        let request = Self::request(method, path, headers, body)?;
        let mut sender = self.http1().await?;
        let response = tokio::time::timeout(WAIT_TIMEOUT, sender.send_request(request));
        read(response.await.context("no answer")??).await
    }

    /// Sends a request and reads only the response's head. The response stays open as long as the returned value exists.
    pub async fn unread(&self, path: &str, headers: &[(&str, &str)]) -> Result<Unread> {
        let request = Self::request(Method::GET, path, headers, Bytes::new())?;
        let mut sender = self.http1().await?;
        let response = tokio::time::timeout(WAIT_TIMEOUT, sender.send_request(request));
        let response = response.await.context("no answer")??;
        Ok(Unread { status: response.status(), _answer: response, _sender: sender })
    }
}

/// A response whose body has not been read.
pub struct Unread {
    pub status: StatusCode,
    _answer: Response<Incoming>,
    _sender: http1::SendRequest<Full<Bytes>>,
}

pub async fn read(response: Response<Incoming>) -> Result<Reply> {
    let status = response.status();
    let body = tokio::time::timeout(WAIT_TIMEOUT, response.into_body().collect());
    Ok(Reply { status, body: body.await.context("the answer does not end")??.to_bytes() })
}
