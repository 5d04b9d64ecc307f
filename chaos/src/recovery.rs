//! Checks that a cluster with nodes works: a new pod starts on each node, and every pod reaches every pod, Service and DNS name.
//!
//! The probes are real packets. They are sent from each pod's own namespaces, which are entered from outside, so that the API is not
//! involved.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use hyper::Method;
use serde_json::{Value as Json, json};
use testbed::{output_async, processes, until};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::check::recovery::RECOVERY_LIMIT;
use crate::cluster::{Api, Cluster, Member};
use crate::history::Recovery;
use crate::volumes::{IMAGE, asked, databases};

const NAMESPACE: &str = "recovery";
pub const OBJECTS: &str = "/api/v1/namespaces/recovery";
/// The name of the DaemonSet whose pods run throughout the faults, and of its Service.
const PEERS: &str = "peers";
const CALL_LIMIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The command that each probe pod runs first: an HTTP server on port 8080.
pub const SERVE: &str = "httpd -p 8080 -h /var/www";

/// A script that prints the targets that it cannot reach. Its arguments are addresses of pods and Services, and DNS names.
const PROBE_SCRIPT: &str = r#"
for target; do (timeout 3 wget -qO /dev/null "http://$target:8080/" 2>/dev/null || echo "$target") & done
(timeout 3 nc "$API" 443 </dev/null >/dev/null 2>&1 || echo "the Service kubernetes") &
wait
"#;

