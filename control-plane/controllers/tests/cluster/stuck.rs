//! Tests that controllers that cannot make progress retry with a growing backoff.

use std::time::Duration;

use crate::fixture::{Cluster, skip};
use crate::selector;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Event, LimitRange, Pod};
use serde_json::json;

/// How long the test lets the controllers' retry backoff grow before it starts counting their writes.
const SETTLING: Duration = Duration::from_secs(3);
const WATCHED: Duration = Duration::from_secs(3);
/// The maximum number of writes during the period that the test measures. Each of the four workloads is retried once or twice in that
/// period, and each attempt may write an event and a status.
const WRITES_LIMIT: u64 = 4 * 2 * 3;

#[tokio::test]
async fn rejected_pod_creations_are_retried_with_a_growing_backoff() {
    let cluster = Cluster::start().await;
    let limits = json!([{"type": "Container", "max": {"memory": "1Mi"}}]);
    cluster
        .create_in::<LimitRange>("default", json!({"metadata": {"name": "small"}, "spec": {"limits": limits}}))
        .await;
    let template = |app: &str| {
        let resources = json!({"limits": {"memory": "64Mi"}});
        json!({"metadata": {"labels": {"app": app}},
            "spec": {"containers": [{"name": "c", "image": "i", "resources": resources}]}})
    };
    let spec = |app: &str| json!({"selector": selector(app), "template": template(app)});
    cluster.create_in::<Deployment>("default", json!({"metadata": {"name": "web"}, "spec": spec("web")})).await;
    cluster.create_in::<DaemonSet>("default", json!({"metadata": {"name": "logs"}, "spec": spec("logs")})).await;
    let mut set = spec("db");
    set["serviceName"] = json!("db");
    cluster.create_in::<StatefulSet>("default", json!({"metadata": {"name": "db"}, "spec": set})).await;
    let mut pod = template("sum");
    pod["spec"]["restartPolicy"] = json!("Never");
    cluster.create_in::<Job>("default", json!({"metadata": {"name": "sum"}, "spec": {"template": pod}})).await;
    let all_refused = |events: &[Event]| {
        let refused = |kind: &str| {
            let mut of_kind = events.iter().filter(|e| e.involved_object.kind.as_deref() == Some(kind));
            of_kind.any(|e| e.reason.as_deref() == Some("FailedCreate"))
        };
        ["ReplicaSet", "DaemonSet", "StatefulSet", "Job"].into_iter().all(refused)
    };
    cluster.eventually_list("default", all_refused).await;
    skip(SETTLING).await;
    let revision = async || cluster.revision().await.parse::<u64>().expect("a number");
    let before = revision().await;
    skip(WATCHED).await;
    let writes = revision().await - before;
    assert!(writes <= WRITES_LIMIT, "{writes} writes");
    // They have not given up either.
    cluster.delete::<LimitRange>("default", "small", None).await;
    cluster.eventually_count::<Pod>("default", 4).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_set_has_a_status_while_its_pods_are_rejected() {
    let cluster = Cluster::start().await;
    let mut template = crate::template("logs", "one");
    template["spec"]["serviceAccountName"] = "missing".into();
    let set = json!({"metadata": {"name": "logs"}, "spec": {"selector": selector("logs"), "template": template}});
    cluster.create_in::<DaemonSet>("default", set).await;
    let is_reported = |set: &DaemonSet| set.status.as_ref().is_some_and(|s| s.number_unavailable == Some(1));
    cluster.eventually("default", "logs", is_reported).await;
    cluster.stop().await;
}
