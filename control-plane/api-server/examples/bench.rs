//! Benchmarks the API server's own cost per operation, without HTTP, TLS and disk: the whole pipeline over an in-memory store.
//!
//! Run it with `cargo run --release -p api-server --example bench`. It prints operations per second for one caller and for many, and the
//! process's CPU time per operation. Arguments select benchmarks by name, such as `-- create delete`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use admission::DefaultTolerations;
use api_client::{Backend, Call, RawEvent, User, Verb};
use api_machinery::Status;
use api_server::{ApiServer, Config, MemoryStore, Security, SecurityConfig, SecurityParts, Settings};
use auth::{Authenticator, Authorizer, Decision, Impersonation, PeerCertificates, RequestInfo, UserInfo};
use bytes::Bytes;
use dyn_async::dyn_async;
use futures::StreamExt;
use http::HeaderMap;
use pki::{Pki, PkiConfig, PkiError};

/// The number of ConfigMaps that are written and read.
const OBJECTS: usize = 10_000;
/// The number of concurrent callers.
const CALLERS: usize = 50;
/// The number of in-process watchers that receive every change.
const WATCHERS: usize = 100;
const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";
const MAPS: &str = "/api/v1/namespaces/bench/configmaps";

struct Everyone;

#[dyn_async]
impl Authenticator for Everyone {
    async fn authenticate(
        &self,
        _: &HeaderMap,
        _: Option<&PeerCertificates>,
        _: &RequestInfo,
    ) -> Result<Option<UserInfo>, Status> {
        Ok(Some(UserInfo::default()))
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

/// CPU time of this process, user and system.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
    let ticks: u64 = [11, 12].iter().filter_map(|i| fields.get(*i)?.parse::<u64>().ok()).sum();
    // The kernel's unit for user space is a hundredth of a second.
    Duration::from_millis(ticks * 10)
}

async fn call(backend: &Arc<dyn Backend>, verb: Verb, path: String, content_type: &'static str, body: String) {
    let user = User::component("bench");
    let call = Call { user, verb, path, content_type, body: Bytes::from(body), fence: None };
    if let Err(status) = backend.call(call).await {
        eprintln!("{}", status.message);
    }
}

async fn measure<F, T>(name: &str, count: usize, operation: F)
where
    F: Fn(usize) -> T,
    T: Future<Output = ()>,
{
    let chosen: Vec<String> = std::env::args().skip(1).collect();
    if !chosen.is_empty() && name != "create" && !chosen.iter().any(|chosen| chosen == name) {
        return;
    }
    let (start, cpu) = (Instant::now(), cpu_time());
    futures::stream::iter(0..count).for_each_concurrent(CALLERS, operation).await;
    let (took, cpu) = (start.elapsed(), cpu_time() - cpu);
    let rate = count as f64 / took.as_secs_f64();
    let each = cpu.as_secs_f64() * 1e6 / count as f64;
    println!("{name:<24} {rate:>10.0}/s {each:>10.1} us of CPU each");
}

/// Builds the benchmark's security setup: the cluster's real admission plugins, and callers who may do everything.
fn security() -> Result<SecurityParts, PkiError> {
    let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let folder = std::env::temp_dir().join(format!("api-server-bench-{}", std::process::id()));
    let config = PkiConfig {
        node_name: "bench".into(),
        advertise_address: address,
        service_address: address,
        cluster_domain: "cluster.local".into(),
        tls_sans: Vec::new(),
    };
    let pki = Pki::load_or_create(&folder, &config);
    // What the certificates are needed for is in memory now.
    let _ = std::fs::remove_dir_all(&folder);
    let config = SecurityConfig {
        cluster_domain: config.cluster_domain,
        server_url: "https://127.0.0.1:6443".into(),
        options: Default::default(),
        default_tolerations: DefaultTolerations::default(),
    };
    SecurityParts::new(&pki?, config)
}

fn config(parts: SecurityParts) -> Config {
    Config {
        listen: None,
        tls: None,
        kubelet_tls: None,
        encryption_key: None,
        audit: None,
        settings: Settings {
            inflight: Default::default(),
            request_timeout: api_server::DEFAULT_REQUEST_TIMEOUT,
            advertise_address: SocketAddr::from(([192, 0, 2, 1], 6443)),
            service_cidr: (IpAddr::V4(Ipv4Addr::new(10, 43, 0, 0)), 16),
            service_ranges: Default::default(),
            version: "v1.36.0".into(),
            commit: String::new(),
        },
        extensions: Vec::new(),
        health: Default::default(),
        documents: Vec::new(),
        security: Box::new(|inside| Security {
            authenticator: Arc::new(Everyone),
            authorizer: Arc::new(Everyone),
            impersonation: Arc::new(Everyone),
            ..parts.build(inside)
        }),
    }
}

/// Measures updates that many watchers receive.
async fn fan_out(
    backend: &Arc<dyn Backend>,
    object: &impl Fn(usize, &str) -> String,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut watches = Vec::new();
    for _ in 0..WATCHERS {
        let mut events = backend.watch("", "configmaps").map_err(|s| s.message)?;
        watches.push(tokio::spawn(async move {
            let mut left = 1000;
            while left > 0 {
                if let Some(RawEvent::Applied { json }) = events.next().await {
                    left -= usize::from(memchr::memmem::find(&json, b"\"n\":\"4\"").is_some());
                }
            }
        }));
    }
    measure("update, 100 watchers", 1000, |i| call(backend, Verb::Put, format!("{MAPS}/m{i}"), JSON, object(i, "4")))
        .await;
    for watch in watches {
        watch.await?;
    }
    Ok(())
}

/// Measures lists whose selectors examine every object and match none.
async fn select(backend: &Arc<dyn Backend>) {
    measure("label", OBJECTS, |i| {
        call(
            backend,
            Verb::Patch,
            format!("{MAPS}/m{i}"),
            MERGE,
            format!(r#"{{"metadata":{{"labels":{{"app":"web-{i}","tier":"front"}}}}}}"#),
        )
    })
    .await;
    let values: Vec<String> = (0..5000).map(|i| format!("v{i}")).collect();
    let terms: Vec<String> = (0..999).map(|i| format!("app!=v{i}")).collect();
    let selectors = [
        ("by one label", "app=web".to_owned()),
        ("by 5,000 values", format!("app in ({})", values.join(","))),
        ("by 1,000 terms", format!("{},!tier", terms.join(","))),
    ];
    for (name, selector) in &selectors {
        let selector = selector.replace('=', "%3D").replace(' ', "+");
        measure(name, 200, |_| {
            let path = format!("{MAPS}?labelSelector={selector}");
            call(backend, Verb::Get, path, JSON, String::new())
        })
        .await;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let server = ApiServer::start(config(security()?), Arc::new(MemoryStore::default())).await?;
    let backend = &server.backend();
    let namespace = r#"{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"bench"}}"#;
    let namespaces = "/api/v1/namespaces".to_owned();
    call(backend, Verb::Post, namespaces, JSON, namespace.into()).await;
    let data = "x".repeat(400);
    let object = |i: usize, text: &str| {
        format!(
            r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"m{i}"}},"data":{{"k":"{data}","n":"{text}"}}}}"#
        )
    };
    measure("create", OBJECTS, |i| call(backend, Verb::Post, MAPS.into(), JSON, object(i, "1"))).await;
    measure("get", OBJECTS * 5, |i| call(backend, Verb::Get, format!("{MAPS}/m{}", i % OBJECTS), JSON, String::new()))
        .await;
    measure("update", OBJECTS, |i| call(backend, Verb::Put, format!("{MAPS}/m{i}"), JSON, object(i, "2"))).await;
    measure("merge patch", OBJECTS, |i| {
        call(backend, Verb::Patch, format!("{MAPS}/m{i}"), MERGE, r#"{"data":{"n":"3"}}"#.into())
    })
    .await;
    measure("list of 10,000", 50, |_| call(backend, Verb::Get, MAPS.into(), JSON, String::new())).await;
    if std::env::args().len() == 1 {
        select(backend).await;
        fan_out(backend, &object).await?;
    }
    measure("delete", OBJECTS, |i| call(backend, Verb::Delete, format!("{MAPS}/m{i}"), JSON, String::new())).await;
    server.shutdown().await;
    Ok(())
}
