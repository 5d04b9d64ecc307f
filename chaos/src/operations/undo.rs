//! A procedure that simulates a mistake: it deletes a namespace, restarts a master, and checks that `xebec undo` restores the objects as
//! they were.

use anyhow::{Result, ensure};
use hyper::Method;
use serde_json::{Value as Json, json};
use testbed::until;

use super::{CALL_LIMIT, Operator, SETTLE_LIMIT, get, list};
use crate::cluster::Api;
use crate::volumes::IMAGE;

const NAMESPACES: &str = "/api/v1/namespaces";
/// The name of the namespace that the test deletes, and of each object in it. Every round of the test reuses the name, so `xebec undo` must
/// find the most recent deletion.
const NAME: &str = "mistake";

/// Returns the objects to delete and recover, each with the path of its collection.
fn objects() -> [(&'static str, Json); 4] {
    let (metadata, labels) = (json!({"name": NAME}), json!({"app": NAME}));
    let pod = json!({"metadata": {"labels": labels}, "spec": {
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": NAME, "image": IMAGE, "command": ["sleep", "3600"]}],
    }});
    [
        (NAMESPACES, json!({"metadata": metadata})),
        ("/api/v1/namespaces/mistake/secrets", json!({"metadata": metadata, "stringData": labels})),
        (
            "/api/v1/namespaces/mistake/services",
            json!({"metadata": metadata, "spec": {"selector": labels, "ports": [{"port": 80}]}}),
        ),
        (
            "/apis/apps/v1/namespaces/mistake/deployments",
            json!({"metadata": metadata, "spec": {"selector": {"matchLabels": labels}, "template": pod}}),
        ),
    ]
}

impl Operator {
    pub(super) async fn undo(&mut self, master: usize) -> Result<()> {
        let mut api = self.cluster.api(master)?;
        for (path, object) in objects() {
            api.ok(Method::POST, path, &object.to_string(), CALL_LIMIT).await?;
        }
        let before = until(SETTLE_LIMIT, async || read_running(&mut api).await).await?;
        delete(&mut api).await?;
        self.cluster.members[master].kill().await?;
        self.cluster.start_member(master)?;
        self.cluster.await_voters().await?;
        self.cluster.xebec(master, &["undo", "namespace/mistake", "--yes"]).await?;
        let after = until(SETTLE_LIMIT, async || read_running(&mut api).await).await?;
        ensure!(before == after, "the objects were {before}, and are {after}");
        delete(&mut api).await
    }
}

/// Reads the test's objects, and returns the UID, `spec` and `data` of each, which an undo must preserve. Fails unless the test's namespace
/// has exactly one pod, and that pod is running.
async fn read_running(api: &mut Api) -> Result<Json> {
    let pods = list(api, "/api/v1/namespaces/mistake/pods").await?;
    ensure!(matches!(&pods[..], [pod] if pod["status"]["phase"] == "Running"), "the pods are {pods:?}");
    let mut all = Vec::new();
    for (path, _) in objects() {
        let object = get(api, &format!("{path}/{NAME}")).await?;
        all.push(json!([object["metadata"]["uid"], object["spec"], object["data"]]));
    }
    Ok(all.into())
}

async fn delete(api: &mut Api) -> Result<()> {
    api.ok(Method::DELETE, &format!("{NAMESPACES}/{NAME}"), "", CALL_LIMIT).await?;
    until(SETTLE_LIMIT, async || {
        let all = list(api, NAMESPACES).await?;
        ensure!(all.iter().all(|one| one["metadata"]["name"] != NAME), "the namespace is not deleted");
        Ok(())
    })
    .await
}