/// Creates the pods and the Service that run throughout the faults, and waits until the cluster works for the first time.
pub async fn start(cluster: &Cluster) -> Result<()> {
    let mut template = pod(PEERS);
    // Their mounts would count as left over at the end.
    template["spec"]["automountServiceAccountToken"] = false.into();
    // For the fault `hung-mount`.
    template["spec"]["volumes"] = json!([{"name": "bucket", "emptyDir": {"sizeLimit": "1Mi"}}]);
    template["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "bucket", "mountPath": "/bucket"}]);
    let daemon_set = json!({
        "metadata": {"name": PEERS},
        "spec": {"selector": {"matchLabels": {"app": PEERS}}, "template": template},
    });
    let daemon_sets = format!("/apis/apps/v1/namespaces/{NAMESPACE}/daemonsets");
    let mut api = cluster.api(0)?;
    let namespace = json!({"metadata": {"name": NAMESPACE}});
    create(&mut api, "/api/v1/namespaces", &namespace).await?;
    create(&mut api, &daemon_sets, &daemon_set).await?;
    create(&mut api, &format!("{OBJECTS}/services"), &service(PEERS)).await?;
    let works = until(2 * RECOVERY_LIMIT, async || works(cluster, 0, "first").await);
    works.await.context("before the first fault")?;
    remove(cluster, "first").await
}

/// Waits until the cluster works again after a set of faults. `at` is the time at which the faults ended, measured from `start`. Processes
/// that exit are restarted, but nothing else is repaired.
pub async fn wait(cluster: &mut Cluster, start: Instant, at: Duration) -> Result<Recovery> {
    let name = format!("new-{}", at.as_millis());
    let mut masters = (0..cluster.members.len()).cycle();
    loop {
        cluster.start_all()?;
        let master = masters.next().context("there are masters")?;
        let failure = works(cluster, master, &name).await.err();
        let took = start.elapsed() - at;
        if failure.is_some() && took <= RECOVERY_LIMIT {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        remove(cluster, &name).await?;
        let failure = failure.map(|error| format!("{error:#}"));
        return Ok(Recovery { at, took, failure });
    }
}

/// Checks, without retrying, that new pods are Ready on all nodes and can reach the other pods and the Services. `new` names the pods and
/// the Service that are created for this check.
async fn works(cluster: &Cluster, master: usize, new: &str) -> Result<()> {
    let mut api = cluster.api(master)?;
    create(&mut api, &format!("{OBJECTS}/services"), &service(new)).await?;
    remove_rejected(&mut api, new, &cluster.agents).await?;
    for agent in &cluster.agents {
        let mut pod = pod(new);
        pod["metadata"]["name"] = format!("{new}-{}", agent.name).into();
        pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": agent.name});
        create(&mut api, &format!("{OBJECTS}/pods"), &pod).await?;
    }
    let nodes = cluster.agents.len();
    let mut pods = ready(&mut api, &format!("app in ({PEERS},{new})"), 2 * nodes).await?;
    let (selector, count) = databases(nodes);
    pods.extend(ready(&mut api, &selector, count).await?);
    let mut targets: Vec<String> = pods.iter().map(|pod| text(&pod["status"]["podIP"])).collect();
    for name in [PEERS, new] {
        targets.push(cluster_ip(&mut api, NAMESPACE, name).await?);
        targets.push(format!("{name}.{NAMESPACE}.svc.cluster.local."));
    }
    let kubernetes = cluster_ip(&mut api, "default", "kubernetes").await?;
    let all = pods.iter().map(|pod| reaches(pod, &targets, &kubernetes));
    try_join_all(all).await.map(drop)
}

/// Deletes the pods of `app` that a node has rejected, so that they are created again, as a controller would do.
async fn remove_rejected(api: &mut Api, app: &str, agents: &[Member]) -> Result<()> {
    let path = format!("{OBJECTS}/pods?labelSelector=app%3D{app}");
    let list: Json = serde_json::from_slice(&api.get(&path, CALL_LIMIT).await?)?;
    for pod in list["items"].as_array().context("items")?.iter().filter(|pod| was_rejected(pod, agents)) {
        let path = format!("{OBJECTS}/pods/{}", text(&pod["metadata"]["name"]));
        api.ok(Method::DELETE, &path, "", CALL_LIMIT).await?;
    }
    Ok(())
}

/// Returns whether a node has rejected the pod because its disk was full. That happens to a pod that is bound before the node is tainted,
/// and as upstream, the pod then stays Failed.
pub fn was_rejected(pod: &Json, agents: &[Member]) -> bool {
    let status = &pod["status"];
    agents.iter().any(|agent| agent.had_full_disk && pod["spec"]["nodeName"] == agent.name)
        && status["phase"] == "Failed"
        && text(&status["message"]).starts_with("Pod was rejected: The node had condition: [DiskPressure]")
}

async fn reaches(pod: &Json, targets: &[String], kubernetes: &str) -> Result<()> {
    let (name, node) = (text(&pod["metadata"]["name"]), text(&pod["spec"]["nodeName"]));
    let found = processes::with_variables(&[format!("POD={}", text(&pod["metadata"]["uid"]))]);
    let server = found.iter().find(|process| process.is_named("httpd"));
    let server = server.with_context(|| format!("{name} on {node} is Ready, but does not run"))?;
    let mut command = Command::new("nsenter");
    command.args(["--net", "--mount", "--target", &server.0.to_string()]);
    command.args(["/bin/sh", "-c", PROBE_SCRIPT, "sh"]).args(targets);
    command.env_clear().env("PATH", "/usr/bin:/bin").env("API", kubernetes);
    let missed = output_async(&mut command).await?;
    let missed: Vec<&str> = missed.lines().collect();
    ensure!(missed.is_empty(), "{name} on {node} does not reach {missed:?}");
    Ok(())
}

/// Returns the pods that match the selector. Fails unless there are `count` of them and all are Ready.
async fn ready(api: &mut Api, selector: &str, count: usize) -> Result<Vec<Json>> {
    let path = format!("/api/v1/pods?labelSelector={}", selector.replace(' ', "%20"));
    let list: Json = serde_json::from_slice(&api.get(&path, CALL_LIMIT).await?)?;
    let pods = list["items"].as_array().context("items")?;
    for pod in pods {
        let (metadata, status) = (&pod["metadata"], &pod["status"]);
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let is_ready = conditions.any(|c| c["type"] == "Ready" && c["status"] == "True");
        let (name, state) = (text(&metadata["name"]), &status["containerStatuses"][0]["state"]);
        ensure!(metadata["deletionTimestamp"].is_null(), "{name} is still terminating");
        ensure!(is_ready, "{name} is not Ready; its container: {state}");
    }
    ensure!(pods.len() == count, "{} of {count} pods with {selector}", pods.len());
    Ok(pods.clone())
}

async fn cluster_ip(api: &mut Api, namespace: &str, name: &str) -> Result<String> {
    let path = format!("/api/v1/namespaces/{namespace}/services/{name}");
    let service: Json = serde_json::from_slice(&api.get(&path, CALL_LIMIT).await?)?;
    Ok(text(&service["spec"]["clusterIP"]))
}

/// Creates the object unless it already exists.
pub async fn create(api: &mut Api, path: &str, object: &Json) -> Result<()> {
    let body = object.to_string();
    let (status, said) = api.call(Method::POST, path, &body, CALL_LIMIT).await?;
    let said = String::from_utf8_lossy(&said);
    ensure!(matches!(status, 201 | 409), "{path}: {status}: {said}");
    Ok(())
}

async fn remove(cluster: &Cluster, name: &str) -> Result<()> {
    for resource in ["pods", "services"] {
        let path = format!("{OBJECTS}/{resource}?labelSelector=app%3D{name}");
        let delete = async |api: &mut Api| api.ok(Method::DELETE, &path, "", CALL_LIMIT).await.map(drop);
        asked(cluster, delete).await?;
    }
    Ok(())
}

pub fn pod(app: &str) -> Json {
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "c", "image": IMAGE, "command": ["sh", "-c", format!("exec {SERVE} -f")],
                "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.uid"}}}],
            }],
        },
    })
}

fn service(app: &str) -> Json {
    json!({
        "metadata": {"name": app, "labels": {"app": app}},
        "spec": {"selector": {"app": app}, "ports": [{"port": 8080}]},
    })
}

pub fn text(value: &Json) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rejection_under_disk_pressure_excuses_a_failed_pod() {
        for (message, expected) in [
            ("Pod was rejected: The node had condition: [DiskPressure]. ", true),
            ("Pod was rejected: The node had condition: [MemoryPressure]. ", false),
            ("The node was low on resource: ephemeral-storage. ", false),
        ] {
            let pod = json!({"spec": {"nodeName": "a0"}, "status": {"phase": "Failed", "message": message}});
            let mut agents = [Member::new("a0".to_owned(), "a0".into())];
            assert!(!was_rejected(&pod, &agents), "{message}");
            agents[0].had_full_disk = true;
            assert_eq!(was_rejected(&pod, &agents), expected, "{message}");
        }
    }
}
