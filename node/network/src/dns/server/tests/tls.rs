//! Tests of forwarding over TLS, with a resolver on loopback.

use hickory_proto::rr::DNSClass;
use rustls::ServerConfig;
use tokio_rustls::TlsAcceptor;

use super::*;

/// A resolver with a certificate for `dns.example`, which closes each connection after three queries.
struct Secure {
    address: SocketAddr,
    certificate: String,
    connections: Arc<AtomicUsize>,
    /// The UDP socket at the same port, at which nothing must arrive.
    udp: UdpSocket,
}

impl Secure {
    async fn start() -> Secure {
        let made = rcgen::generate_simple_self_signed(["dns.example".to_owned()]).expect("a certificate");
        let builder = ServerConfig::builder_with_provider(Arc::new(tls_verify::provider()));
        let builder = builder.with_safe_default_protocol_versions().expect("versions").with_no_client_auth();
        let config = builder.with_single_cert(vec![made.cert.der().clone()], made.signing_key.into());
        let acceptor = TlsAcceptor::from(Arc::new(config.expect("a configuration")));
        let (udp, tcp, address) = bind_both().await;
        let connections = Arc::new(AtomicUsize::new(0));
        let count = connections.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = tcp.accept().await {
                count.fetch_add(1, Relaxed);
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                for _ in 0..3 {
                    let Ok(query) = read_message(&mut stream).await else { break };
                    let response = Upstream::default().respond(&query, Transport::Tcp).expect("a response");
                    write_message(&mut stream, &response).await.expect("sent");
                }
            }
        });
        Secure { address, certificate: made.cert.pem(), connections, udp }
    }

    fn client(&self, options: &str) -> Client {
        self.client_of(&self.address.to_string(), options)
    }

    fn client_of(&self, resolver: &str, options: &str) -> Client {
        let forward = format!("forward . tls://{resolver} {{\n{options}\n}}");
        let keys = [("a.override".into(), forward), ("ca.pem".into(), self.certificate.clone())];
        start_with_keys(Ipv4Addr::LOCALHOST.into(), &[], keys.into())
    }
}

#[tokio::test]
async fn connection_over_tls_is_reused_until_the_resolver_closes_it() {
    let resolver = Secure::start().await;
    let client = resolver.client("tls_servername dns.example\ntls /etc/coredns/custom/ca.pem");
    for n in 0..4 {
        assert_eq!(client.answers(&format!("name{n}.example."), RecordType::A).await.len(), 1);
    }
    assert!(client.ask("big.example.", RecordType::A, Transport::Udp).await.metadata.truncation);
    let mut of_another_class = Query::query(Name::from_ascii("chaos.example.").expect("a name"), RecordType::A);
    of_another_class.set_query_class(DNSClass::CH);
    assert_eq!(client.send(of_another_class, Transport::Udp).await.answers.len(), 1);
    assert_eq!(resolver.connections.load(Relaxed), 2);
}

#[tokio::test]
async fn resolver_whose_certificate_does_not_verify_gets_no_query() {
    let resolver = Secure::start().await;
    for options in ["tls_servername other.example\ntls ca.pem", "tls ca.pem", "tls_servername dns.example"] {
        for transport in [Transport::Udp, Transport::Tcp] {
            let response = resolver.client(options).ask("a.example.", RecordType::A, transport).await;
            assert_eq!(response.metadata.response_code, ResponseCode::ServFail, "{options}");
        }
    }
    assert!(resolver.connections.load(Relaxed) > 0);
    assert!(resolver.udp.try_recv(&mut [0; 512]).is_err());
}

#[tokio::test]
async fn name_in_a_resolvers_address_is_what_its_certificate_must_have() {
    let resolver = Secure::start().await;
    for (name, expected) in [("dns.example", ResponseCode::NoError), ("other.example", ResponseCode::ServFail)] {
        let client =
            resolver.client_of(&format!("{}%{name}:{}", resolver.address.ip(), resolver.address.port()), "tls ca.pem");
        assert_eq!(client.ask("a.example.", RecordType::A, Transport::Udp).await.metadata.response_code, expected);
    }
}
