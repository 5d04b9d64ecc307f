//! Tests of the cluster DNS with real sockets, all on loopback.

mod tls;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use hickory_proto::rr::{RData, Record, RecordType};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::*;
use crate::dns::custom::Files;
use crate::services::ServiceInfo;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A resolver that has 200 addresses for names that begin with `big`, and one for all others.
#[derive(Default)]
struct Upstream {
    silent: AtomicBool,
    error: parking_lot::Mutex<Option<ResponseCode>>,
    /// The number of address queries that this resolver has received.
    asked: AtomicUsize,
}

impl Upstream {
    fn respond(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let request = Message::from_vec(query).ok()?;
        let query = request.queries.first()?;
        let is_address = query.query_type() == RecordType::A;
        self.asked.fetch_add(usize::from(is_address), Relaxed);
        if let Some(code) = *self.error.lock() {
            return encode(&failure(&request, code), &request, transport);
        }
        let is_big = query.name().to_ascii().starts_with("big");
        let mut reply = failure(&request, ResponseCode::NoError);
        reply.add_answers((0..if is_big { 200 } else { 1 }).map(|n| {
            let address = RData::from(IpAddr::from([192, 0, 2, n]));
            Record::from_rdata(query.name().clone(), 60, address)
        }));
        encode(&reply, &request, transport).filter(|_| !self.silent.load(Relaxed))
    }

    async fn start() -> (Arc<Upstream>, SocketAddr) {
        let (udp, tcp, address) = bind_both().await;
        let upstream = Arc::new(Upstream::default());
        let (first, second) = (upstream.clone(), upstream.clone());
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = udp.recv_from(&mut buffer).await {
                send(&udp, first.respond(&buffer[..length], Transport::Udp), client).await;
            }
        });
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                let query = read_message(&mut stream).await.expect("a query");
                let response = second.respond(&query, Transport::Tcp).expect("a response");
                write_message(&mut stream, &response).await.expect("sent");
            }
        });
        (upstream, address)
    }
}

/// Binds the same free port for UDP and TCP.
async fn bind_both() -> (UdpSocket, TcpListener, SocketAddr) {
    loop {
        let tcp = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = tcp.local_addr().expect("an address");
        if let Ok(udp) = UdpSocket::bind(address).await {
            return (udp, tcp, address);
        }
    }
}

struct Client {
    udp: SocketAddr,
    tcp: SocketAddr,
}

/// Starts a DNS server on `address` that knows `services` in the namespace `ns`, and returns a client for it. `directives` are Corefile
/// directives for the main server block, as an `.override` entry of `coredns-custom` gives them.
fn start(address: IpAddr, services: &[(&str, serde_json::Value)], directives: &str) -> Client {
    start_with_keys(address, services, [("a.override".into(), directives.into())].into())
}

fn start_with_keys(address: IpAddr, services: &[(&str, serde_json::Value)], keys: Files) -> Client {
    let settings = Settings { addresses: vec![address], resolv_conf: "/dev/null".into() };
    let server = Arc::new(Server::new("cluster.local", address, settings).expect("a server"));
    for (name, spec) in services {
        let service = json!({"metadata": {"namespace": "ns", "name": name}, "spec": spec});
        let service = serde_json::from_value(service).expect("a Service");
        let service = ServiceInfo::from_api(&service).expect("complete");
        server.services.write().0.apply_service(service);
    }
    server.update(Update::Custom(keys));
    server.update(Update::Nodes([("node-1".into(), vec![[192, 0, 2, 11].into()])].into()));
    server.update(Update::Serve { known: true });
    let sockets = Sockets::bind(SocketAddr::new(address, 0)).expect("sockets");
    let (udp, tcp) = sockets.ports().expect("ports");
    tokio::spawn(async move { server.serve(sockets, &CancellationToken::new()).await });
    Client { udp: SocketAddr::new(address, udp), tcp: SocketAddr::new(address, tcp) }
}

impl Client {
    async fn ask(&self, name: &str, kind: RecordType, transport: Transport) -> Message {
        self.send(Query::query(Name::from_ascii(name).expect("a name"), kind), transport).await
    }

    async fn send(&self, question: Query, transport: Transport) -> Message {
        let mut query = Message::query();
        query.add_query(question);
        let query = query.to_vec().expect("bytes");
        let exchange = async {
            if transport == Transport::Tcp {
                let mut stream = TcpStream::connect(self.tcp).await?;
                write_message(&mut stream, &query).await?;
                return read_message(&mut stream).await;
            }
            let (socket, mut buffer) = (UdpSocket::bind((self.udp.ip(), 0)).await?, [0; 512]);
            socket.send_to(&query, self.udp).await?;
            let length = socket.recv(&mut buffer).await?;
            Ok(buffer[..length].to_vec())
        };
        let response = timeout(TIMEOUT, exchange).await.expect("in time");
        Message::from_vec(&response.expect("a response")).expect("a message")
    }

