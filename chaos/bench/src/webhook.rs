//! Measures the overhead of one validating webhook: one client creates objects without and with the webhook. The webhook is an HTTPS server
//! in this process, on loopback, that allows everything.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::api::{MAPS, NAMESPACE, Setting};
use super::connection::Connection;
use super::measure::{Row, run_all, timed};

const CONFIGURATIONS: &str =
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const NAME: &str = "bench";
/// The label key that says what a benchmark object is for.
pub(super) const LABEL: &str = "bench";
/// The label value of objects that match the webhook.
const MATCHED: &str = "asked";

/// Runs the benchmark, and returns the results without and with the policies.
pub async fn run(setting: &Setting) -> Result<[Row; 2]> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let port = listener.local_addr()?.port();
    let (tls, ca_bundle) = certificate()?;
    let server = tokio::spawn(serve(listener, tls));
    let connection = &setting.connections[0];
    remove(connection).await;
    let configuration = configuration(port, &ca_bundle).to_string();
    connection
        .post(CONFIGURATIONS, configuration.into())
        .await?;
    let rows = [
        creates(setting, "create, 1 client", "w", "free").await?,
        creates(setting, "the same, webhook", "x", MATCHED).await?,
    ];
    remove(connection).await;
    server.abort();
    Ok(rows)
}

async fn remove(connection: &Connection) {
    let path = format!("{CONFIGURATIONS}/{NAME}");
    // It may not be there.
    let _ = connection
        .call(Method::DELETE, &path, "", Bytes::new())
        .await;
}

/// Measures one client that creates objects with the given label.
pub(super) async fn creates(
    setting: &Setting,
    name: &'static str,
    prefix: &'static str,
    label: &'static str,
) -> Result<Row> {
    let operations = setting.args.operations.min(2000);
    let create = move |c: Connection, number: usize| async move {
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": format!("{prefix}{number}"), "labels": {LABEL: label}},
            "data": {"text": "x".repeat(400)},
        });
        c.post(MAPS, object.to_string().into()).await.map(drop)
    };
    let one = &setting.connections[..1];
    let work = run_all(one, 1, operations, create);
    let (latency, elapsed, used) = timed(&setting.args.pid, work).await?;
    let delete = move |c: Connection, number: usize| async move {
        let path = format!("{MAPS}/{prefix}{number}");
        c.call(Method::DELETE, &path, "", Bytes::new())
            .await
            .map(drop)
    };
    run_all(&setting.connections, 10, operations, delete).await?;
    Ok(Row {
        name,
        operations,
        elapsed,
        used,
        latency: Some(latency),
        reference: (0.0, 0.0),
    })
}

fn configuration(port: u16, ca_bundle: &str) -> Value {
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": NAME},
        "webhooks": [{
            "name": "bench.example.com",
            "clientConfig": {"url": format!("https://127.0.0.1:{port}/"), "caBundle": ca_bundle},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
            "objectSelector": {"matchLabels": {LABEL: MATCHED}},
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}},
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
        }],
    })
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

async fn serve(listener: TcpListener, tls: TlsAcceptor) {
    while let Ok((stream, _)) = listener.accept().await {
        let tls = tls.clone();
        tokio::spawn(async move {
            let _ = stream.set_nodelay(true);
            if let Ok(stream) = tls.accept(stream).await {
                let connection =
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(allow));
                // Its end shows in the writes.
                let _ = connection.await;
            }
        });
    }
}

#[derive(Deserialize)]
struct Review {
    request: Counters,
}

#[derive(Deserialize)]
struct Counters {
    uid: String,
}

async fn allow(request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
    let body = request.into_body().collect().await?.to_bytes();
    let review: Review = serde_json::from_slice(&body)?;
    let reply = json!({
        "kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1",
        "response": {"uid": review.request.uid, "allowed": true},
    });
    let reply = Full::new(Bytes::from(reply.to_string()));
    Ok(Response::builder()
        .header("content-type", "application/json")
        .body(reply)?)
}
