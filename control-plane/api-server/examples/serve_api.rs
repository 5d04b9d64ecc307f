//! An example API server for trying out clients. It uses an in-memory store and plain HTTP, and allows every request.
//!
//! `cargo run -p api-server --example serve_api [ADDRESS]`

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use api_machinery::Status;
use api_server::{ApiServer, Config, MemoryStore, Security, Settings};
use auth::{Authenticator, Authorizer, Decision, Impersonation, PeerCertificates, RequestInfo, UserInfo};
use dyn_async::dyn_async;
use features::Features;
use http::HeaderMap;

struct Everyone;

#[dyn_async]
impl Authenticator for Everyone {
    async fn authenticate(
        &self,
        _headers: &HeaderMap,
        _peer: Option<&PeerCertificates>,
        _: &RequestInfo,
    ) -> Result<Option<UserInfo>, Status> {
        Ok(Some(UserInfo { name: "admin".into(), groups: vec!["system:masters".into()], ..UserInfo::default() }))
    }
}

impl Authorizer for Everyone {
    fn authorize(&self, _user: &UserInfo, _info: &RequestInfo) -> Decision {
        Decision::allow("")
    }
}

#[dyn_async]
impl Impersonation for Everyone {
    async fn impersonate(
        &self,
        _user: &UserInfo,
        _headers: &HeaderMap,
        _info: &RequestInfo,
    ) -> Result<Option<UserInfo>, Status> {
        Ok(None)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let listen: SocketAddr = std::env::args().nth(1).unwrap_or("127.0.0.1:8080".into()).parse()?;
    let config = Config {
        listen: Some(listen),
        tls: None,
        kubelet_tls: None,
        extensions: Vec::new(),
        health: Default::default(),
        root_keys: None,
        audit: None,
        documents: Vec::new(),
        settings: Settings {
            inflight: Default::default(),
            request_timeout: api_server::DEFAULT_REQUEST_TIMEOUT,
            advertise_address: SocketAddr::from(([192, 0, 2, 1], listen.port())),
            service_cidr: (IpAddr::V4(Ipv4Addr::new(10, 43, 0, 0)), 16),
            service_ranges: Default::default(),
            commit: String::new(),
            features: Features::NEWEST,
        },
        security: Box::new(|_| Security {
            authenticator: Arc::new(Everyone),
            authorizer: Arc::new(Everyone),
            impersonation: Arc::new(Everyone),
            admission: Vec::new(),
            virtual_resources: Vec::new(),
            front_proxy: None,
        }),
    };
    let server = ApiServer::start(config, Arc::new(MemoryStore::default())).await?;
    println!("serving on {listen}, {} objects", server.object_count());
    tokio::signal::ctrl_c().await?;
    server.shutdown().await;
    Ok(())
}
