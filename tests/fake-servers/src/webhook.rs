//! Webhooks for tests: real HTTPS servers on the loopback, each with a certificate of its own.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

/// The logic of a test webhook. It maps the `request` field of an AdmissionReview to the `response` field, and need not set the `uid`. If
/// it returns null, the server never responds.
type Handler = dyn Fn(&Value) -> Value + Send + Sync;

/// A server that handles admission reviews. It redirects `/moved/REST` to `/REST`.
pub struct HookServer {
    pub address: SocketAddr,
    /// The server's certificate in base64, as the `caBundle` field of a webhook configuration expects it.
    pub ca_bundle: String,
    recorded: Arc<Recorded>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct Recorded {
    requests: Mutex<Vec<Value>>,
    paths: Mutex<Vec<String>>,
    connections: AtomicUsize,
}

impl HookServer {
    /// Starts a webhook server whose certificate is valid for `localhost` and for the Service `hook` in the namespace `default`.
    pub async fn start(handler: impl Fn(&Value) -> Value + Send + Sync + 'static) -> Self {
        let names = ["localhost", "127.0.0.1", "hook.default.svc"];
        let key = KeyPair::generate().expect("key");
        let params = CertificateParams::new(names.map(str::to_owned)).expect("names");
        let certificate = params.self_signed(&key).expect("certificate");
        let private = PrivateKeyDer::try_from(key.serialize_der()).expect("key");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], private)
            .expect("usable");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.expect("a port");
        let address = listener.local_addr().expect("address");
        let recorded = Arc::new(Recorded::default());
        let task = serve(listener, Arc::new(tls).into(), recorded.clone(), Arc::new(handler));
        Self {
            address,
            ca_bundle: STANDARD.encode(certificate.pem()),
            recorded,
            _task: AbortOnDropHandle::new(tokio::spawn(task)),
        }
    }

    /// Returns a `clientConfig` that points to this server.
    pub fn client_config(&self) -> Value {
        let url = format!("https://127.0.0.1:{}/review", self.address.port());
        json!({"url": url, "caBundle": self.ca_bundle})
    }

    /// Returns a webhook entry for a webhook configuration that points to this server and matches every operation on `resources`
    /// (`GROUP/PLURAL`).
    pub fn webhook(&self, name: &str, resources: &[&str]) -> Value {
        let rules = resources.iter().map(|resource| {
            let (group, plural) = resource.split_once('/').expect("a slash");
            json!({"operations": ["*"], "apiGroups": [group], "apiVersions": ["*"], "resources": [plural]})
        });
        json!({
            "name": name, "rules": rules.collect::<Vec<_>>(), "clientConfig": self.client_config(),
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
        })
    }

    /// Returns the admission requests that the server has received since the last call.
    pub fn take(&self) -> Vec<Value> {
        std::mem::take(&mut self.recorded.requests.lock())
    }

    /// Returns the paths and queries of the requests that the server has received.
    pub fn paths(&self) -> Vec<String> {
        self.recorded.paths.lock().clone()
    }

    /// Returns the number of connections that the server has accepted.
    pub fn connections(&self) -> usize {
        self.recorded.connections.load(Ordering::Relaxed)
    }
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, recorded: Arc<Recorded>, handler: Arc<Handler>) {
    while let Ok((stream, _)) = listener.accept().await {
        let (tls, recorded, handler) = (tls.clone(), recorded.clone(), handler.clone());
        tokio::spawn(async move {
            // Some clients of these tests do not trust the server.
            let Ok(stream) = tls.accept(stream).await else {
                return;
            };
            recorded.connections.fetch_add(1, Ordering::Relaxed);
            let service = service_fn(move |request| {
                let (recorded, handler) = (recorded.clone(), handler.clone());
                async move { respond(&recorded, &*handler, request).await }
            });
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            // Its end shows in the calls.
            let _ = connection.await;
        });
    }
}

async fn respond(
    recorded: &Recorded,
    handler: &Handler,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, hyper::Error> {
    recorded.paths.lock().push(request.uri().to_string());
    let moved = request.uri().path().strip_prefix("/moved").map(str::to_owned);
    let body = request.into_body().collect().await?.to_bytes();
    if let Some(rest) = moved {
        let redirect = Response::builder().status(308).header(http::header::LOCATION, rest);
        return Ok(redirect.body(Full::default()).expect("a redirect"));
    }
    let mut review: Value = serde_json::from_slice(&body).expect("a review");
    let request_body = review["request"].take();
    let mut response = handler(&request_body);
    recorded.requests.lock().push(request_body.clone());
    if response.is_null() {
        std::future::pending::<()>().await;
    }
    if response["uid"].is_null() {
        response["uid"] = request_body["uid"].clone();
    }
    review["response"] = response;
    let text = Bytes::from(review.to_string());
    let mut response = Response::new(Full::new(text));
    let json = http::HeaderValue::from_static("application/json");
    response.headers_mut().insert(http::header::CONTENT_TYPE, json);
    Ok(response)
}

/// The response of a webhook that allows everything.
pub fn allowed() -> Value {
    json!({"allowed": true})
}

/// Returns the response of a webhook that denies the request with `message`.
pub fn denied(message: &str) -> Value {
    json!({"allowed": false, "status": {"message": message, "reason": "Forbidden", "code": 403}})
}

/// The response of a webhook that changes the object by a JSON patch.
pub fn patched(operations: &Value) -> Value {
    let patch = STANDARD.encode(operations.to_string());
    json!({"allowed": true, "patchType": "JSONPatch", "patch": patch})
}
