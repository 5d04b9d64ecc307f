//! Tests the resource metrics API (`metrics.k8s.io`) against a node agent on loopback. Metrics are requested by name, by label, as a Table,
//! and by users with few permissions.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use api_client::Verb;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::testing::cluster::{Cluster, JSON};

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn stats(nanocores: u64, bytes: u64) -> Value {
    json!({"cpu": {"time": "2026-01-01T00:00:10Z", "usageNanoCores": nanocores, "windowSeconds": 15.0},
        "memory": {"workingSetBytes": bytes}})
}

fn summary() -> String {
    let mut containers = [stats(1_500_000, 1 << 20), stats(2_000_000, 2 << 20)];
    containers[0]["name"] = "main".into();
    containers[1]["name"] = "side".into();
    let pod = |namespace: &str| json!({"podRef": {"name": "web", "namespace": namespace}, "containers": containers});
    let pods = [pod("default"), pod("other")];
    json!({"node": stats(500_000_000, 1 << 30), "pods": pods}).to_string()
}

/// Starts an agent that serves its stats summary, and returns its port.
async fn agent(cluster: &Cluster) -> u16 {
    let identity = cluster.pki.node_identity("n", &[LOOPBACK]);
    let files = identity.expect("certificates").serving;
    let chain = CertificateDer::pem_file_iter(&files.certificate).expect("a certificate");
    let chain = chain.collect::<Result<_, _>>().expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(&files.key).expect("a key");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("they belong together");
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind((LOOPBACK, 0)).await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let stream = acceptor.accept(stream).await.expect("TLS");
                let response = service_fn(|request: Request<Incoming>| {
                    assert_eq!(request.uri().path(), "/stats/summary");
                    async { Ok::<_, Infallible>(Response::new(Full::<bytes::Bytes>::from(summary()))) }
                });
                let http = hyper::server::conn::http1::Builder::new();
                let _ = http.serve_connection(TokioIo::new(stream), response).await;
            });
        }
    });
    port
}

/// Starts an agent that closes every connection at once, and returns its port.
async fn broken_agent() -> u16 {
    let listener = TcpListener::bind((LOOPBACK, 0)).await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    port
}

/// Starts a cluster with a node `n` that has a working agent, a node whose agent reports nothing, and pods on both.
async fn cluster() -> Cluster {
    let cluster = Cluster::start().await;
    let ports = [("n", agent(&cluster).await), ("silent", broken_agent().await)];
    for (name, port) in ports {
        let node = json!({"metadata": {"name": name, "labels": {"zone": name}}});
        cluster.post("/api/v1/nodes", &node).await;
        let status = json!({"status": {
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
        }});
        let path = format!("/api/v1/nodes/{name}/status");
        let patched = cluster.ask(Verb::Patch, &path, crate::testing::cluster::MERGE, &status);
        patched.await.expect("patched");
    }
    let account = json!({"metadata": {"name": "default"}});
    cluster.post("/api/v1/namespaces", &json!({"metadata": {"name": "other"}})).await;
    cluster.post("/api/v1/namespaces/other/serviceaccounts", &account).await;
    for (namespace, name, node) in
        [("default", "web", "n"), ("default", "new", "n"), ("default", "lost", "silent"), ("other", "web", "n")]
    {
        let pod = json!({"metadata": {"name": name, "labels": {"app": name}},
            "spec": {"nodeName": node, "containers": [{"name": "main", "image": "i"}]}});
        cluster.post(&format!("/api/v1/namespaces/{namespace}/pods"), &pod).await;
    }
    cluster
}

fn names(list: &Value) -> Vec<String> {
    let items = list["items"].as_array().expect("items").iter();
    let text = |item: &Value, field: &str| item["metadata"][field].as_str().unwrap_or("-").to_owned();
    items.map(|item| format!("{}/{}", text(item, "namespace"), text(item, "name"))).collect()
}

#[tokio::test]
async fn resource_metrics_are_fetched_from_the_node_agents() {
    let cluster = cluster().await;
    let nodes = cluster.get(&format!("{METRICS}/nodes")).await;
    assert_eq!((&nodes["kind"], names(&nodes)), (&json!("NodeMetricsList"), vec!["-/n".into()]));
    let node = &nodes["items"][0];
    assert_eq!(node["usage"], json!({"cpu": "500m", "memory": "1Gi"}));
    assert_eq!((&node["window"], &node["timestamp"]), (&json!("15s"), &json!("2026-01-01T00:00:10Z")));
    assert_eq!(node["metadata"]["labels"], json!({"zone": "n"}));

    let pods = cluster.get(&format!("{METRICS}/pods")).await;
    assert_eq!(names(&pods), ["default/web", "other/web"]);
    let main = json!({"name": "main", "usage": {"cpu": "1500u", "memory": "1Mi"}});
    assert_eq!(pods["items"][0]["containers"][0], main);
    for (query, expect) in [
        ("labelSelector=app%3Dweb", &["default/web"][..]),
        ("labelSelector=app%3Dlost", &[]),
        ("fieldSelector=metadata.name%3Dweb", &["default/web"]),
        ("fieldSelector=metadata.name%3Dnew", &[]),
    ] {
        let list = cluster.get(&format!("{METRICS}/namespaces/default/pods?{query}")).await;
        assert_eq!(names(&list), expect, "{query}");
    }
    let pod = cluster.get(&format!("{METRICS}/namespaces/default/pods/web")).await;
    assert_eq!((&pod["kind"], &pod["apiVersion"]), (&json!("PodMetrics"), &json!("metrics.k8s.io/v1beta1")));
}

#[tokio::test]
async fn metrics_requests_for_missing_or_forbidden_objects_are_rejected() {
    let cluster = cluster().await;
    for (path, code, message) in [
        ("namespaces/default/pods/none", 404, "pods \"none\" not found"),
        ("namespaces/default/pods/new", 404, "podmetrics.metrics.k8s.io \"default/new\" not found"),
        ("nodes/none", 404, "nodes \"none\" not found"),
        ("nodes/silent", 404, "nodemetrics.metrics.k8s.io \"silent\" not found"),
        (
            "pods?fieldSelector=spec.nodeName%3Dn",
            400,
            "\"spec.nodeName\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
        ),
    ] {
        let refused = cluster.ask(Verb::Get, &format!("{METRICS}/{path}"), JSON, &Value::Null).await;
        assert_eq!(refused.expect_err(path), (code, message.to_owned()));
    }
    let path = format!("{METRICS}/namespaces/default/pods");
    let refused = cluster.by("reader", Verb::Get, &path, JSON, &Value::Null).await;
    assert_eq!(refused.expect_err("no right").0, 403);
    // Permission to read pods is no permission to read their metrics.
    cluster.grant("reader", &["list"], "", &["pods"]).await;
    let refused = cluster.by("reader", Verb::Get, &path, JSON, &Value::Null).await;
    assert_eq!(refused.expect_err("no right").0, 403);
    cluster.grant("reader", &["list"], "metrics.k8s.io", &["pods"]).await;
    let allowed = cluster.by("reader", Verb::Get, &path, JSON, &Value::Null).await;
    assert_eq!(names(&allowed.expect("allowed")), ["default/web"]);
}
