//! The test application: an add-on with one pod, which serves a file from its local volume over HTTP. Clients reach it at an address from
//! the load balancer's pool.

use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::{Value as Json, json};
use testbed::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{CALL_LIMIT, SETTLE_LIMIT, get};
use crate::cluster::Cluster;
use crate::volumes::IMAGE;

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
/// The pod's script, which stores a random ID in the volume once and serves it. A volume that was replaced by an empty one gets a different
/// ID.
const SERVE: &str = "[ -s /data/id ] || cat /proc/sys/kernel/random/uuid >/data/id; exec httpd -f -p 8080 -h /data";

fn manifest() -> Json {
    let metadata = json!({"name": "shop", "namespace": "shop"});
    let labels = json!({"app": "shop"});
    let pod = json!({"metadata": {"labels": labels}, "spec": {
        "containers": [{
            "name": "shop", "image": IMAGE, "command": ["sh", "-c", SERVE],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "shop"}}],
    }});
    json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}},
        {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {"password": "c2hvcA=="}},
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata,
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}}},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata,
            "spec": {"type": "LoadBalancer", "selector": labels, "ports": [{"port": 80, "targetPort": 8080}]}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata,
            "spec": {"selector": {"matchLabels": labels}, "template": pod}},
    ]})
}

/// Installs the test application by writing its add-on manifest on each master that lacks it, as configuration management would. Waits
/// until the application responds.
pub async fn install(cluster: &Cluster) -> Result<()> {
    for master in cluster.serving() {
        let file = cluster.members[master].data().join("server/manifests/shop.json");
        if !file.exists() {
            std::fs::write(&file, manifest().to_string())
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
    }
    until(SETTLE_LIMIT, async || volume_data(cluster).await).await.map(drop)
}

/// Returns the volume's data, as a client outside the cluster reads it from the application.
pub async fn volume_data(cluster: &Cluster) -> Result<String> {
    let read = async {
        let mut stream = TcpStream::connect((cluster.network.pool_address(), 80)).await?;
        stream.write_all(b"GET /id HTTP/1.0\r\n\r\n").await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (head, body) = response.split_once("\r\n\r\n").context("no body")?;
        ensure!(head.contains(" 200 "), "{head}");
        Ok(body.to_owned())
    };
    let read = tokio::time::timeout(CALL_LIMIT, read).await;
    read.unwrap_or_else(|elapsed| Err(elapsed.into())).context("the application does not respond at the pool's address")
}

/// Runs a Job that calls the application by name. It needs controllers, scheduler, node, tokens, DNS and the service proxy.
pub async fn run_job(cluster: &Cluster) -> Result<()> {
    let script = "until timeout 10 wget -q -O- http://shop.shop.svc.cluster.local/id; do sleep 1; done";
    let job = json!({"metadata": {"generateName": "probe-"}, "spec": {"template": {"spec": {
        "restartPolicy": "Never",
        "containers": [{"name": "probe", "image": IMAGE, "command": ["sh", "-c", script]}],
    }}}});
    let mut api = cluster.api(0)?;
    let create = async || api.ok(Method::POST, JOBS, &job.to_string(), CALL_LIMIT).await;
    let job: Json = serde_json::from_slice(&until(SETTLE_LIMIT, create).await?)?;
    let name = job["metadata"]["name"].as_str().context("a name")?;
    let path = format!("{JOBS}/{name}");
    until(SETTLE_LIMIT, async || {
        let status = &get(&mut api, &path).await?["status"];
        ensure!(status["succeeded"] == 1, "a new Job does not complete: {status}");
        Ok(())
    })
    .await?;
    let path = format!("{path}?propagationPolicy=Background");
    let delete = async || api.call(Method::DELETE, &path, "", CALL_LIMIT).await;
    until(SETTLE_LIMIT, delete).await.map(drop)
}
