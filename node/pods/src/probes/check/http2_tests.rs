//! Probes of servers that speak only HTTP/2, with and without TLS.

use std::convert::Infallible;
use std::sync::Arc;

use features::KubernetesVersion;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite};

use super::*;

const V1_37: KubernetesVersion = KubernetesVersion::V1_37;
const V1_38: KubernetesVersion = KubernetesVersion::V1_38;

/// Answers every request as a gRPC health service that is serving, provided that its scheme is `scheme`.
async fn respond(stream: impl AsyncRead + AsyncWrite + Unpin + 'static, scheme: &'static str) {
    let serving = hyper::service::service_fn(async move |request: http::Request<Incoming>| {
        let code = if request.uri().scheme_str() == Some(scheme) { 200 } else { 400 };
        let trailers = http::HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), 0.into())]);
        let body = Full::new(Bytes::from_static(&[0, 0, 0, 0, 2, 8, 1]));
        let body = body.with_trailers(std::future::ready(Some(Ok::<_, Infallible>(trailers))));
        http::Response::builder().status(code).header("content-type", "application/grpc").body(body)
    });
    let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    let _ = builder.serve_connection(TokioIo::new(stream), serving).await;
}

fn acceptor() -> tokio_rustls::TlsAcceptor {
    let rcgen::CertifiedKey { cert, signing_key } = rcgen::generate_simple_self_signed(["other".into()]).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = signing_key.serialize_der().try_into().unwrap();
    let mut config = config.with_no_client_auth().with_single_cert(vec![cert.into()], key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config).into()
}

async fn run(handler: &str, action: serde_json::Value, features: Features) -> Outcome {
    let probe = serde_json::from_value(json!({handler: action})).unwrap();
    let runtime = node_runtime::cri::Cri::new("unix:///unused");
    check(&runtime, &probe, &Container::default(), "id", "127.0.0.1", Duration::from_secs(60), features).await
}

#[tokio::test]
async fn probes_use_h2c_and_tls_only_if_they_ask_for_it_and_the_gate_is_on() {
    for (handler, mut action, server_has_tls, version, succeeds) in [
        ("httpGet", json!({"protocol": "HTTP2"}), false, V1_38, true),
        ("httpGet", json!({"protocol": "HTTP1"}), false, V1_38, false),
        ("httpGet", json!({"protocol": "HTTP2"}), false, V1_37, false),
        ("httpGet", json!({"scheme": "HTTPS"}), true, V1_38, true),
        ("grpc", json!({}), false, V1_38, true),
        ("grpc", json!({}), true, V1_38, false),
        ("grpc", json!({"mode": "TLS"}), true, V1_38, true),
        ("grpc", json!({"mode": "TLS"}), false, V1_38, false),
        ("grpc", json!({"mode": "TLS"}), true, V1_37, false),
    ] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        action["port"] = listener.local_addr().unwrap().port().into();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            if !server_has_tls {
                respond(stream, "http").await;
            } else if let Ok(stream) = acceptor().accept(stream).await {
                respond(stream, "https").await;
            }
        });
        let outcome = run(handler, action.clone(), Features::of(version)).await;
        let is_right = if succeeds { outcome == Outcome::Success } else { matches!(outcome, Outcome::Failure(_)) };
        assert!(is_right, "{handler} {action} {server_has_tls} {version}: {outcome:?}");
    }
}

#[tokio::test]
async fn grpc_probe_of_a_closed_port_names_the_rejection() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    let expected = format!(
        "error: failed to connect service at \"{address}\": connection error: desc = \"transport: Error while dialing: \
         dial tcp {address}: connect: connection refused\""
    );
    assert_eq!(run("grpc", json!({"port": address.port()}), Features::NEWEST).await, Outcome::Failure(expected));
}
