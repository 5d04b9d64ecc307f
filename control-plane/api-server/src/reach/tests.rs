//! Which way a connection takes. Nodes are played by HTTP/2 servers that connect everything with one server, or refuse.

use std::convert::Infallible;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::testing::Objects;

fn reach() -> Reach {
    Reach::new(Arc::new(Objects::default()))
}

fn target(node: &str, address: SocketAddr) -> Target {
    Target {
        node: node.into(),
        host: Allowed::for_agent(address.ip()).expect("allowed"),
        port: address.port(),
    }
}

/// Opens a tunnel of a node that connects everything with `server`; without one it answers `status`.
pub(crate) async fn open_tunnel(
    reach: &Reach,
    node: &'static str,
    status: StatusCode,
    server: Option<SocketAddr>,
) {
    let (near, far) = tokio::io::duplex(64 << 10);
    let service = service_fn(move |mut request: Request<Incoming>| async move {
        if let Some(server) = server {
            tokio::spawn(async move {
                let stream = hyper::upgrade::on(&mut request).await.expect("a stream");
                let mut server = TcpStream::connect(server).await.expect("a server");
                let mut stream = TokioIo::new(stream);
                copy_bidirectional(&mut stream, &mut server).await.ok();
            });
        }
        let mut response = Response::new(Full::new(Bytes::new()));
        *response.status_mut() = status;
        Ok::<_, Infallible>(response)
    });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::spawn(server.serve_connection(TokioIo::new(far), service));
    let client = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
    let (sender, connection) = client.await.expect("HTTP/2");
    tokio::spawn(connection);
    reach.tunnels.add(node, sender);
}

async fn read(connected: Result<Stream, Unreachable>) -> String {
    let mut text = String::new();
    let mut stream = connected.expect("connected");
    stream.read_to_string(&mut text).await.expect("read");
    text
}

/// A server on this machine that says who it is.
async fn server(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("port");
    let address = listener.local_addr().expect("address");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.write_all(name.as_bytes()).await.expect("written");
        }
    });
    address
}

async fn open_tunnel_to_a_pod(reach: &Reach, node: &'static str) {
    open_tunnel(reach, node, StatusCode::OK, Some(server("pod").await)).await;
}

#[tokio::test]
async fn a_master_without_a_node_takes_the_nodes_tunnel() {
    let reach = reach();
    let address = server("local").await;
    open_tunnel_to_a_pod(&reach, "a").await;
    assert_eq!(
        read(reach.connect(&target("a", address)).await).await,
        "pod"
    );
    // Nobody's node, and one that keeps no tunnel: an older agent, or a kubelet.
    assert_eq!(
        read(reach.connect(&target("", address)).await).await,
        "local"
    );
    assert_eq!(
        read(reach.connect(&target("b", address)).await).await,
        "local"
    );
}

#[tokio::test]
async fn a_master_with_a_node_takes_its_own_network() {
    let reach = reach();
    reach.join_pod_network();
    open_tunnel_to_a_pod(&reach, "a").await;
    let address = server("local").await;
    let connected = reach.connect(&target("a", address)).await;
    assert_eq!(read(connected).await, "local");
}

#[tokio::test]
async fn what_a_node_does_not_answer_for_is_asked_directly() {
    let reach = reach();
    let address = server("local").await;
    open_tunnel(&reach, "a", StatusCode::FORBIDDEN, None).await;
    let connected = reach.connect(&target("a", address)).await;
    assert_eq!(read(connected).await, "local");
    open_tunnel(&reach, "b", StatusCode::BAD_GATEWAY, None).await;
    let refused = reach.connect(&target("b", address)).await.err();
    let expect = format!("dial tcp {address}: the node answers 502 Bad Gateway");
    assert_eq!(refused.expect("refused").to_string(), expect);
}

#[tokio::test]
async fn a_request_waits_for_the_tunnel_that_comes() {
    let reach = Arc::new(reach());
    let nobody = SocketAddr::from(([127, 0, 0, 1], free_port::free_port().expect("a port")));
    let (asking, asked) = (reach.clone(), target("a", nobody));
    let waiting = tokio::spawn(async move { asking.connect(&asked).await });
    tokio::task::yield_now().await;
    open_tunnel_to_a_pod(&reach, "a").await;
    assert_eq!(read(waiting.await.expect("no panic")).await, "pod");
}

