//! Tests of the certificates from a client's point of view: files, renewal, and a real TLS handshake.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use file_util::atomic_file;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;

fn config() -> PkiConfig {
    PkiConfig {
        node_name: "master-1".into(),
        advertise_address: "192.0.2.7".parse().expect("address"),
        service_address: "10.43.0.1".parse().expect("address"),
        cluster_domain: "cluster.local".into(),
        tls_sans: vec!["api.example.org".into()],
    }
}

#[test]
fn shared_kubeconfig_becomes_private_once_no_flag_shares_it() {
    let dir = tempfile::tempdir().expect("directory");
    let copy = |name: &str, mode| KubeconfigFile { path: dir.path().join(name), mode, group: None, server: None };
    let (shared, moved) = (copy("a", Some(0o644)), copy("b", Some(0o644)));
    for (next, mode) in [(Some(&shared), 0o644), (None, 0o600), (Some(&copy("a", None)), 0o600), (Some(&moved), 0o600)]
    {
        record_shared_kubeconfig(dir.path(), Some(&shared)).expect("recorded");
        shared.write("text").expect("written");
        record_shared_kubeconfig(dir.path(), next).expect("recorded");
        assert_eq!(shared.path.metadata().expect("file").permissions().mode() & 0o777, mode, "{next:?}");
    }
}

#[test]
fn key_files_are_readable_only_by_their_owner_and_survive_a_restart() {
    let dir = tempfile::tempdir().expect("directory");
    let tls = dir.path().join("tls");
    let first = Pki::load_or_create(&tls, &config()).expect("created");
    let again = Pki::load_or_create(&tls, &config()).expect("loaded");
    assert_eq!(first.ca_pem(), again.ca_pem());
    assert!(first.admin().expect("admin") == again.admin().expect("admin"));
    assert_eq!(first.token_keys().public_keys(), again.token_keys().public_keys());
    let mode = |name: &str| tls.join(name).metadata().expect("file").permissions().mode() & 0o777;
    assert_eq!((mode(""), mode("ca.key"), mode("sa.key"), mode("admin.key")), (0o700, 0o600, 0o600, 0o600));
    let kubeconfig = dir.path().join("admin.kubeconfig");
    first.write_admin_kubeconfig(&kubeconfig, "https://127.0.0.1:6443").expect("written");
    assert_eq!(kubeconfig.metadata().expect("file").permissions().mode() & 0o777, 0o600);
}

#[test]
fn leaf_certificate_is_reissued_when_due_for_renewal_or_its_contents_are_outdated() {
    let dir = tempfile::tempdir().expect("directory");
    let pki = Pki::load_or_create(dir.path(), &config()).expect("created");
    let file = dir.path().join("apiserver.crt");
    let read = || std::fs::read_to_string(&file).expect("certificate");
    let first = read();
    let day = Duration::from_secs(86_400);
    pki.renew(SystemTime::now() + day * 200).expect("renewed");
    assert_eq!(first, read(), "more than a third of the lifetime is left");
    pki.renew(SystemTime::now() + day * 260).expect("renewed");
    let second = read();
    assert_ne!(first, second);
    let moved = PkiConfig { advertise_address: "192.0.2.8".parse().expect("address"), ..config() };
    Pki::load_or_create(dir.path(), &moved).expect("loaded");
    assert_ne!(second, read(), "the new address must be named");
}

#[test]
fn certificate_renewal_that_cannot_be_written_fails_and_keeps_the_old_certificate_and_key() {
    let dir = tempfile::tempdir().expect("directory");
    let pki = Pki::load_or_create(dir.path(), &config()).expect("created");
    let before = pki.admin().expect("admin");
    // The key can be written, the certificate cannot.
    let obstacle = dir.path().join(format!("admin.crt{}", atomic_file::DRAFT));
    std::fs::create_dir(&obstacle).expect("made");
    let due = SystemTime::now() + Duration::from_secs(300 * 86_400);
    pki.renew(due).expect("a start goes on");
    assert!(pki.renew_all(due).is_err() && pki.admin().expect("admin") == before);
    std::fs::remove_dir(&obstacle).expect("removed");
    assert!(pki.renew_all(due).is_ok() && pki.admin().expect("admin") != before);
}

