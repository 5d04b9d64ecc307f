//! Tests that a node, a rollout and a second tenant of the same priority level keep working while one tenant floods the server, stalls its
//! requests or sends expensive objects.
//!
//! The tests do not measure waiting times. For stalls, they open more stalled requests than there are seats, and check that these hold no
//! seat. For floods, they count how many of the flooding tenant's requests overtake another client's request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::{Value, json};
use tests::{Cluster, contains, eventually_async};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::WAIT_TIMEOUT;
use crate::raw_client::{Client, read};

type User = &'static [(&'static str, &'static str)];

const NOISY: User = &[("impersonate-user", "system:serviceaccount:default:noisy")];
const QUIET: User = &[("impersonate-user", "system:serviceaccount:default:quiet")];
const NODE: User = &[("impersonate-user", "system:node:n"), ("impersonate-group", "system:nodes")];
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const FLOW: &str = r#"{flow_schema="service-accounts",priority_level="workload-low"}"#;
/// The number of concurrent requests with which one tenant floods the API server. It is many times the server's concurrency limit (its
/// seats).
const CROWD: usize = 150;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_requests_hold_no_priority_and_fairness_seat() -> Result<()> {
    let server = Server::start().await?;
    let mut uploads = Vec::new();
    for _ in 0..CROWD {
        let mut connection = server.client.connect("http/1.1").await?;
        let user = NOISY[0].1;
        let head =
            format!("POST {MAPS} HTTP/1.1\r\nhost: a\r\nimpersonate-user: {user}\r\ncontent-length: 99\r\n\r\n{{");
        connection.write_all(head.as_bytes()).await?;
        connection.flush().await?;
        uploads.push(connection);
    }
    // It accepts nothing, so every call hangs in its handshake.
    let silent = TcpListener::bind("127.0.0.1:0").await?;
    let config = json!({"url": format!("https://{}/", silent.local_addr()?)});
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": config});
    server.define(json!({"type": "object"}), json!({"strategy": "Webhook", "webhook": webhook})).await?;
    let webhooks = json!({"metadata": {"name": "w"}, "webhooks": [{
        "name": "w.example.com", "clientConfig": config, "timeoutSeconds": 30, "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "rules": [{"operations": ["CREATE"], "apiGroups": ["example.com"], "apiVersions": ["v1"], "resources": ["widgets"]}],
        "matchPolicy": "Exact",
    }]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    server.create(&[], path, &webhooks).await?;
    for (version, hangs) in [("v1", "admission"), ("v2", "conversion")] {
        let crowd = server.crowd(20, &widgets(version), &widget(version, json!({}))).await?;
        server.shows(&[("current_executing_requests", 20), ("current_executing_seats", 0)]).await.context(hangs)?;
        server.others_go_on(hangs, &crowd.1).await?;
        drop(crowd);
        server.shows(&[("current_executing_requests", 0)]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_clients_are_served_ahead_of_a_flood_of_cheap_or_expensive_writes() -> Result<()> {
    let server = Server::start().await?;
    let numbers = json!({
        "type": "array", "maxItems": 300, "items": {"type": "integer"},
        "x-kubernetes-validations": [{"rule": "self.all(a, self.all(b, a + b >= 0))"}],
    });
    server.define(numbers, json!({"strategy": "None"})).await?;
    for (name, path, object) in [
        ("cheap", MAPS.to_owned(), json!({"metadata": {"generateName": "m"}})),
        ("costly", widgets("v1"), widget("v1", vec![1; 300].into())),
    ] {
        server.create(NOISY, &path, &object).await?;
        let (_crowd, served) = server.crowd(CROWD, &path, &object).await?;
        eventually_async("the flood has begun", WAIT_TIMEOUT, || async {
            ensure!(served.load(Ordering::Relaxed) > 0);
            Ok(())
        })
        .await?;
        let overtaken = server.others_go_on(name, &served).await?;
        eprintln!("{name}: {overtaken} writes of the flood during one of another");
        // In order of arrival it would be the whole crowd.
        ensure!(overtaken < CROWD / 2, "{name}: {overtaken}");
    }
    Ok(())
}

fn widgets(version: &str) -> String {
    format!("/apis/example.com/{version}/namespaces/default/widgets")
}

fn widget(version: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("example.com/{version}"), "kind": "Widget", "metadata": {"generateName": "w"}, "spec": spec})
}

/// A test API server whose API Priority and Fairness limit is ten seats, which is ten concurrent requests.
struct Server {
    client: Client,
    _cluster: Cluster,
}

impl Server {
    async fn start() -> Result<Self> {
        let cluster = Cluster::control_plane_and(&["--max-requests-inflight=5", "--max-mutating-requests-inflight=5"])?;
        let grant = "create rolebinding tenants --clusterrole=cluster-admin --group=system:serviceaccounts:default";
        cluster.kubectl()?.run(grant)?;
        let server = Self { client: Client::of(&cluster).await?, _cluster: cluster };
        let object = json!({"metadata": {"name": "n"}});
        for (user, path) in [(NODE, LEASES), (QUIET, MAPS)] {
            eventually_async(path, WAIT_TIMEOUT, || server.create(user, path, &object)).await?;
        }
        Ok(server)
    }

    async fn create(&self, user: User, path: &str, object: &Value) -> Result<()> {
        let reply = self.client.call(Method::POST, path, user, object.to_string()).await?;
        ensure!(reply.status == 201, "{path}: {reply:?}");
        Ok(())
    }

    async fn get(&self, path: &str) -> Result<String> {
        let reply = self.client.call(Method::GET, path, &[], "").await?;
        ensure!(reply.status == 200, "{path}: {reply:?}");
        Ok(String::from_utf8(reply.body.into())?)
    }

    async fn define(&self, spec: Value, conversion: Value) -> Result<()> {
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
        let versions =
            ["v1", "v2"].map(|name| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema}));
        let crd = json!({"metadata": {"name": "widgets.example.com"}, "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
            "versions": versions, "conversion": conversion,
        }});
        self.create(&[], "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &crd).await?;
        let path = widgets("v1");
        eventually_async("widgets are served", WAIT_TIMEOUT, || self.get(&path)).await?;
        Ok(())
    }

    /// Waits until the API Priority and Fairness gauges of the tenants' flow schema have the values in `gauges`.
    async fn shows(&self, gauges: &[(&str, usize)]) -> Result<()> {
        eventually_async("flow control shows it", WAIT_TIMEOUT, || async {
            let metrics = self.get("/metrics").await?;
            let lines = metrics.split_inclusive('\n');
            let own: String = lines.filter(|line| line.contains(FLOW)).collect();
            gauges.iter().try_for_each(|(name, value)| contains(&own, &format!("{name}{FLOW} {value}\n")))
        })
        .await
    }

    /// Floods the API server as one tenant: it creates objects without pause on `size` connections, until the returned tasks are dropped.
    /// Also returns a counter of the created objects.
    async fn crowd(&self, size: usize, path: &str, object: &Value) -> Result<(JoinSet<Result<()>>, Arc<AtomicUsize>)> {
        let request = Client::request(Method::POST, path, NOISY, object.to_string())?;
        let (mut tasks, served, mut senders) = (JoinSet::new(), Arc::<AtomicUsize>::default(), Vec::new());
        for _ in 0..size {
            senders.push(self.client.http1().await?);
        }
        for mut sender in senders {
            let (request, served) = (request.clone(), served.clone());
            tasks.spawn(async move {
                loop {
                    sender.ready().await?;
                    let reply = read(sender.send_request(request.clone()).await?).await?;
                    served.fetch_add(usize::from(reply.status == 201), Ordering::Relaxed);
                }
            });
        }
        Ok((tasks, served))
    }

    /// Measures how much a flood of requests delays two other clients: a node that renews its Lease, and another tenant that writes. The
    /// delay is the number of flood requests that are `served` during one such request. For each client it takes the minimum of several
    /// attempts, because a busy machine only increases the number. Returns the larger of the two results.
    async fn others_go_on(&self, name: &str, served: &AtomicUsize) -> Result<usize> {
        let labels = json!({"app": name});
        let deployment = json!({"metadata": {"name": name}, "spec": {"replicas": 3, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]},
        }}});
        self.create(QUIET, DEPLOYMENTS, &deployment).await?;
        eventually_async("the Deployment has its pods", WAIT_TIMEOUT, || async {
            contains(&self.get(&format!("{DEPLOYMENTS}/{name}")).await?, "\"updatedReplicas\":3")
        })
        .await?;
        let (mut sender, mut worst) = (self.client.http1().await?, 0);
        for (user, path) in [(NODE, LEASES), (QUIET, MAPS)] {
            let headers = [user, &[("content-type", "application/merge-patch+json")]].concat();
            let mut least = usize::MAX;
            for number in 0..10 {
                let patch = json!({"metadata": {"labels": {name: number.to_string()}}}).to_string();
                let request = Client::request(Method::PATCH, &format!("{path}/n"), &headers, patch)?;
                sender.ready().await?;
                let before = served.load(Ordering::Relaxed);
                let reply = read(sender.send_request(request).await?).await?;
                ensure!(reply.status == 200, "{name}: {path}: {reply:?}");
                least = least.min(served.load(Ordering::Relaxed) - before);
            }
            worst = worst.max(least);
        }
        Ok(worst)
    }
}
