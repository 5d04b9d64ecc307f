//! Tests the webhook client against real servers on loopback.

use api_client::fake::Objects;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fake_servers::{HookServer, allowed};
use http::StatusCode;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

fn servers() -> WebhookServers {
    behind(ProxySettings::default())
}

fn behind(proxy: ProxySettings) -> WebhookServers {
    WebhookServers::behind(proxy, Arc::new(Dialer::new(Arc::new(Objects::default()))), Features::NEWEST)
}

async fn post(servers: &WebhookServers, config: &Value) -> Result<Value, String> {
    let body = Bytes::from(json!({"request": {"uid": "u"}}).to_string());
    let reply = servers.at(config).post(body, CALL_TIMEOUT).await;
    let reply = reply.map_err(|error| error.to_string())?;
    Ok(serde_json::from_slice(&reply.body).expect("JSON"))
}

#[tokio::test]
async fn webhook_connections_are_reused_and_shared() {
    let (server, servers) = (HookServer::start(|_| allowed()).await, servers());
    let config = server.client_config();
    let kept = servers.at(&config);
    for _ in 0..5 {
        let review = post(&servers, &config).await.expect("a response");
        assert_eq!(review["response"]["uid"], "u");
    }
    assert_eq!(server.connections(), 1);
    assert_eq!(server.paths()[0], "/review?timeout=10s");
    drop(kept);
}

#[tokio::test]
async fn webhook_server_must_present_a_certificate_signed_by_its_configured_ca_bundle() {
    let (server, other) = (HookServer::start(|_| allowed()).await, HookServer::start(|_| allowed()).await);
    let mut config = server.client_config();
    let unknown = "x509: certificate signed by unknown authority";
    for bundle in [json!(other.ca_bundle), Value::Null] {
        config["caBundle"] = bundle;
        let error = post(&servers(), &config).await.expect_err("not trusted");
        assert!(error.contains(unknown), "{error}");
    }
    config["caBundle"] = json!(STANDARD.encode("no certificate"));
    let error = post(&servers(), &config).await.expect_err("no bundle");
    assert!(error.contains("unable to load root certificates"), "{error}");
    assert_eq!(server.connections(), 0);
}

#[tokio::test]
async fn failure_of_a_webhook_expires_once_its_server_accepts_connections() {
    let server = HookServer::start(|_| allowed()).await;
    let wait = async || {
        tokio::time::pause();
        tokio::time::advance(LastFailure::REPORTED_FOR / 2).await;
        tokio::time::resume();
    };
    let failure = LastFailure::default();
    failure.set("refused".into());
    wait().await;
    servers().at(&server.client_config()).renew_failure(&failure).await;
    wait().await;
    assert_eq!(failure.recent_cause(), None);
}

#[tokio::test]
async fn webhook_service_reference_resolves_to_a_ready_endpoint() {
    let server = HookServer::start(|_| allowed()).await;
    let objects = Arc::new(Objects::default());
    let dialer = Arc::new(Dialer::new(objects.clone()));
    let servers = WebhookServers::new(dialer.clone(), Features::NEWEST);
    let service = json!({"namespace": "default", "name": "hook", "port": 8443, "path": "/x"});
    let config = json!({"service": service, "caBundle": server.ca_bundle});
    let call = async || post(&servers, &config).await;
    let head = "Post \"https://hook.default.svc:8443/x?timeout=10s\": ";
    let missing = call().await.expect_err("no Service");
    assert_eq!(missing, format!("{head}service \"hook\" not found"));
    let metadata = json!({"namespace": "default", "name": "hook"});
    let ports = json!([{"name": "https", "port": 8443}]);
    let object = json!({"metadata": metadata, "spec": {"ports": ports}});
    objects.put("", "services", object);
    let empty = call().await.expect_err("no endpoints");
    assert_eq!(empty, format!("{head}no endpoints available for service \"hook\""));
    let pod = json!({
        "metadata": {"namespace": "default", "name": "p"},
        "spec": {"nodeName": "far"}, "status": {"podIP": "10.42.7.2"},
    });
    objects.put("", "pods", pod);
    let target = json!({"kind": "Pod", "namespace": "default", "name": "p"});
    let slice = json!({
        "metadata": {"namespace": "default", "name": "hook-1", "labels": {"kubernetes.io/service-name": "hook"}},
        "ports": [{"name": "https", "port": 9443}],
        "endpoints": [
            {"addresses": ["10.42.7.1"], "conditions": {"ready": false}},
            {"addresses": ["10.42.7.2"], "conditions": {"ready": true}, "targetRef": target},
        ],
    });
    objects.put("discovery.k8s.io", "endpointslices", slice);
    dialer.add_tunnel("far", fake_servers::tunnel(StatusCode::OK, Some(server.address)).await);
    call().await.expect("a response");
}