#[tokio::test]
async fn a_node_keeps_only_so_many_tunnels() {
    let reach = reach();
    open_tunnel_to_a_pod(&reach, "a").await;
    let first = reach.tunnels.newest("a").expect("a tunnel");
    for _ in 1..8 {
        open_tunnel_to_a_pod(&reach, "a").await;
    }
    assert!(!first.replaced.is_cancelled());
    open_tunnel_to_a_pod(&reach, "a").await;
    assert!(first.replaced.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_for_ever_for_a_tunnel() {
    let address = "192.0.2.7:80".parse().expect("an address");
    match reach().tunnels.connect("a", address).await {
        Err(Refusal::Unreachable(reason)) => {
            assert_eq!(reason, "node \"a\" has no open tunnel to this server");
        }
        _ => panic!("connected with nothing"),
    }
}

#[test]
fn services_lead_to_what_is_ready() {
    let objects = Objects::default();
    let ports = json!([{"name": "web", "port": 443}, {"name": "other", "port": 80}]);
    let service = json!({"metadata": {"namespace": "n", "name": "s"}, "spec": {"ports": ports}});
    objects.put("", "services", service);
    let pod = json!({
        "metadata": {"namespace": "n", "name": "p"},
        "spec": {"nodeName": "worker"}, "status": {"podIP": "10.42.1.7"},
    });
    objects.put("", "pods", pod);
    let objects = Arc::new(objects);
    let reach = Reach::new(objects.clone());
    let found = |port| match reach.service("n", "s", port) {
        Ok(target) => format!("{} on {:?}", target.address(), target.node),
        Err(status) => format!("{} {}", status.code, status.message),
    };
    let lead = |address: &str, ready: bool, target: serde_json::Value| {
        let slice = json!({
            "metadata": {"namespace": "n", "name": "s-1", "labels": {"kubernetes.io/service-name": "s"}},
            "addressType": "IPv4", "ports": [{"name": "web", "port": 8443}],
            "endpoints": [{"addresses": [address], "conditions": {"ready": ready}, "targetRef": target}],
        });
        objects.put("discovery.k8s.io", "endpointslices", slice);
    };
    let pod = json!({"kind": "Pod", "namespace": "n", "name": "p"});
    let nothing = "503 no endpoints available for service \"s\"";
    assert_eq!(found(443), nothing);
    assert_eq!(found(1), "503 no service port 1 found for service \"s\"");
    lead("10.42.1.7", true, pod.clone());
    assert_eq!(found(443), "10.42.1.7:8443 on \"worker\"");
    assert_eq!(found(80), nothing);
    lead("10.42.1.7", false, pod.clone());
    assert_eq!(found(443), nothing);
    // Not the pod's address: whoever writes endpoints does not choose what a node is asked for.
    lead("10.42.1.8", true, pod);
    assert_eq!(found(443), nothing);
    // Another machine, as a Service without a selector names it.
    lead("192.0.2.7", true, serde_json::Value::Null);
    assert_eq!(found(443), "192.0.2.7:8443 on \"\"");
    lead("127.0.0.1", true, serde_json::Value::Null);
    assert_eq!(found(443), nothing);
}

#[tokio::test]
async fn a_service_that_stands_for_a_name_leads_to_no_server_of_this_machine() {
    let objects = Objects::default();
    let spec = json!({"type": "ExternalName", "externalName": "localhost"});
    let service = json!({"metadata": {"namespace": "n", "name": "s"}, "spec": spec});
    objects.put("", "services", service);
    let location = Location::Service {
        namespace: "n".into(),
        name: "s".into(),
        port: server("local").await.port(),
    };
    let tls = client_tls(Trust::Anybody, None).expect("TLS");
    let connector = Connector::new(Arc::new(Reach::new(Arc::new(objects))), location, tls);
    let refused = connector.open().await.err().expect("refused");
    assert_eq!(refused.to_string(), "no such host");
}
