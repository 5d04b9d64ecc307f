//! An admission webhook that allows everything. It is an HTTPS server in this process, on loopback.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

/// The URL path of the mutating webhook, which admits each new object and adds an annotation to it.
pub const MUTATE: &str = "mutate";
const PATCH: &str = r#"[{"op":"add","path":"/metadata/annotations","value":{"example.com/admitted":"true"}}]"#;

/// A running admission webhook server, which accepts connections until this value is dropped.
pub struct WebhookServer {
    port: u16,
    ca_bundle: String,
    calls: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl WebhookServer {
    pub async fn start() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (tls, ca_bundle) = certificate()?;
        let calls = Arc::new(AtomicUsize::new(0));
        Ok(Self {
            port: listener.local_addr()?.port(),
            ca_bundle,
            calls: calls.clone(),
            task: tokio::spawn(serve(listener, tls, calls)),
        })
    }

    /// Returns the `clientConfig` of a webhook at this path.
    pub fn client_config(&self, path: &str) -> Value {
        json!({"url": format!("https://127.0.0.1:{}/{path}", self.port), "caBundle": self.ca_bundle})
    }

    pub fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }
}

impl Drop for WebhookServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Generates a self-signed certificate for loopback, and returns a TLS acceptor that serves it and the matching `caBundle`.
fn certificate() -> Result<(TlsAcceptor, String)> {
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()])?.self_signed(&key)?;
    let private = PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
    let config = rustls::ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], private)?;
    let ca_bundle = STANDARD.encode(certificate.pem());
    Ok((TlsAcceptor::from(Arc::new(config)), ca_bundle))
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, calls: Arc<AtomicUsize>) {
    while let Ok((stream, _)) = listener.accept().await {
        let (tls, calls) = (tls.clone(), calls.clone());
        let service = service_fn(move |request: Request<Incoming>| {
            calls.fetch_add(1, Ordering::Relaxed);
            allow(request)
        });
        tokio::spawn(async move {
            let _ = stream.set_nodelay(true);
            if let Ok(stream) = tls.accept(stream).await {
                // Its end shows in the writes.
                let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
            }
        });
    }
}

#[derive(Deserialize)]
struct Review {
    request: AdmissionRequest,
}

#[derive(Deserialize)]
struct AdmissionRequest {
    uid: String,
    operation: String,
}

async fn allow(request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
    let mutates = request.uri().path().ends_with(MUTATE);
    let body = request.into_body().collect().await?.to_bytes();
    let Review { request } = serde_json::from_slice(&body)?;
    let mut response = json!({"uid": request.uid, "allowed": true});
    if mutates && request.operation == "CREATE" {
        response["patchType"] = "JSONPatch".into();
        response["patch"] = STANDARD.encode(PATCH).into();
    }
    let reply = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
    let reply = Full::new(Bytes::from(reply.to_string()));
    Ok(Response::builder().header("content-type", "application/json").body(reply)?)
}