/// Checks that certificates that were renewed while the clock was wrong are also valid for a correct clock. Each case lists the clock's
/// error in days at successive renewals.
#[test]
fn certificates_issued_while_the_clock_is_wrong_are_still_valid_at_the_real_time() {
    let real = SystemTime::now();
    let at = |days: i64| {
        let off = Duration::from_secs(days.unsigned_abs() * 86_400);
        if days < 0 { real - off } else { real + off }
    };
    for clocks in [&[400][..], &[-800], &[400, -800], &[-20_000, 3000, 0]] {
        let dir = tempfile::tempdir().expect("directory");
        let pki = Pki::load_or_create(dir.path(), &config()).expect("created");
        pki.node_identity("n1", &[]).expect("node");
        for days in clocks {
            // One that must be issued again whatever the clock says.
            std::fs::remove_file(dir.path().join("apiserver.key")).expect("removed");
            pki.renew(at(*days)).expect("renewed");
            for time in [at(*days), real] {
                assert_eq!(refused_at(dir.path(), time), [""; 0], "{clocks:?}");
            }
        }
    }
}

/// Returns the certificate files in `dir` that are not valid at `time`.
fn refused_at(dir: &Path, time: SystemTime) -> Vec<String> {
    let time = authority::unix_seconds(time) as i64;
    let folders = [dir.to_owned(), dir.join("etcd")];
    let entries = folders.iter().flat_map(|f| f.read_dir().expect("listed"));
    let files = entries.map(|entry| entry.expect("entry").path().display().to_string());
    let files: Vec<_> = files.filter(|file| file.ends_with(".crt")).collect();
    assert!(files.len() > 10, "{files:?}");
    let is_refused = |file: &String| {
        let pem = std::fs::read(file).expect("read");
        let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).expect("PEM");
        let validity = pem.parse_x509().expect("X.509").validity().clone();
        !(validity.not_before.timestamp()..validity.not_after.timestamp()).contains(&time)
    };
    files.into_iter().filter(is_refused).collect()
}

#[test]
fn a_ca_made_with_a_wrong_clock_is_valid_today() {
    for year in [1970, 2010, 2060] {
        let wrong = rcgen::date_time_ymd(year, 1, 1).unix_timestamp();
        let ca = profile::authority("ca", wrong.unsigned_abs());
        assert!((ca.not_before..ca.not_after).contains(&rcgen::date_time_ymd(2027, 1, 1)));
    }
}

#[test]
fn not_yet_valid_certificate_from_an_older_version_is_replaced() {
    let dir = tempfile::tempdir().expect("directory");
    let pki = Pki::load_or_create(dir.path(), &config()).expect("created");
    let next_year = authority::unix_seconds(SystemTime::now()) + 365 * 86_400;
    let mut params = Profile::admin().params(next_year).expect("parameters");
    profile::set_validity(&mut params, next_year, profile::LEAF_LIFETIME);
    let key = rcgen::KeyPair::from_pem(&pki.admin().expect("admin").key).expect("key");
    let early = params.signed_by(&key, pki.0.ca.load().issuer());
    std::fs::write(dir.path().join("admin.crt"), early.expect("signed").pem()).expect("written");
    assert_eq!(refused_at(dir.path(), SystemTime::now()).len(), 1);
    pki.renew(SystemTime::now()).expect("renewed");
    assert_eq!(refused_at(dir.path(), SystemTime::now()), [""; 0]);
}

#[test]
fn loading_fails_if_the_key_file_of_the_ca_is_missing() {
    let dir = tempfile::tempdir().expect("directory");
    Pki::load_or_create(dir.path(), &config()).expect("created");
    std::fs::remove_file(dir.path().join("ca.key")).expect("removed");
    let error = Pki::load_or_create(dir.path(), &config()).err().expect("refused").to_string();
    assert!(error.contains("ca.key is missing"), "{error}");
}