    async fn answers(&self, name: &str, kind: RecordType) -> Vec<String> {
        let answers = self.ask(name, kind, Transport::Udp).await.answers;
        answers.iter().map(|r| format!("{} {}", r.name, r.data)).collect()
    }
}

#[tokio::test]
async fn unresponsive_upstream_dns_resolver_is_skipped_until_it_recovers() {
    let ((first, a), (_second, b)) = (Upstream::start().await, Upstream::start().await);
    let directives = format!("forward . {a} {b} {{ policy sequential }}");
    let client = start(Ipv4Addr::LOCALHOST.into(), &[], &directives);
    let mut names = (0..).map(|n| format!("name{n}.example."));
    for silent in [true, false] {
        first.silent.store(silent, Relaxed);
        let until_it_is_noticed = async {
            for name in &mut names {
                let before = first.asked.load(Relaxed);
                assert_eq!(client.answers(&name, RecordType::A).await.len(), 1);
                if (first.asked.load(Relaxed) == before) == silent {
                    break;
                }
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(TIMEOUT, until_it_is_noticed).await.expect("noticed");
    }
    let page = crate::dns::cluster_dns_metrics();
    let failures = format!(r#"coredns_proxy_healthcheck_failures_total{{proxy_name="forward",to="{a}"}}"#);
    assert!(page.contains(&failures), "{page}");
}

#[tokio::test]
async fn next_dns_resolver_is_asked_after_servfail_or_refused_but_not_after_nxdomain() {
    use ResponseCode::{NXDomain, NoError, Refused, ServFail};
    let ((first, a), (second, b)) = (Upstream::start().await, Upstream::start().await);
    let client = start(Ipv4Addr::LOCALHOST.into(), &[], &format!("forward . {a} {b} {{ policy sequential }}"));
    for (name, of_first, of_second, expected) in [
        ("a.example.", ServFail, None, NoError),
        ("b.example.", Refused, None, NoError),
        ("c.example.", NXDomain, None, NXDomain),
        ("d.example.", Refused, Some(ServFail), Refused),
    ] {
        *first.error.lock() = Some(of_first);
        *second.error.lock() = of_second;
        let response = client.ask(name, RecordType::A, Transport::Udp).await;
        assert_eq!(response.metadata.response_code, expected, "{name}");
        assert_eq!(first.asked.swap(0, Relaxed), 1, "{name}");
    }
}

#[tokio::test]
async fn cname_chains_and_large_dns_responses_are_resolved_through_upstream_resolvers() {
    let (_upstream, address) = Upstream::start().await;
    let alias = |to: &str| json!({"type": "ExternalName", "externalName": to});
    let services = [("a", alias("b.ns.svc.cluster.local")), ("b", alias("old.example")), ("c", alias("big.example"))];
    let directives =
        format!("rewrite name old.example new.example\nforward tcp {address} {{ force_tcp }}\nforward . {address}");
    let client = start(Ipv4Addr::LOCALHOST.into(), &services, &directives);
    let chain = [
        "a.ns.svc.cluster.local. b.ns.svc.cluster.local.",
        "b.ns.svc.cluster.local. old.example.",
        "old.example. 192.0.2.0",
    ];
    assert_eq!(client.answers("a.ns.svc.cluster.local.", RecordType::A).await, chain);
    for (name, records) in [("big.example.", 200), ("big.tcp.", 200), ("c.ns.svc.cluster.local.", 201)] {
        let cut = client.ask(name, RecordType::A, Transport::Udp).await;
        assert!(cut.metadata.truncation && cut.answers.len() > 20, "{cut}");
        let whole = client.ask(name, RecordType::A, Transport::Tcp).await;
        assert!(!whole.metadata.truncation && whole.answers.len() == records, "{whole}");
    }
}

#[tokio::test]
async fn dns_is_served_over_ipv6_and_has_ipv6_records() {
    if std::net::UdpSocket::bind("[::1]:0").is_err() {
        return testbed_core::skip::because("the machine has no IPv6 on loopback".to_owned());
    }
    let web = json!({"clusterIP": "fd43::5", "clusterIPs": ["fd43::5", "10.43.0.5"]});
    let client = start(Ipv6Addr::LOCALHOST.into(), &[("web", web)], "");
    let name = "web.ns.svc.cluster.local.";
    assert_eq!(client.answers(name, RecordType::AAAA).await, [format!("{name} fd43::5")]);
    assert_eq!(client.answers(name, RecordType::A).await, [format!("{name} 10.43.0.5")]);
    let reverse = Name::from("fd43::5".parse::<IpAddr>().expect("an address")).to_ascii();
    assert_eq!(client.answers(&reverse, RecordType::PTR).await, [format!("{reverse} {name}")]);
}

#[tokio::test]
async fn node_names_resolve_forward_and_in_reverse() {
    let client = start(Ipv4Addr::LOCALHOST.into(), &[], "rewrite name shop.example node-1");
    for (name, kind, expected) in [
        ("Node-1.", RecordType::A, "192.0.2.11"),
        ("shop.example.", RecordType::A, "192.0.2.11"),
        ("11.2.0.192.in-addr.arpa.", RecordType::PTR, "node-1."),
    ] {
        assert_eq!(client.answers(name, kind).await, [format!("{name} {expected}")]);
    }
    let other_family = client.ask("node-1.", RecordType::AAAA, Transport::Udp).await;
    assert_eq!(other_family.metadata.response_code, ResponseCode::NoError);
}

#[tokio::test]
async fn dns_server_varies_the_order_of_a_records_in_forwarded_responses() {
    let (_upstream, address) = Upstream::start().await;
    let services = [("alias", json!({"type": "ExternalName", "externalName": "big.example"}))];
    let client = start(Ipv4Addr::LOCALHOST.into(), &services, &format!("forward . {address}"));
    for (name, aliases) in [("big.example.", 0), ("alias.ns.svc.cluster.local.", 1)] {
        let mut first = std::collections::BTreeSet::new();
        for _ in 0..20 {
            let answers = client.ask(name, RecordType::A, Transport::Tcp).await.answers;
            assert_eq!(answers[aliases].record_type(), RecordType::A);
            first.insert(answers[aliases].data.to_string());
        }
        assert!(first.len() > 3, "{name}: {first:?}");
    }
}

#[tokio::test]
async fn dns_server_copies_the_dnssec_ok_bit_and_answers_a_truncated_query_with_formerr() {
    let client = start(Ipv4Addr::LOCALHOST.into(), &[], "");
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
    let exchange = async |query: &[u8]| {
        let mut buffer = [0; 512];
        socket.send_to(query, client.udp).await.expect("sent");
        let length = timeout(TIMEOUT, socket.recv(&mut buffer)).await.expect("in time");
        Message::from_vec(&buffer[..length.expect("a response")]).expect("a message")
    };
    // It has the DO bit, and a client subnet of the family 0.
    let query =
        b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01\x06node-1\0\0\x01\0\x01\0\0\x29\x10\0\0\0\x80\0\0\x08\0\x08\0\x04\0\0\0\0";
    let response = exchange(query).await;
    assert_eq!(response.answers.len(), 1);
    assert!(response.edns.expect("EDNS").flags().dnssec_ok);
    assert_eq!(exchange(&query[..21]).await.metadata.response_code, ResponseCode::FormErr);
}

#[tokio::test]
async fn query_over_tcp_is_answered_even_if_the_upstream_resolver_supports_only_udp() {
    let udp = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let directives = format!("forward . {}", udp.local_addr().expect("an address"));
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = udp.recv_from(&mut buffer).await {
            // It has no limit on the size of a response.
            send(&udp, Upstream::default().respond(&buffer[..length], Transport::Tcp), client).await;
        }
    });
    let client = start(Ipv4Addr::LOCALHOST.into(), &[], &directives);
    let response = client.ask("big.example.", RecordType::A, Transport::Tcp).await;
    assert_eq!(response.answers.len(), 200);
}

#[tokio::test]
async fn forwarding_loop_is_named_and_does_not_multiply_queries() {
    let relay = Arc::new(UdpSocket::bind("127.0.0.1:0").await.expect("a port"));
    let address = relay.local_addr().expect("an address").to_string();
    let client = start(Ipv4Addr::LOCALHOST.into(), &[], &format!("forward . {address}"));
    let server = client.udp;
    let relayed = Arc::new(AtomicUsize::new(0));
    let count = relayed.clone();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = relay.recv_from(&mut buffer).await {
            count.fetch_add(1, Relaxed);
            let relay = relay.clone();
            tokio::spawn(async move {
                let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
                socket.send_to(&buffer[..length], server).await.expect("sent");
                let mut response = [0; 512];
                let length = socket.recv(&mut response).await.expect("a response");
                send(&relay, Some(response[..length].to_vec()), from).await;
            });
        }
    });
    for name in ["one.example.", "two.example.", "three.example."] {
        let response = client.ask(name, RecordType::A, Transport::Udp).await;
        assert_eq!(response.metadata.response_code, ResponseCode::ServFail);
    }
    assert!(relayed.load(Relaxed) < 50, "{relayed:?}");
    let until_it_is_named = async {
        while !crate::dns::resolver::looping().contains(&address) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, until_it_is_named).await.expect("named");
}