#[tokio::test]
async fn sequential_webhook_calls_are_spread_over_the_endpoints_of_the_service() {
    let server = HookServer::start(|_| allowed()).await;
    let objects = Arc::new(Objects::default());
    let dialer = Arc::new(Dialer::new(objects.clone()));
    let in_default =
        |name: &str| json!({"namespace": "default", "name": name, "labels": {"kubernetes.io/service-name": "hook"}});
    objects.put("", "services", json!({"metadata": in_default("hook"), "spec": {"ports": [{"port": 443}]}}));
    let endpoints = [("a", "10.42.7.1"), ("b", "10.42.7.2")].map(|(name, address)| {
        let pod = json!({"metadata": in_default(name), "spec": {"nodeName": "far"}, "status": {"podIP": address}});
        objects.put("", "pods", pod);
        json!({"addresses": [address], "targetRef": {"kind": "Pod", "namespace": "default", "name": name}})
    });
    let slice = json!({"metadata": in_default("hook-1"), "ports": [{"port": 9443}], "endpoints": endpoints});
    objects.put("discovery.k8s.io", "endpointslices", slice);
    dialer.add_tunnel("far", fake_servers::tunnel(StatusCode::OK, Some(server.address)).await);
    let servers = WebhookServers::new(dialer, Features::NEWEST);
    let config = json!({"service": {"namespace": "default", "name": "hook"}, "caBundle": server.ca_bundle});
    let _kept = servers.at(&config);
    // Both endpoints lead to the one server, which sees a connection for each. The chance to miss one is 2^-63.
    for _ in 0..64 {
        post(&servers, &config).await.expect("a response");
    }
    assert!((2..32).contains(&server.connections()), "{}", server.connections());
}

#[tokio::test]
async fn webhook_redirects_resend_the_admission_review_and_are_limited_in_number() {
    let (server, other) = (HookServer::start(|_| allowed()).await, HookServer::start(|_| allowed()).await);
    let bundle = [&server, &other].map(|s| STANDARD.decode(&s.ca_bundle).expect("base64"));
    let at = |path: &str| {
        let url = format!("https://{}{path}", server.address);
        json!({"url": url, "caBundle": STANDARD.encode(bundle.concat())})
    };
    for path in ["/moved/moved/x".to_owned(), format!("/moved//{}/y", other.address)] {
        let review = post(&servers(), &at(&path)).await.expect("a response");
        assert_eq!(review["response"]["uid"], "u");
    }
    assert_eq!(other.paths(), ["/y"]);
    let endless = post(&servers(), &at(&("/moved".repeat(10) + "/x"))).await;
    assert!(endless.expect_err("too many").ends_with("stopped after 10 redirects"));
}

#[tokio::test]
async fn webhook_url_is_reached_through_the_https_proxy() {
    let server = HookServer::start(|_| allowed()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let servers = behind(ProxySettings {
        http_proxy: String::new(),
        https_proxy: format!("http://me:secret@{}", listener.local_addr().expect("address")),
        no_proxy: String::new(),
    });
    let address = server.address;
    tokio::spawn(async move {
        for status in ["403 Forbidden", "200 OK"] {
            let mut client = BufReader::new(listener.accept().await.expect("a client").0);
            let mut head = String::new();
            while client.read_line(&mut head).await.expect("a line") > 2 {}
            assert!(head.starts_with("CONNECT hook.default.svc:443 "), "{head}");
            assert!(head.contains(&STANDARD.encode("me:secret")), "{head}");
            let response = format!("HTTP/1.1 {status}\r\n\r\n");
            client.write_all(response.as_bytes()).await.expect("written");
            if status == "200 OK" {
                let mut server = TcpStream::connect(address).await.expect("the webhook");
                copy_bidirectional(&mut client, &mut server).await.ok();
            }
        }
    });
    let config = json!({"url": "https://hook.default.svc/x", "caBundle": server.ca_bundle});
    let status_error = post(&servers, &config).await.expect_err("refused");
    assert!(status_error.contains("CONNECT with 403 Forbidden"), "{status_error}");
    post(&servers, &config).await.expect("a response");
}

#[tokio::test]
async fn webhook_call_errors_name_their_cause() {
    let none = post(&servers(), &json!({})).await.expect_err("no URL");
    assert_eq!(none, "webhook configuration must have either service or URL");
    let address = format!("127.0.0.1:{}", testbed_core::free_port().expect("a port"));
    let config = json!({"url": format!("https://{address}/x")});
    let status_error = post(&servers(), &config).await.expect_err("nobody is there");
    let expect = format!("dial tcp {address}: connect: connection refused");
    assert!(status_error.ends_with(&expect), "{status_error}");
    let silent = HookServer::start(|_| Value::Null).await;
    let config = silent.client_config();
    let servers = servers();
    let server = servers.at(&config);
    let call = server.post(Bytes::from("{}"), Duration::from_millis(50));
    let late = call.await.expect_err("no response").to_string();
    assert!(late.ends_with(": context deadline exceeded"), "{late}");
}
