//! Tests of the route that a connection takes. Nodes are faked by HTTP/2 servers that either forward every stream to one server or reject
//! it.

use api_client::fake::Objects;
use http::StatusCode;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

fn dialer() -> Dialer {
    Dialer::new(Arc::new(Objects::default()))
}

fn target(node: &str, address: SocketAddr) -> Target {
    Target { node: node.into(), host: AllowedAddress::for_agent(address.ip()).expect("allowed"), port: address.port() }
}

async fn read(connected: Result<Stream, DialError>) -> String {
    let mut text = String::new();
    let mut stream = connected.expect("connected");
    stream.read_to_string(&mut text).await.expect("read");
    text
}

/// Starts a local server that responds with its `name`, and returns its address.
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

async fn open_tunnel_to_a_pod(dialer: &Dialer, node: &'static str) {
    let pod = server("pod").await;
    dialer.add_tunnel(node, fake_servers::tunnel(StatusCode::OK, Some(pod)).await);
}

#[tokio::test]
async fn master_outside_the_pod_network_connects_through_the_node_tunnel() {
    let dialer = dialer();
    let address = server("local").await;
    open_tunnel_to_a_pod(&dialer, "a").await;
    assert_eq!(read(dialer.connect(&target("a", address)).await).await, "pod");
    // Nobody's node, and one that keeps no tunnel: an older agent, or a kubelet.
    assert_eq!(read(dialer.connect(&target("", address)).await).await, "local");
    assert_eq!(read(dialer.connect(&target("b", address)).await).await, "local");
}

#[tokio::test]
async fn master_in_the_pod_network_connects_directly() {
    let dialer = dialer();
    dialer.join_pod_network();
    open_tunnel_to_a_pod(&dialer, "a").await;
    let address = server("local").await;
    let connected = dialer.connect(&target("a", address)).await;
    assert_eq!(read(connected).await, "local");
}

#[tokio::test]
async fn an_address_that_the_nodes_tunnel_rejects_as_forbidden_is_dialed_directly() {
    let dialer = dialer();
    let address = server("local").await;
    dialer.add_tunnel("a", fake_servers::tunnel(StatusCode::FORBIDDEN, None).await);
    let connected = dialer.connect(&target("a", address)).await;
    assert_eq!(read(connected).await, "local");
    dialer.add_tunnel("b", fake_servers::tunnel(StatusCode::BAD_GATEWAY, None).await);
    let refused = dialer.connect(&target("b", address)).await.err();
    let expect = format!("dial tcp {address}: the node responded with 502 Bad Gateway");
    assert_eq!(refused.expect("refused").to_string(), expect);
}

#[tokio::test]
async fn request_waits_until_the_node_opens_a_tunnel() {
    let dialer = Arc::new(dialer());
    let nobody = SocketAddr::from(([127, 0, 0, 1], testbed_core::free_port().expect("a port")));
    let (asking, asked) = (dialer.clone(), target("a", nobody));
    let waiting = tokio::spawn(async move { asking.connect(&asked).await });
    tokio::task::yield_now().await;
    open_tunnel_to_a_pod(&dialer, "a").await;
    assert_eq!(read(waiting.await.expect("no panic")).await, "pod");
}

#[tokio::test]
async fn master_keeps_at_most_eight_tunnels_per_node_and_closes_the_oldest_for_a_new_one() {
    let dialer = dialer();
    open_tunnel_to_a_pod(&dialer, "a").await;
    let first = dialer.tunnels.newest("a").expect("a tunnel");
    for _ in 1..8 {
        open_tunnel_to_a_pod(&dialer, "a").await;
    }
    assert!(!first.replaced.is_cancelled());
    open_tunnel_to_a_pod(&dialer, "a").await;
    assert!(first.replaced.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn connection_through_a_node_tunnel_times_out_if_the_node_never_opens_one() {
    let address = "192.0.2.7:80".parse().expect("an address");
    match dialer().tunnels.connect("a", address).await {
        Err(error @ TunnelError::NoTunnel { .. }) => {
            assert_eq!(error.to_string(), "node \"a\" has no open tunnel to this server");
        }
        _ => panic!("connected with nothing"),
    }
}

#[test]
fn services_resolve_to_ready_endpoints() {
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
    let dialer = Dialer::new(objects.clone());
    let found = |port| match dialer.service("n", "s", port) {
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
async fn external_name_service_may_resolve_to_loopback_only_if_the_dialer_allows_it() {
    let objects = Objects::default();
    let spec = json!({"type": "ExternalName", "externalName": "localhost"});
    let service = json!({"metadata": {"namespace": "n", "name": "s"}, "spec": spec});
    objects.put("", "services", service);
    let location = Location::Service { namespace: "n".into(), name: "s".into(), port: server("local").await.port() };
    let tls = client_tls(Trust::SkipVerify, None).expect("TLS");
    let dialer = Arc::new(Dialer::new(Arc::new(objects)));
    let connector = Connector::new(dialer.clone(), location, tls);
    let refused = connector.open().await.err().expect("refused");
    assert_eq!(refused.to_string(), "no such host");

    // The server is reached, and the TLS handshake with it fails.
    dialer.allow_loopback_services();
    let failed = connector.open().await.err().expect("it speaks no TLS");
    assert_ne!(failed.to_string(), "no such host");
}

#[tokio::test]
async fn isolated_cluster_copy_connects_only_to_its_own_nodes() {
    let objects = Objects::default();
    let status = json!({"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]});
    objects.put("", "nodes", json!({"metadata": {"name": "own"}, "status": status}));
    objects.put("", "nodes", json!({"metadata": {"name": "original"}}));
    let dialer = Dialer::new(Arc::new(objects));
    dialer.isolate(Isolation::when(|| true));
    let address = server("pod").await;
    for (node, connects) in [("own", true), ("original", false), ("", false)] {
        assert_eq!(dialer.connect(&target(node, address)).await.is_ok(), connects, "{node}");
    }
}