fn acceptor(pki: &Pki, min_version: TlsVersion) -> TlsAcceptor {
    TlsAcceptor::from(pki.server_tls_config(min_version).expect("configuration"))
}

#[tokio::test]
async fn a_client_below_the_minimum_version_of_tls_is_refused() {
    use rustls::version::{TLS12, TLS13};
    let dir = tempfile::tempdir().expect("directory");
    let pki = Pki::load_or_create(dir.path(), &config()).expect("created");
    for (min_version, offered, is_accepted) in [
        (TlsVersion::Tls12, &TLS12, true),
        (TlsVersion::Tls12, &TLS13, true),
        (TlsVersion::Tls13, &TLS12, false),
        (TlsVersion::Tls13, &TLS13, true),
    ] {
        let mut roots = RootCertStore::empty();
        roots.add(pki.ca_der().clone()).expect("root");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[offered])
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (near, far) = tokio::io::duplex(65_536);
        let name = "localhost".try_into().expect("name");
        let connector = TlsConnector::from(Arc::new(client));
        let server = acceptor(&pki, min_version);
        let (_server, client) = tokio::join!(server.accept(far), connector.connect(name, near));
        assert_eq!(client.is_ok(), is_accepted, "{min_version:?} {offered:?}");
    }
}

/// Connects to a server of `pki` with the client certificate `pair`, and returns how the server classifies the client.
async fn connect(pki: &Pki, pair: Option<&KeyPairPem>, server_name: &'static str) -> Result<PeerCertificate, String> {
    let acceptor = acceptor(pki, TlsVersion::Tls12);
    let mut roots = RootCertStore::empty();
    roots.add(pki.ca_der().clone()).expect("root");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots);
    let client = match pair {
        None => builder.with_no_client_auth(),
        Some(pair) => builder
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(pair.certificate.as_bytes()).expect("certificate")],
                PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).expect("key"),
            )
            .expect("pair"),
    };
    let (near, far) = tokio::io::duplex(65_536);
    let server = async {
        let mut stream = acceptor.accept(far).await.map_err(|e| e.to_string())?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        stream.write_all(b"x").await.map_err(|e| e.to_string())?;
        stream.shutdown().await.map_err(|e| e.to_string())?;
        Ok(pki.client_trust().expect("trust").verify(&chain, UnixTime::now()))
    };
    let client = async {
        let name = server_name.try_into().expect("name");
        let mut stream = TlsConnector::from(Arc::new(client)).connect(name, near).await.map_err(|e| e.to_string())?;
        stream.read_u8().await.map_err(|e| e.to_string())
    };
    let (server, client) = tokio::join!(server, client);
    client?;
    server
}

#[tokio::test]
async fn server_classifies_peers_by_their_client_certificate() {
    let (here, elsewhere) = (tempfile::tempdir().expect("directory"), tempfile::tempdir().expect("directory"));
    let pki = Pki::load_or_create(here.path(), &config()).expect("created");
    let other = Pki::load_or_create(elsewhere.path(), &config()).expect("created");

    assert_eq!(connect(&pki, None, "kubernetes.default.svc").await, Ok(PeerCertificate::None));
    let node = pki.node_identity("n1", &["192.0.2.9".parse().expect("address")]).expect("node");
    let client = node.client.read().expect("files");
    match connect(&pki, Some(&client), "10.43.0.1").await.expect("connected") {
        PeerCertificate::Client(c) => {
            assert_eq!(
                (c.common_name.as_str(), c.organizations.as_slice()),
                ("system:node:n1", &["system:nodes".into()][..])
            );
        }
        peer => panic!("{peer:?}"),
    }
    let proxy = pki.front_proxy_client().expect("pair");
    assert!(matches!(connect(&pki, Some(&proxy), "localhost").await, Ok(PeerCertificate::FrontProxy(_))));
    let stranger = other.admin().expect("pair");
    assert!(matches!(connect(&pki, Some(&stranger), "api.example.org").await, Ok(PeerCertificate::Untrusted(_))));
    // A serving certificate proves no client.
    let serving = node.serving.read().expect("files");
    assert!(matches!(connect(&pki, Some(&serving), "localhost").await, Ok(PeerCertificate::Untrusted(_))));
    assert!(connect(&pki, None, "elsewhere.example.org").await.is_err());
}

