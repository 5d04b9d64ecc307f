//! Tests authentication, authorization and admission on a whole API server over TLS.

use std::sync::Arc;

use api_client::{Backend, Call, Client, User, Verb};
use features::Features;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use pki::KeyPairPem;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};

use super::*;
use crate::handlers::Settings;
use crate::server::ApiServer;
use crate::server::config::Config;
use crate::storage::memory::MemoryStore;

struct Cluster {
    server: ApiServer,
    pki: Pki,
    _directory: tempfile::TempDir,
}

impl Cluster {
    async fn start() -> Self {
        let directory = tempfile::tempdir().expect("directory");
        let pki = crate::testing::pki(directory.path());
        let config = SecurityConfig {
            cluster_domain: "cluster.local".into(),
            server_url: "https://127.0.0.1:6443".into(),
            options: Default::default(),
            default_tolerations: Default::default(),
        };
        let parts = SecurityParts::new(&pki, config).expect("parts");
        let config = Config {
            listen: Some("127.0.0.1:0".parse().expect("address")),
            tls: Some(pki.server_tls_config(Default::default()).expect("TLS")),
            kubelet_tls: None,
            root_keys: None,
            audit: None,
            settings: Settings {
                inflight: Default::default(),
                request_timeout: crate::endpoints::deadline::DEFAULT_REQUEST_TIMEOUT,
                advertise_address: "127.0.0.1:6443".parse().expect("address"),
                service_cidr: ("10.43.0.0".parse().expect("address"), 16),
                service_ranges: Default::default(),
                commit: "test".into(),
                features: Features::NEWEST,
            },
            extensions: Vec::new(),
            health: Default::default(),
            documents: parts.openid_documents().into(),
            security: Box::new(|inside| parts.build(inside)),
        };
        let server = ApiServer::start(config, Arc::new(MemoryStore::default())).await.expect("started");
        let client = Client::new(server.backend(), User::api_server());
        server.ensure_default_roles().await.expect("roles");
        ensure_security_objects(&client, &*server.reader(), &pki, Some("https://127.0.0.1:6443"))
            .await
            .expect("objects");
        Self { server, pki, _directory: directory }
    }

    async fn send(
        &self,
        pair: Option<&KeyPairPem>,
        token: Option<&str>,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> (u16, Value) {
        let mut roots = RootCertStore::empty();
        roots.add(self.pki.ca_der().clone()).expect("root");
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots);
        let tls = match pair {
            None => builder.with_no_client_auth(),
            Some(pair) => {
                let chain = vec![CertificateDer::from_pem_slice(pair.certificate.as_bytes()).expect("certificate")];
                let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).expect("key");
                builder.with_client_auth_cert(chain, key).expect("pair")
            }
        };
        let stream = tokio::net::TcpStream::connect(self.server.address().expect("listens")).await.expect("TCP");
        let name = "localhost".try_into().expect("name");
        let stream = tokio_rustls::TlsConnector::from(Arc::new(tls)).connect(name, stream).await.expect("TLS");
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP");
        tokio::spawn(connection);
        let mut request = http::Request::builder().method(method).uri(path).header("host", "localhost");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let body = body.map(|b| b.to_string()).unwrap_or_default();
        let request = request.header("content-type", "application/json").body(Full::new(bytes::Bytes::from(body)));
        let response = sender.send_request(request.expect("request")).await.expect("a response");
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.expect("body").to_bytes();
        (status, serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into()))
    }

    async fn as_superuser(&self, method: &str, path: &str, body: Value) -> Value {
        let admin = self.pki.admin().expect("admin");
        let (status, response) = self.send(Some(&admin), None, method, path, Some(body)).await;
        assert!(status < 300, "{method} {path}: {response}");
        response
    }
}

impl Cluster {
    /// Creates the service account `default/default` and returns a token for it.
    async fn token(&self) -> String {
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        let path = "/api/v1/namespaces/default/serviceaccounts";
        self.as_superuser("POST", path, account).await;
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
        let response = self.as_superuser("POST", &format!("{path}/default/token"), request).await;
        response["status"]["token"].as_str().expect("token").to_owned()
    }

    async fn refused(&self, token: Option<&str>, path: &str, expect: &str) {
        let (status, response) = self.send(None, token, "GET", path, None).await;
        assert_eq!((status, response["message"].as_str()), (403, Some(expect)));
    }
}

