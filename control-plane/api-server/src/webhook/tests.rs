//! Calls of real servers on the loopback.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde_json::json;

use super::*;
use crate::reach::tests::open_tunnel;
use crate::testing::Objects;
use crate::testing::hooks::{HookServer, allowed};

const PATIENCE: Duration = Duration::from_secs(10);

fn servers() -> WebhookServers {
    WebhookServers::new(Arc::new(Reach::new(Arc::new(Objects::default()))))
}

async fn post(servers: &WebhookServers, config: &Value) -> Result<Value, String> {
    let body = Bytes::from(json!({"request": {"uid": "u"}}).to_string());
    let reply = servers.at(config).post(body, PATIENCE).await;
    let reply = reply.map_err(|error| error.to_string())?;
    Ok(serde_json::from_slice(&reply.body).expect("JSON"))
}

#[tokio::test]
async fn connections_are_kept_and_shared() {
    let (server, servers) = (HookServer::start(|_| allowed()).await, servers());
    let config = server.client_config();
    let kept = servers.at(&config);
    for _ in 0..5 {
        let answer = post(&servers, &config).await.expect("answered");
        assert_eq!(answer["response"]["uid"], "u");
    }
    assert_eq!(server.connections(), 1);
    assert_eq!(server.paths()[0], "/review?timeout=10s");
    drop(kept);
}

#[tokio::test]
async fn a_server_must_show_a_certificate_that_the_bundle_vouches_for() {
    let (server, other) = (
        HookServer::start(|_| allowed()).await,
        HookServer::start(|_| allowed()).await,
    );
    let mut config = server.client_config();
    let unknown = "x509: certificate signed by unknown authority";
    for bundle in [json!(other.ca_bundle), Value::Null] {
        config["caBundle"] = bundle;
        let refusal = post(&servers(), &config).await.expect_err("not trusted");
        assert!(refusal.contains(unknown), "{refusal}");
    }
    config["caBundle"] = json!(STANDARD.encode("no certificate"));
    let refusal = post(&servers(), &config).await.expect_err("no bundle");
    assert!(
        refusal.contains("unable to load root certificates"),
        "{refusal}"
    );
    assert_eq!(server.connections(), 0);
}

#[tokio::test]
async fn a_service_leads_to_a_ready_endpoint() {
    let server = HookServer::start(|_| allowed()).await;
    let objects = Arc::new(Objects::default());
    let reach = Arc::new(Reach::new(objects.clone()));
    let servers = WebhookServers::new(reach.clone());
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
    assert_eq!(
        empty,
        format!("{head}no endpoints available for service \"hook\"")
    );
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
    open_tunnel(&reach, "far", StatusCode::OK, Some(server.address)).await;
    call().await.expect("answered");
}

#[tokio::test]
async fn what_is_wrong_is_told() {
    let none = post(&servers(), &json!({})).await.expect_err("no place");
    assert_eq!(
        none,
        "webhook configuration must have either service or URL"
    );
    let address = format!("127.0.0.1:{}", free_port::free_port().expect("a port"));
    let config = json!({"url": format!("https://{address}/x")});
    let refused = post(&servers(), &config)
        .await
        .expect_err("nobody is there");
    let expect = format!("dial tcp {address}: connect: connection refused");
    assert!(refused.ends_with(&expect), "{refused}");
    let silent = HookServer::start(|_| Value::Null).await;
    let config = silent.client_config();
    let servers = servers();
    let server = servers.at(&config);
    let call = server.post(Bytes::from("{}"), Duration::from_millis(50));
    let late = call.await.expect_err("no answer").to_string();
    assert!(late.ends_with(": context deadline exceeded"), "{late}");
}
