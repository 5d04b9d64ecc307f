//! Tests authentication with every type of credentials.

use api_client::fake::Objects;
use features::Features;
use http::{HeaderName, HeaderValue};
use pki::{KeyPairPem, Pki, PkiConfig};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::json;

use super::*;
use crate::rbac::bootstrap_objects;
use crate::tokens::TokenConfig;

struct Cluster {
    directory: tempfile::TempDir,
    pki: Pki,
    tokens: ServiceAccountTokens,
    authentication: Authentication,
    objects: Arc<Objects>,
}

fn cluster() -> Cluster {
    let directory = tempfile::tempdir().expect("directory");
    let config = PkiConfig {
        node_name: "n".into(),
        advertise_address: "192.0.2.7".parse().expect("address"),
        service_address: "10.43.0.1".parse().expect("address"),
        cluster_domain: "cluster.local".into(),
        tls_sans: Vec::new(),
    };
    let pki = Pki::load_or_create(directory.path(), &config).expect("certificates");
    let objects = Arc::new(Objects::default());
    objects.put("", "serviceaccounts", json!({"metadata": {"namespace": "a", "name": "sa", "uid": "u1"}}));
    for object in bootstrap_objects(Features::NEWEST) {
        objects.put("rbac.authorization.k8s.io", object.resource, object.object);
    }
    let key = pki.token_keys();
    let token_config = TokenConfig::new("https://i", "", Default::default());
    let tokens = ServiceAccountTokens::new(token_config, key, objects.clone());
    let trust = pki.client_trust().expect("trust");
    let authentication = Authentication::new(trust, tokens.clone(), objects.clone(), Default::default());
    Cluster { directory, pki, tokens, authentication, objects }
}

fn headers(list: &[(&str, &str)]) -> HeaderMap {
    let pair =
        |(k, v): &(&str, &str)| (HeaderName::try_from(*k).expect("name"), HeaderValue::from_str(v).expect("value"));
    list.iter().map(pair).collect()
}

fn peer(pair: &KeyPairPem) -> PeerCertificates {
    let der = CertificateDer::from_pem_slice(pair.certificate.as_bytes()).expect("certificate");
    PeerCertificates(Arc::from([der]))
}

impl Cluster {
    async fn check(&self, list: &[(&str, &str)], pair: Option<&KeyPairPem>, expect: Result<(&str, &str), u16>) {
        let peer = pair.map(peer);
        let found = self.authentication.authenticate(&headers(list), peer.as_ref(), &RequestInfo::default()).await;
        let found = found.map(|user| user.expect("someone")).map_err(|s| s.code);
        let found = found.as_ref().map(|u| (u.name.clone(), u.groups.join(" "))).map_err(|c| *c);
        assert_eq!(found, expect.map(|(n, g)| (n.to_owned(), g.to_owned())), "{list:?}");
    }
}

#[tokio::test]
async fn certificate_without_a_common_name_identifies_nobody() {
    let cluster = cluster();
    let ca_key = std::fs::read_to_string(cluster.directory.path().join("ca.key")).expect("file");
    let ca_key = rcgen::KeyPair::from_pem(&ca_key).expect("key");
    let ca = rcgen::Issuer::from_ca_cert_pem(&cluster.pki.ca_pem(), ca_key).expect("CA");
    let mut subject = rcgen::CertificateParams::default();
    subject.distinguished_name = rcgen::DistinguishedName::new();
    subject.distinguished_name.push(rcgen::DnType::OrganizationName, "team");
    let key = rcgen::KeyPair::generate().expect("key");
    let pair =
        KeyPairPem { certificate: subject.signed_by(&key, &ca).expect("signed").pem(), key: key.serialize_pem() };
    cluster.check(&[], Some(&pair), Ok(("system:anonymous", "system:unauthenticated"))).await;
}

#[tokio::test]
async fn users_are_identified_by_their_credentials() {
    let cluster = cluster();
    let admin = cluster.pki.admin().expect("pair");
    let proxy = cluster.pki.front_proxy_client().expect("pair");
    let stranger = self::cluster().pki.admin().expect("pair");
    let now = Timestamp::now();
    let response = cluster.tokens.create("a", "sa", json!({}), now).await.expect("token");
    let token = format!("Bearer {}", response["status"]["token"].as_str().expect("token"));
    let account =
        ("system:serviceaccount:a:sa", "system:serviceaccounts system:serviceaccounts:a system:authenticated");
    let nobody = ("system:anonymous", "system:unauthenticated");
    let administrator = ("kubernetes-admin", "system:masters system:authenticated");
    let remote = [("x-remote-user", "jane"), ("x-remote-group", "g"), ("x-remote-group", "h")];

    cluster.check(&[], None, Ok(nobody)).await;
    cluster.check(&[], Some(&admin), Ok(administrator)).await;
    cluster.check(&[], Some(&stranger), Err(401)).await;
    cluster.check(&[("authorization", &token)], None, Ok(account)).await;
    cluster.check(&[("authorization", &token)], Some(&stranger), Ok(account)).await;
    cluster.check(&[("authorization", &token)], Some(&admin), Ok(administrator)).await;
    cluster.check(&[("authorization", "Bearer nonsense")], None, Err(401)).await;
    cluster.check(&[("authorization", "Basic abc")], None, Ok(nobody)).await;
    cluster.check(&[], Some(&proxy), Err(401)).await;
    cluster.check(&remote, Some(&proxy), Ok(("jane", "g h system:authenticated"))).await;
    cluster.check(&remote, Some(&admin), Ok(administrator)).await;
    cluster.check(&remote, None, Ok(nobody)).await;
    cluster.objects.remove("", "serviceaccounts", "a", "sa");
    cluster.check(&[("authorization", &token)], None, Err(401)).await;
}
