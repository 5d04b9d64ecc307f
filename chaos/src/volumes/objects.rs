//! The API objects of the volume workload: the databases, and pods with ephemeral volumes.

use std::path::Path;

use anyhow::Result;
use hyper::Method;
use serde_json::{Value as Json, json};

use super::{CALL_LIMIT, driver};
use crate::baseline::SUB_PATH;
use crate::cluster::Api;
use crate::recovery::SERVE;

pub const IMAGE: &str = "xebec-example:1";
const SIZE: &str = "64Mi";
pub const STATEFUL_SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
pub const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
pub const SCRATCH: &str = "scratch";

/// The shell script that acts as a database. It stores one value per line, so values are missing if the last value differs from the line
/// count. It runs `sync` before it acknowledges a value.
const DATABASE: &str = r#"
say() { echo "$1 $NODE $POD $HOSTNAME $2" >> /journal/log; }
touch /data/values
n=$(wc -l < /data/values)
if [ "$n" = 0 ] || [ "$(tail -n 1 /data/values)" = "$n" ]; then say open "$n"; else say open -; fi
while n=$((n + 1)) && echo "$n" >> /data/values && sync /data/values; do say wrote "$n"; sleep 0.1; done
"#;

/// Returns the environment variables by which to find the processes of this test run's database pods on `node`.
pub fn marks(journal: &Path, node: &str) -> [String; 2] {
    [format!("JOURNAL={}", journal.display()), format!("NODE={node}")]
}

/// Builds a PersistentVolumeClaim of the given storage class, or of the cluster's default class. The claim has no name, because it is used
/// in claim templates, and not every kind of template may have a name.
fn claim(labels: &Json, class: Option<&str>) -> Json {
    let mut claim = json!({
        "metadata": {"labels": labels},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": SIZE}}},
    });
    if let Some(class) = class {
        claim["spec"]["storageClassName"] = class.into();
    }
    claim
}

fn stateful_set(name: &str, journal: &Path, host: &Path, replicas: usize, class: Option<&str>) -> Json {
    let labels = json!({"app": name});
    let mut claim = claim(&labels, class);
    claim["metadata"]["name"] = "data".into();
    let field = |path: &str| json!({"fieldRef": {"fieldPath": path}});
    let database = json!({
        "name": "database", "image": IMAGE, "command": ["sh", "-c", format!("{SERVE}{DATABASE}")],
        "env": [
            {"name": "JOURNAL", "value": journal},
            {"name": "NODE", "valueFrom": field("spec.nodeName")},
            {"name": "POD", "valueFrom": field("metadata.uid")},
        ],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "journal", "mountPath": "/journal"},
            {"name": "host", "mountPath": "/host", "subPath": SUB_PATH}],
    });
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
        "spec": {
            "replicas": replicas, "serviceName": name, "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {
                "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 1,
                "containers": [database],
                "volumes": [{"name": "journal", "hostPath": {"path": journal}}, {"name": "host", "hostPath": {"path": host}}],
            }},
            "volumeClaimTemplates": [claim],
        },
    })
}

/// Returns the label selector of the database pods, and their number in a cluster with `nodes` nodes.
pub fn databases(nodes: usize) -> (String, usize) {
    ("app in (near,far)".to_owned(), 2 * nodes)
}

/// Creates the workloads of the volume test. One StatefulSet has volumes that stay on their nodes, and another has CSI volumes that follow
/// their pods to other nodes. It also creates the Deployment `SCRATCH`, with zero replicas.
pub async fn create(api: &mut Api, journal: &Path, host: &Path, nodes: usize) -> Result<()> {
    let near = stateful_set("near", journal, host, nodes, None);
    let far = stateful_set("far", journal, host, nodes, Some(driver::CLASS));
    let pod = scratch("");
    let labels = &pod["metadata"]["labels"];
    let others = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": SCRATCH},
        "spec": {
            "replicas": 0, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod["spec"]},
        },
    });
    let all = [(STATEFUL_SETS, near), (STATEFUL_SETS, far), (DEPLOYMENTS, others)];
    for (path, object) in all {
        api.ok(Method::POST, path, &object.to_string(), CALL_LIMIT).await?;
    }
    Ok(())
}

/// Returns the manifest of a pod that writes once to its own ephemeral volume.
pub fn scratch(name: &str) -> Json {
    let labels = json!({"app": SCRATCH});
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": labels},
        "spec": {
            "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "c", "image": IMAGE, "command": ["sh", "-c", "date > /data/born && exec sleep 86400"],
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            }],
            "volumes": [{"name": "data", "ephemeral": {"volumeClaimTemplate": claim(&labels, None)}}],
        },
    })
}

/// Returns the name of a [`scratch`] pod's claim.
pub fn claim_of(pod: &str) -> String {
    format!("{pod}-data")
}

pub async fn scale_scratch(api: &mut Api, replicas: u64) -> Result<()> {
    let (path, patch) = (format!("{DEPLOYMENTS}/{SCRATCH}"), json!({"spec": {"replicas": replicas}}).to_string());
    api.ok(Method::PATCH, &path, &patch, CALL_LIMIT).await.map(drop)
}