#[tokio::test]
async fn callers_are_authenticated_and_authorized() {
    let cluster = Cluster::start().await;
    let nobody = r#"nodes is forbidden: User "system:anonymous" cannot list resource "nodes" in API group "" at the cluster scope"#;
    cluster.refused(None, "/api/v1/nodes", nobody).await;
    assert_eq!(cluster.send(None, None, "GET", "/version", None).await.0, 200);
    assert_eq!(cluster.send(None, Some("nonsense"), "GET", "/version", None).await.0, 401);
    let token = cluster.token().await;
    let account = r#"secrets is forbidden: User "system:serviceaccount:default:default" cannot list resource "secrets" in API group "" in the namespace "default""#;
    cluster.refused(Some(&token), "/api/v1/namespaces/default/secrets", account).await;
    let (status, keys) = cluster.send(None, Some(&token), "GET", "/openid/v1/jwks", None).await;
    assert_eq!((status, keys["keys"][0]["alg"].as_str()), (200, Some("ES256")));
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let (status, response) = cluster.send(None, Some(&token), "POST", path, Some(review)).await;
    assert_eq!(status, 201, "{response}");
    assert_eq!(response["status"]["userInfo"]["username"], "system:serviceaccount:default:default");
    cluster.server.shutdown().await;
}

#[tokio::test]
async fn pod_is_admitted_by_all_plugins_and_its_node_may_read_the_secrets_that_the_pod_uses() {
    let cluster = Cluster::start().await;
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    cluster.as_superuser("POST", "/api/v1/namespaces/default/serviceaccounts", account).await;
    for name in ["mine", "other"] {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
        cluster.as_superuser("POST", "/api/v1/namespaces/default/secrets", secret).await;
    }
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"nodeName": "n", "containers": [{
            "name": "c", "image": "i", "envFrom": [{"secretRef": {"name": "mine"}}],
        }]},
    });
    let pod = cluster.as_superuser("POST", "/api/v1/namespaces/default/pods", pod).await;
    assert_eq!(pod["spec"]["serviceAccountName"], "default");
    assert_eq!(pod["spec"]["tolerations"].as_array().map(Vec::len), Some(2));
    let node = cluster.pki.node_identity("n", &[]).expect("node");
    let node = node.client.read().expect("files");
    let get = async |path: &str| cluster.send(Some(&node), None, "GET", path, None).await.0;
    assert_eq!(get("/api/v1/namespaces/default/secrets/mine").await, 200);
    assert_eq!(get("/api/v1/namespaces/default/secrets/other").await, 403);
    assert_eq!(get("/api/v1/pods?fieldSelector=spec.nodeName%3Dn").await, 200);
    assert_eq!(get("/api/v1/pods").await, 403);
    assert_eq!(get("/api/v1/services").await, 200);
    cluster.server.shutdown().await;
}

#[tokio::test]
async fn a_node_cannot_gain_access_to_a_secret_through_a_mirror_pod() {
    let cluster = Cluster::start().await;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "other"}});
    let (secrets, pods) = ("/api/v1/namespaces/default/secrets", "/api/v1/namespaces/default/pods");
    cluster.as_superuser("POST", secrets, secret).await;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}});
    let node = cluster.as_superuser("POST", "/api/v1/nodes", node).await;
    let mirror = |name: &str, volumes: Value| {
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n",
            "uid": node["metadata"]["uid"], "controller": true});
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "ownerReferences": [owner],
                "annotations": {"kubernetes.io/config.mirror": "x"}},
            "spec": {"nodeName": "n", "volumes": volumes, "containers": [{"name": "c", "image": "i"}]},
        })
    };
    let identity = cluster.pki.node_identity("n", &[]).expect("node");
    let identity = identity.client.read().expect("files");
    let send = async |method: &str, path: &str, body: Option<Value>| {
        cluster.send(Some(&identity), None, method, path, body).await
    };
    let inline = json!([{"name": "v", "csi": {"driver": "d", "nodePublishSecretRef": {"name": "other"}}}]);
    let (status, response) = send("POST", pods, Some(mirror("a", inline))).await;
    assert_eq!(status, 403, "{response}");
    let (status, mut pod) = send("POST", pods, Some(mirror("b", json!([])))).await;
    assert_eq!(status, 201, "{pod}");
    pod["metadata"]["annotations"] = json!({});
    let (status, response) = send("PUT", &format!("{pods}/b/status"), Some(pod)).await;
    assert_eq!(status, 422, "{response}");
    let (status, response) = send("GET", &format!("{secrets}/other"), None).await;
    assert_eq!(status, 403, "{response}");
    cluster.server.shutdown().await;
}

#[tokio::test]
async fn controller_requests_are_authorized_by_the_controllers_own_role() {
    let cluster = Cluster::start().await;
    let user = User::controller("namespace-controller");
    let call = |verb: Verb, path: &str| Call {
        user: user.clone(),
        verb,
        path: path.into(),
        content_type: "application/json",
        body: bytes::Bytes::new(),
        fence: None,
    };
    let backend: Arc<dyn Backend> = cluster.server.backend();
    backend.call(call(Verb::Get, "/api/v1/namespaces")).await.expect("its role allows it");
    let refused = backend.call(call(Verb::Get, "/metrics")).await.expect_err("its role does not");
    assert_eq!(refused.code, 403);
    cluster.server.shutdown().await;
}
