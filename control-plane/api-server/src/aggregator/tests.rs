//! Tests with a whole API server, and an aggregated server behind a Service that serves the resource `things`. The aggregated server's pod
//! is on a node that is reachable only through the node's tunnel.

use std::convert::Infallible;
use std::net::SocketAddr;

use api_client::{Client, RawEvent, User, Verb};
use bytes::Bytes;
use http::header::{CONNECTION, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use serde_json::json;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::testing::cluster::{Cluster, JSON};

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const THINGS: &str = "/apis/things.io/v1/namespaces/default/things";
/// The number of HTTP/2 streams that the aggregated server allows on a connection.
const STREAMS_LIMIT: u32 = 2;

type Body = BoxBody<Bytes, Infallible>;

fn thing(name: &str) -> Value {
    let metadata = json!({"namespace": "default", "name": name, "resourceVersion": "7"});
    json!({"apiVersion": "things.io/v1", "kind": "Thing", "metadata": metadata})
}

/// Handles a request as the test's mock of an aggregated API server. For an unknown path, it responds with the requesting user.
async fn respond(request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let whole = |value: Value| Full::new(Bytes::from(value.to_string())).boxed();
    let path = request.uri().path().to_owned();
    let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=1"));
    let body = match path.as_str() {
        "/apis/things.io/v1" => whole(json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "things.io/v1",
            "resources": [{"name": "things", "singularName": "thing", "namespaced": true, "kind": "Thing",
                "verbs": ["delete", "get", "list", "watch"]}],
        })),
        "/openapi/v3" => {
            let url = json!({"serverRelativeURL": "/openapi/v3/apis/things.io/v1?hash=1"});
            whole(json!({"paths": {"apis/things.io/v1": url, "version": {}}}))
        }
        "/openapi/v2" => whole(json!({
            "swagger": "2.0", "paths": {"/apis/things.io/v1/things": {}}, "definitions": {"io.things.Thing": {}},
        })),
        "/apis/things.io/v1/things" if is_watch => {
            let event = json!({"type": "DELETED", "object": thing("a")}).to_string() + "\n";
            let event = futures::stream::iter([Ok(Frame::data(Bytes::from(event)))]);
            BodyExt::boxed(StreamBody::new(event.chain(futures::stream::pending())))
        }
        "/apis/things.io/v1/lists" => whole(json!([])),
        "/apis/things.io/v1/numbers" if is_watch => Full::new(Bytes::from("1\n")).boxed(),
        "/apis/things.io/v1/numbers" => whole(json!({"items": [1]})),
        "/apis/things.io/v1/things" => whole(json!({
            "kind": "ThingList", "apiVersion": "things.io/v1", "metadata": {"resourceVersion": "7"},
            "items": [{"metadata": thing("a")["metadata"]}],
        })),
        _ => {
            let headers = request.headers().iter().filter(|(name, _)| name.as_str().starts_with("x-remote-"));
            let pairs = headers.map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")));
            whole(
                json!({"path": request.uri().path_and_query().map(|p| p.as_str()), "user": pairs.collect::<Vec<_>>()}),
            )
        }
    };
    let mut response = Response::new(body);
    if path.ends_with("/missing") {
        *response.status_mut() = StatusCode::NOT_FOUND;
    }
    if request.headers().contains_key(UPGRADE) {
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(CONNECTION, "Upgrade".parse().expect("a value"));
    }
    Ok(response)
}

/// Starts the test's aggregated server, and returns its address and its certificate.
async fn other_server() -> (SocketAddr, String) {
    let pair = rcgen::generate_simple_self_signed(vec!["things.default.svc".into()]);
    let pair = pair.expect("a certificate");
    let key = pair.signing_key.serialize_der().try_into().expect("a key");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![pair.cert.der().clone()], key)
        .expect("TLS");
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let tls = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("port");
    let address = listener.local_addr().expect("address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let tls = tls.clone();
            tokio::spawn(async move {
                let Ok(stream) = tls.accept(stream).await else {
                    return;
                };
                let mut server = auto::Builder::new(TokioExecutor::new());
                server.http2().max_concurrent_streams(STREAMS_LIMIT);
                let served = server.serve_connection(TokioIo::new(stream), service_fn(respond));
                served.await.ok();
            });
        }
    });
    (address, pair.cert.pem())
}

