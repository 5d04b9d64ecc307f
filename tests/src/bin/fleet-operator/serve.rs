//! The HTTPS server of the operator's webhooks, and its certificate.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::PrivateKeyDer;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::reviews;

/// The port on which the webhook server listens.
const PORT: u16 = 8443;

/// A self-signed certificate, which is also its own CA.
pub struct Certificate {
    pub tls: TlsAcceptor,
    pub pem: String,
}

impl Certificate {
    /// Creates a certificate for the server `name`.
    pub fn new(name: &str) -> Result<Self> {
        let key = rcgen::KeyPair::generate()?;
        let certificate = rcgen::CertificateParams::new([name.to_owned()])?.self_signed(&key)?;
        let private = PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
        let config = rustls::ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], private)?;
        Ok(Self { tls: TlsAcceptor::from(Arc::new(config)), pem: certificate.pem() })
    }
}

/// Serves the review requests that the API server sends to this operator's webhooks, over HTTPS. It returns only if listening or accepting
/// fails.
pub async fn reviews(tls: TlsAcceptor) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let tls = tls.clone();
        tokio::spawn(async move {
            // A connection that ends early is its client's matter.
            if let Ok(stream) = tls.accept(stream).await {
                let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(answer)).await;
            }
        });
    }
}

async fn answer(request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
    let path = request.uri().path().to_owned();
    let body = request.into_body().collect().await?.to_bytes();
    let (status, body) = match reviews::answer(&path, &body) {
        Some(Ok(answer)) => (StatusCode::OK, answer),
        Some(Err(error)) => (StatusCode::BAD_REQUEST, error.to_string().into_bytes()),
        None if path == "/healthz" => (StatusCode::OK, b"ok".to_vec()),
        None => (StatusCode::NOT_FOUND, Vec::new()),
    };
    let response = Response::builder().status(status).header("content-type", "application/json");
    Ok(response.body(Full::new(Bytes::from(body)))?)
}
