//! A test API server over an in-memory store, with helpers that send requests to it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use admission::Admission;
use api_client::{Call, ObjectReader, User, Verb};
use api_machinery::Status;
use api_server::{ApiServer, Config, MemoryStore, Security, Settings};
use auth::{Authenticator, Authorizer, Decision, Impersonation, PeerCertificates, RequestInfo, UserInfo};
use bytes::Bytes;
use dyn_async::dyn_async;
use features::{Features, KubernetesVersion};
use http::HeaderMap;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

struct Everyone;

#[dyn_async]
impl Authenticator for Everyone {
    async fn authenticate(
        &self,
        _: &HeaderMap,
        _: Option<&PeerCertificates>,
        _: &RequestInfo,
    ) -> Result<Option<UserInfo>, Status> {
        Ok(Some(UserInfo { name: "admin".into(), ..UserInfo::default() }))
    }
}

impl Authorizer for Everyone {
    fn authorize(&self, _: &UserInfo, _: &RequestInfo) -> Decision {
        Decision::allow("")
    }
}

#[dyn_async]
impl Impersonation for Everyone {
    async fn impersonate(&self, _: &UserInfo, _: &HeaderMap, _: &RequestInfo) -> Result<Option<UserInfo>, Status> {
        Ok(None)
    }
}

pub struct Server {
    pub api: ApiServer,
    pub store: MemoryStore,
}

pub async fn start() -> Server {
    start_over(MemoryStore::default(), |_| Vec::new()).await
}

/// A function that creates admission plugins, given a reader of the server's caches.
type Plugins = fn(Arc<dyn ObjectReader>) -> Vec<Arc<dyn Admission>>;

/// Starts a server over `store`, which several servers may share.
pub async fn start_over(store: MemoryStore, admission: Plugins) -> Server {
    start_with(Features::NEWEST, store, admission).await
}

/// Starts a server of the Kubernetes `version` over `store`.
pub async fn start_at(version: KubernetesVersion, store: &MemoryStore) -> Server {
    start_with(Features::of(version), store.clone(), |_| Vec::new()).await
}

async fn start_with(features: Features, store: MemoryStore, admission: Plugins) -> Server {
    let config = Config {
        listen: Some(SocketAddr::from(([127, 0, 0, 1], 0))),
        tls: None,
        kubelet_tls: None,
        root_keys: None,
        audit: None,
        settings: Settings {
            inflight: Default::default(),
            request_timeout: api_server::DEFAULT_REQUEST_TIMEOUT,
            advertise_address: SocketAddr::from(([192, 0, 2, 1], 6443)),
            service_cidr: (IpAddr::V4(Ipv4Addr::new(10, 43, 0, 0)), 16),
            service_ranges: Default::default(),
            commit: String::new(),
            features,
        },
        extensions: Vec::new(),
        health: Default::default(),
        documents: vec![("/faulty", Box::new(|| panic!("as planned")))],
        security: Box::new(move |inside| Security {
            authenticator: Arc::new(Everyone),
            authorizer: Arc::new(Everyone),
            impersonation: Arc::new(Everyone),
            admission: admission(inside.reader),
            virtual_resources: Vec::new(),
            front_proxy: None,
        }),
    };
    let api = ApiServer::start(config, Arc::new(store.clone())).await.expect("start");
    Server { api, store }
}

impl Server {
    pub async fn raw(&self, verb: Verb, path: &str, content_type: &'static str, body: String) -> Result<Value, Status> {
        let call = Call {
            user: User::component("test"),
            verb,
            path: path.into(),
            content_type,
            body: Bytes::from(body),
            fence: None,
        };
        let response = self.api.backend().call(call).await?;
        Ok(serde_json::from_slice(&response).expect("JSON"))
    }

    pub async fn get(&self, path: &str) -> Result<Value, Status> {
        self.raw(Verb::Get, path, "application/json", String::new()).await
    }

    pub async fn post(&self, path: &str, object: &Value) -> Result<Value, Status> {
        self.raw(Verb::Post, path, "application/json", object.to_string()).await
    }

    pub async fn put(&self, path: &str, object: &Value) -> Result<Value, Status> {
        self.raw(Verb::Put, path, "application/json", object.to_string()).await
    }

    pub async fn merge(&self, path: &str, patch: &Value) -> Result<Value, Status> {
        self.raw(Verb::Patch, path, "application/merge-patch+json", patch.to_string()).await
    }

    pub async fn delete(&self, path: &str, options: &Value) -> Result<Value, Status> {
        let body = if options.is_null() { String::new() } else { options.to_string() };
        self.raw(Verb::Delete, path, "application/json", body).await
    }

    /// Sends one HTTP/1.1 request. Returns the response's head, and the stream positioned at the body.
    pub async fn http(&self, request: &str) -> (String, BufReader<TcpStream>) {
        let mut stream = TcpStream::connect(self.api.address().expect("listens")).await.expect("connect");
        stream.write_all(request.as_bytes()).await.expect("write");
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(reader.read_line(&mut head).await.expect("read") > 0, "ended in its head: {head}");
        }
        (head, reader)
    }
}