/// Waits until the reason of the APIService's condition is `reason`.
async fn until(cluster: &Cluster, reason: &str) {
    let changed = async {
        loop {
            let service = cluster.get(&format!("{SERVICES}/v1.things.io")).await;
            if service["status"]["conditions"][0]["reason"] == reason {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let changed = tokio::time::timeout(Duration::from_secs(20), changed).await;
    changed.unwrap_or_else(|_| panic!("the reason does not become {reason}"));
}

async fn register(cluster: &Cluster) {
    use base64::Engine;
    let core = cluster.server.core();
    let (address, certificate) = other_server().await;
    core.dialer.add_tunnel("far", fake_servers::tunnel(StatusCode::OK, Some(address)).await);
    let client = Client::new(
        cluster.server.backend(),
        Arc::new(User { name: "admin".into(), groups: vec!["system:masters".into()] }),
    );
    let availability = cluster.server.availability();
    tokio::spawn(availability.keep(cluster.server.backend(), client));
    let bundle = base64::engine::general_purpose::STANDARD.encode(certificate);
    let service = json!({"metadata": {"name": "v1.things.io"}, "spec": {
        "group": "things.io", "version": "v1", "groupPriorityMinimum": 17_150, "versionPriority": 15,
        "caBundle": bundle, "service": {"namespace": "default", "name": "things"},
    }});
    cluster.post(SERVICES, &service).await;
    until(cluster, "ServiceNotFound").await;
    let refused = cluster.ask(Verb::Get, THINGS, JSON, &Value::Null).await;
    assert_eq!(refused, Err((503, "service unavailable".into())));
    let service = json!({"metadata": {"name": "things"}, "spec": {"ports": [{"port": 443}]}});
    cluster.post("/api/v1/namespaces/default/services", &service).await;
    until(cluster, "EndpointsNotFound").await;
    let pod =
        json!({"metadata": {"name": "p"}, "spec": {"nodeName": "far", "containers": [{"name": "c", "image": "i"}]}});
    cluster.post("/api/v1/namespaces/default/pods", &pod).await;
    let status = json!({"status": {"podIP": "192.0.2.7", "podIPs": [{"ip": "192.0.2.7"}]}});
    let path = "/api/v1/namespaces/default/pods/p/status";
    let changed = cluster.ask(Verb::Patch, path, crate::testing::cluster::MERGE, &status).await;
    changed.expect("the pod's address");
    let target = json!({"kind": "Pod", "namespace": "default", "name": "p"});
    let slice = json!({
        "metadata": {"name": "things-1", "labels": {"kubernetes.io/service-name": "things"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": 8443}],
        "endpoints": [{"addresses": ["192.0.2.7"], "targetRef": target}],
    });
    let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    cluster.post(path, &slice).await;
    until(cluster, "Passed").await;
    // The server's own snapshot follows a moment later, and the other one's discovery after that.
    let discovered = async {
        while !cluster.get("/openapi/v3").await["paths"]["apis/things.io/v1"].is_object() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), discovered).await.expect("told");
}

#[tokio::test]
async fn requests_for_an_aggregated_group_reach_its_server() {
    let cluster = Cluster::start().await;
    register(&cluster).await;

    let jane = async |path: &str| cluster.by("jane", Verb::Get, path, JSON, &Value::Null).await;
    let refused = jane(&format!("{THINGS}/a")).await.expect_err("no permission");
    assert_eq!(refused.0, 403);
    cluster.grant("jane", &["get"], "things.io", &["things", "things/missing"]).await;
    let seen = jane(&format!("{THINGS}/a%20b?x=%2F")).await.expect("a response");
    let expect = json!({
        "path": format!("{THINGS}/a%20b?x=%2F"),
        "user": ["x-remote-user: jane", "x-remote-group: system:authenticated"],
    });
    assert_eq!(seen, expect);
    let missing = jane(&format!("{THINGS}/a/missing")).await.expect_err("404");
    assert_eq!(missing.0, 404);

    everything_is_listed(&cluster).await;

    let watched = cluster.server.backend().watch("things.io", "things").expect("a watch");
    let seen: Vec<String> = watched
        .take(3)
        .map(|event| match event {
            RawEvent::Applied { json } => format!("applied {}", String::from_utf8_lossy(&json)),
            RawEvent::Deleted { json } => format!("deleted {}", String::from_utf8_lossy(&json)),
            other => format!("{other:?}"),
        })
        .collect()
        .await;
    assert!(seen[0].starts_with("applied ") && seen[0].contains(r#""kind":"Thing""#), "{seen:?}");
    assert_eq!(seen[1..], ["Synced".to_owned(), format!("deleted {}", thing("a"))]);
    no_response_ends_a_watch(&cluster).await;
}

#[tokio::test]
async fn watches_do_not_use_up_the_streams_to_an_aggregated_server() {
    let cluster = Cluster::start().await;
    register(&cluster).await;
    let served = async {
        let mut open = Vec::new();
        for _ in 0..=STREAMS_LIMIT {
            let mut watch = cluster.server.backend().watch("things.io", "things").expect("a watch");
            // The events before the deletion come from a list.
            while !matches!(watch.next().await.expect("it stays open"), RawEvent::Deleted { .. }) {}
            open.push(watch);
        }
        cluster.get("/apis/things.io/v1/things").await
    };
    let list = tokio::time::timeout(Duration::from_secs(20), served).await.expect("no request waits for a stream");
    assert_eq!(list["kind"], "ThingList");
}

/// Asserts that a watch on an aggregated server stays open whatever that server responds, even if the response is not a list of objects.
async fn no_response_ends_a_watch(cluster: &Cluster) {
    for (plural, expect) in [("lists", &["Synced"][..]), ("numbers", &["Synced", "Restarted", "Synced"])] {
        let watched = cluster.server.backend().watch("things.io", plural);
        let events = watched.expect("a watch").take(expect.len());
        let seen: Vec<String> = events.map(|event| format!("{event:?}")).collect().await;
        assert_eq!(seen, expect, "{plural}");
    }
}

/// Waits until the response to a list of node metrics has the top-level `field`. The field shows which server has responded: the API
/// server's own response has `kind`, and that of the test's aggregated server has `path`.
async fn until_metrics_have(cluster: &Cluster, field: &str) {
    const METRICS: &str = "/apis/metrics.k8s.io/v1beta1/nodes";
    let received = async {
        loop {
            let response = cluster.ask(Verb::Get, METRICS, JSON, &Value::Null).await;
            if response.is_ok_and(|response| !response[field].is_null()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let received = tokio::time::timeout(Duration::from_secs(20), received).await;
    received.unwrap_or_else(|_| panic!("metrics have no {field}"));
}

#[tokio::test]
async fn an_api_service_replaces_a_built_in_group_until_the_api_service_is_deleted() {
    const NAME: &str = "v1beta1.metrics.k8s.io";
    let cluster = Cluster::start().await;
    register(&cluster).await;
    until_metrics_have(&cluster, "kind").await;
    let mut spec = cluster.get(&format!("{SERVICES}/v1.things.io")).await["spec"].take();
    spec["group"] = "metrics.k8s.io".into();
    spec["version"] = "v1beta1".into();
    let service = json!({"metadata": {"name": NAME}, "spec": spec});
    cluster.post(SERVICES, &service).await;
    until_metrics_have(&cluster, "path").await;
    let path = format!("{SERVICES}/{NAME}");
    let gone = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
    gone.expect("deleted");
    until_metrics_have(&cluster, "kind").await;
}

async fn everything_is_listed(cluster: &Cluster) {
    let list = cluster.get("/apis").await;
    let names: Vec<&str> = list.list(&["groups"]).iter().map(|group| group.text(&["name"])).collect();
    assert_eq!(names[0], "apiregistration.k8s.io");
    assert!(names.contains(&"things.io") && names.contains(&"apps"), "{names:?}");
    let group = cluster.get("/apis/things.io").await;
    let version = json!({"groupVersion": "things.io/v1", "version": "v1"});
    let expect = json!({
        "kind": "APIGroup", "apiVersion": "v1", "name": "things.io", "versions": [version], "preferredVersion": version,
    });
    assert_eq!(group, expect);
    let resources = cluster.get("/apis/things.io/v1").await;
    assert_eq!(resources["resources"][0]["kind"], "Thing");
    let v2 = cluster.get("/openapi/v2").await;
    assert!(v2["paths"]["/apis/things.io/v1/things"].is_object());
    assert!(v2["definitions"]["io.things.Thing"].is_object());
    assert!(v2["paths"]["/api/v1/pods"].is_object());
}

#[test]
fn discovery_orders_groups_and_versions_by_priority() {
    let mut snapshot = Snapshot::default();
    let mut put = |group: &str, version: &str, priority: (i64, i64)| {
        let priority = Priority { group: priority.0, version: priority.1 };
        let of = snapshot.priorities.entry(group.into()).or_default();
        of.insert(version.into(), priority);
    };
    put("apps", "v1", (17_800, 15));
    put("batch", "v1", (17_400, 15));
    put("policy", "v1", (17_100, 15));
    put("b.io", "v1", (17_400, 1));
    assert!(snapshot.comes_before("b.io", "policy"));
    assert!(snapshot.comes_before("b.io", "batch"), "by name");
    assert!(!snapshot.comes_before("b.io", "apps"));
    assert!(!snapshot.comes_before("b.io", "apiregistration.k8s.io"));
}
