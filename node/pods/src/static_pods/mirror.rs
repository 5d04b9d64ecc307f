//! Keeps one mirror pod in the API for each static pod, and no other. The pods' workers write the statuses.
//!
//! Upstream: `pkg/kubelet/pod/mirror_client.go`, `tryReconcileMirrorPods` in `pkg/kubelet/kubelet.go`.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, DeleteParams, PostParams, Preconditions};
use node_core::pod_set::PodSet;
use node_core::{api, spec};

use super::manifests::FILE;
use crate::dispatch::{Mirrors, Pods, StaticPod};

const CONFIG_SEEN: &str = "kubernetes.io/config.seen";
/// The retry delay after a failed change of a mirror pod in the API.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Debug)]
enum Change<'a> {
    /// Create the mirror pod of this static pod.
    Create(&'a Pod),
    Delete(&'a Pod),
}

/// Returns the changes to make to the mirror pods now. An outdated mirror is deleted first, and its replacement is created once the
/// deletion is observed. It does no I/O.
fn plan<'a>(pods: &'a [StaticPod], mirrors: &'a Mirrors) -> Vec<Change<'a>> {
    let is_current = |mirror: &Pod| {
        // Nothing leaves a final phase, and a pod that a shutdown has ended runs again.
        let fits = |s: &StaticPod| s.stopped || !spec::has_ended(mirror);
        let mut own = pods.iter().filter(|s| spec::is_mirror_of(mirror, &s.pod));
        mirror.metadata.deletion_timestamp.is_none() && own.any(fits)
    };
    // Only finalizers hold such a one.
    let is_deleted = |mirror: &Pod| mirror.metadata.deletion_grace_period_seconds == Some(0);
    let outdated = mirrors.values().filter(|m| !is_current(m) && !is_deleted(m));
    let lacks_one = |s: &&StaticPod| !s.gone && !mirrors.contains_key(&spec::full_name(&s.pod));
    let missing = pods.iter().filter(lacks_one);
    let deletions = outdated.map(|mirror| Change::Delete(mirror));
    deletions.chain(missing.map(|s| Change::Create(&s.pod))).collect()
}

/// Reconciles the mirror pods with the static pods. Never returns.
pub(super) async fn run(client: kube::Client, health: health::Health, pods: Arc<Pods>) {
    let fix = "the static pod is not affected; correct its manifest, or what the API server names";
    let check = health.check("mirror-pods", fix);
    pods.synced().await;
    let (mut workers, mut seen) = (pods.static_workers(), pods.mirrors());
    loop {
        let mirrors = seen.borrow_and_update().clone();
        let static_pods = pods.static_pods();
        let (mut problems, mut has_failed) = (Vec::new(), false);
        for change in plan(&static_pods, &mirrors) {
            let node = pods.node().borrow().clone();
            let Err(error) = apply(&client, node, &change).await else {
                continue;
            };
            has_failed = true;
            let (verb, pod) = match change {
                Change::Create(pod) => ("create", pod),
                Change::Delete(pod) => ("delete", pod),
            };
            // The check `api-server` reports that no master answers. A conflict may only mean that the watch is behind.
            if api::code(&error).is_some_and(|code| code != 409) {
                let (name, why) = (spec::full_name(pod), api::message(&error));
                problems.push(format!("cannot {verb} the mirror pod {name}: {why}"));
            } else {
                tracing::info!(%error, pod = spec::full_name(pod), "failed to {verb} a mirror pod");
            }
        }
        check.record_causes(&problems);
        tokio::select! {
            _ = workers.changed() => {}
            _ = seen.changed() => {}
            () = tokio::time::sleep(RETRY), if has_failed => {}
        }
    }
}

async fn apply(client: &kube::Client, node: Arc<Node>, change: &Change<'_>) -> kube::Result<()> {
    let (Change::Create(pod) | Change::Delete(pod)) = change;
    let pods: Api<Pod> = Api::namespaced(client.clone(), spec::namespace(pod));
    if let Change::Create(_) = change {
        if node.metadata.deletion_timestamp.is_some() {
            // The garbage collector would delete it again and again.
            return Ok(());
        }
        let (parameters, mirror) = (PostParams::default(), mirror_of(pod, &node));
        let created = api::with_heartbeat_timeout(pods.create(&parameters, &mirror));
        return created.await.map(drop);
    }
    let parameters = DeleteParams {
        grace_period_seconds: Some(0),
        preconditions: Some(Preconditions { uid: pod.metadata.uid.clone(), resource_version: None }),
        ..Default::default()
    };
    match api::with_heartbeat_timeout(pods.delete(spec::name(pod), &parameters)).await {
        Err(error) if !api::is_not_found(&error) && !api::is_conflict(&error) => Err(error),
        _ => Ok(()),
    }
}

fn mirror_of(pod: &Pod, node: &Node) -> Pod {
    let mut mirror = pod.clone();
    let annotations = mirror.metadata.annotations.get_or_insert_default();
    annotations.remove(FILE);
    annotations.insert(spec::CONFIG_MIRROR.into(), spec::uid(pod).into());
    annotations.insert(CONFIG_SEEN.into(), Timestamp::now().to_string());
    mirror.metadata.owner_references = Some(vec![OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: node.metadata.name.clone().unwrap_or_default(),
        uid: node.metadata.uid.clone().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: None,
    }]);
    (mirror.metadata.uid, mirror.status) = (None, None);
    mirror
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Asserts that the change planned for a static pod's mirror pod is `expected`: `create`, `delete`, or empty for no change. The static
    /// pod has the UID `1`, and `state` is its state. `mirror` is the existing mirror pod, if any, as its hash, phase and further metadata.
    fn check(state: &str, mirror: Option<(&str, &str, Value)>, expected: &str) {
        let pod = |value| Arc::new(serde_json::from_value::<Pod>(value).expect("a pod"));
        let own = (state != "none").then(|| StaticPod {
            pod: pod(json!({"metadata": {"name": "p", "uid": "1"}})),
            gone: state == "gone",
            stopped: state == "stopped",
        });
        let mirror = mirror.map(|(hash, phase, mut metadata)| {
            metadata["name"] = json!("p");
            metadata["annotations"] = json!({spec::CONFIG_MIRROR: hash});
            let mirror = pod(json!({"metadata": metadata, "status": {"phase": phase}}));
            (spec::full_name(&mirror), mirror)
        });
        let mirrors = mirror.into_iter().collect();
        let found = match plan(own.as_slice(), &mirrors).as_slice() {
            [] => "",
            [Change::Create(_)] => "create",
            [Change::Delete(_)] => "delete",
            more => panic!("{more:?}"),
        };
        assert_eq!(found, expected, "{state} {mirrors:?}");
    }

    #[test]
    fn each_static_pod_has_exactly_one_mirror_pod_until_it_has_ended() {
        let deleted = |grace: i64| {
            let at = "2026-01-01T00:00:00Z";
            json!({"deletionTimestamp": at, "deletionGracePeriodSeconds": grace})
        };
        check("runs", None, "create");
        check("runs", Some(("1", "Running", json!({}))), "");
        check("runs", Some(("2", "Running", json!({}))), "delete");
        check("runs", Some(("1", "Running", deleted(30))), "delete");
        check("runs", Some(("1", "Running", deleted(0))), "");
        check("runs", Some(("1", "Failed", json!({}))), "delete");
        check("stopped", Some(("1", "Failed", json!({}))), "");
        check("gone", Some(("1", "Running", json!({}))), "");
        check("gone", None, "");
        check("none", Some(("1", "Running", json!({}))), "delete");
    }
}