#[derive(Debug)]
struct Clock(SystemTime);

impl rustls::time_provider::TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        let since = self.0.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        Some(UnixTime::since_unix_epoch(since))
    }
}

/// Returns the certificate that the server presents to a client whose clock is at `now`, or `None` if that client does not trust it.
async fn shown(acceptor: &TlsAcceptor, pki: &Pki, now: SystemTime) -> Option<Vec<u8>> {
    let mut roots = RootCertStore::empty();
    roots.add(pki.ca_der().clone()).expect("root");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let client = ClientConfig::builder_with_details(provider, Arc::new(Clock(now)))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let (near, far) = tokio::io::duplex(65_536);
    let name = "localhost".try_into().expect("name");
    let connector = TlsConnector::from(Arc::new(client));
    let (_, client) = tokio::join!(acceptor.accept(far), connector.connect(name, near));
    let stream = client.ok()?;
    Some(stream.get_ref().1.peer_certificates()?.first()?.to_vec())
}

#[tokio::test]
async fn running_server_presents_its_renewed_certificate() {
    let dir = tempfile::tempdir().expect("directory");
    let pki = Pki::load_or_create(dir.path(), &config()).expect("created");
    let kubeconfig = dir.path().join("admin.kubeconfig");
    pki.write_admin_kubeconfig(&kubeconfig, "https://x").expect("written");
    let node = pki.node_identity("n1", &[]).expect("node");
    let files = || {
        let read = |pair: &KeyPairFiles| pair.read().expect("files").certificate;
        let kubeconfig = std::fs::read_to_string(&kubeconfig).expect("kubeconfig");
        [read(&node.client), read(&node.serving), kubeconfig]
    };
    // Made once, as the listener's is.
    let acceptor = acceptor(&pki, TlsVersion::Tls12);
    let day = Duration::from_secs(86_400);
    let (start, later) = (SystemTime::now(), SystemTime::now() + day * 260);
    let first = shown(&acceptor, &pki, start).await.expect("trusted");
    let before = files();
    assert_eq!(shown(&acceptor, &pki, start).await.as_ref(), Some(&first));
    let after_its_end = start + day * 370;
    assert_eq!(shown(&acceptor, &pki, after_its_end).await, None, "expired");
    pki.renew(later).expect("renewed");
    let second = shown(&acceptor, &pki, after_its_end).await.expect("trusted");
    assert_ne!(first, second);
    for (before, after) in before.iter().zip(&files()) {
        assert_ne!(before, after, "renewed with the rest");
    }
}

#[test]
fn parsing_a_certificate_signing_request_returns_its_subject_and_alternative_names() {
    let key = rcgen::KeyPair::generate().expect("key");
    let mut params = rcgen::CertificateParams::new(vec!["n1".to_owned(), "192.0.2.9".to_owned()]).expect("params");
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(rcgen::DnType::CommonName, "system:node:n1");
    let csr = params.serialize_request(&key).expect("request").pem().expect("pem");
    let summary = parse_csr(csr.as_bytes()).expect("parsed");
    assert_eq!(
        summary,
        CsrSummary {
            common_name: "system:node:n1".into(),
            organizations: vec!["system:nodes".into()],
            dns_names: vec!["n1".into()],
            ip_addresses: vec!["192.0.2.9".parse().expect("address")],
            ..CsrSummary::default()
        }
    );
    assert!(parse_csr(b"garbage").is_err());
}
