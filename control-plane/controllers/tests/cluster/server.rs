//! The API server of the test programs, which keeps its data in memory.

use std::path::Path;
use std::sync::Arc;

use api_client::{Client, User};
use api_server::{ApiServer, Config, MemoryStore, SecurityConfig, SecurityParts, Settings};
use features::Features;
use pki::{Pki, PkiConfig};

const URL: &str = "https://127.0.0.1:6443";

pub fn superuser() -> Arc<User> {
    let groups = vec!["system:masters".into(), "system:authenticated".into()];
    Arc::new(User { name: "admin".into(), groups })
}

pub fn pki(directory: &Path) -> Pki {
    let config = PkiConfig {
        node_name: "master".into(),
        advertise_address: [127, 0, 0, 1].into(),
        service_address: [10, 43, 0, 1].into(),
        cluster_domain: "cluster.local".into(),
        tls_sans: Vec::new(),
    };
    Pki::load_or_create(directory, &config).expect("certificates")
}

/// Returns the configuration of a server with real authorization and admission, and without a port.
pub fn config(pki: &Pki) -> Config {
    let security = SecurityConfig {
        cluster_domain: "cluster.local".into(),
        server_url: URL.into(),
        options: Default::default(),
        default_tolerations: Default::default(),
    };
    let parts = SecurityParts::new(pki, security).expect("security");
    Config {
        listen: None,
        tls: None,
        kubelet_tls: None,
        root_keys: None,
        audit: None,
        settings: Settings {
            inflight: Default::default(),
            request_timeout: api_server::DEFAULT_REQUEST_TIMEOUT,
            advertise_address: "127.0.0.1:6443".parse().expect("an address"),
            service_cidr: ([10, 43, 0, 0].into(), 16),
            service_ranges: Default::default(),
            commit: String::new(),
            features: Features::NEWEST,
        },
        extensions: Vec::new(),
        health: Default::default(),
        documents: Vec::new(),
        security: Box::new(|inside| parts.build(inside)),
    }
}

/// Starts a server with the objects that every cluster has, and returns it with the administrator's client.
pub async fn start(config: Config, pki: &Pki, store: Arc<MemoryStore>) -> (ApiServer, Client) {
    let server = ApiServer::start(config, store).await.expect("an API server");
    let client = Client::new(server.backend(), superuser());
    server.ensure_default_roles().await.expect("roles");
    api_server::ensure_security_objects(&client, &*server.reader(), pki, Some(URL)).await.expect("first objects");
    (server, client)
}
