//! Measures the overhead of one validating webhook: one client creates objects without and with the webhook.

use anyhow::Result;
use bytes::Bytes;
use hyper::Method;
use serde_json::{Value, json};

use super::api::{MAPS, NAMESPACE, Setting};
use super::connection::Connection;
use super::measure::{Row, run_all, timed};
use super::webhook_server::WebhookServer;

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const NAME: &str = "bench";
/// The label key that says what a benchmark object is for.
pub(super) const LABEL: &str = "bench";
/// The label value that makes an object match the benchmark's webhook.
const MATCHED: &str = "asked";

/// Runs the benchmark, and returns the results without and with the webhook.
pub async fn run(setting: &Setting) -> Result<[Row; 2]> {
    let server = WebhookServer::start().await?;
    let connection = &setting.connections[0];
    remove(connection).await;
    let configuration = configuration(&server).to_string();
    connection.post(CONFIGURATIONS, configuration.into()).await?;
    let rows = [
        creates(setting, "create, 1 client", "w", "free").await?,
        creates(setting, "the same, webhook", "x", MATCHED).await?,
    ];
    remove(connection).await;
    Ok(rows)
}

async fn remove(connection: &Connection) {
    let path = format!("{CONFIGURATIONS}/{NAME}");
    // It may not be there.
    let _ = connection.call(Method::DELETE, &path, "", Bytes::new()).await;
}

/// Measures one client that creates objects with the given label.
pub(super) async fn creates(
    setting: &Setting,
    name: &'static str,
    prefix: &'static str,
    label: &'static str,
) -> Result<Row> {
    let operations = setting.args.operations.min(2000);
    let create = move |c: Connection, number: usize| async move {
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": format!("{prefix}{number}"), "labels": {LABEL: label}},
            "data": {"text": "x".repeat(400)},
        });
        c.post(MAPS, object.to_string().into()).await.map(drop)
    };
    let one = &setting.connections[..1];
    let work = run_all(one, 1, operations, create);
    let (latency, elapsed, used) = timed(&setting.args.pid, work).await?;
    let delete = move |c: Connection, number: usize| async move {
        let path = format!("{MAPS}/{prefix}{number}");
        c.call(Method::DELETE, &path, "", Bytes::new()).await.map(drop)
    };
    run_all(&setting.connections, 10, operations, delete).await?;
    Ok(Row { name, operations, elapsed, used, latency: Some(latency), reference: (0.0, 0.0) })
}

fn configuration(server: &WebhookServer) -> Value {
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": NAME},
        "webhooks": [{
            "name": "bench.example.com",
            "clientConfig": server.client_config(""),
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
            "objectSelector": {"matchLabels": {LABEL: MATCHED}},
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}},
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
        }],
    })
}
