//! Tests the rules of the control plane on a cluster in the process, which [`fixture`] starts. Authorization is real, and each controller
//! acts under its own identity.

mod agent;
mod attachments;
mod autoscaling;
mod binding;
mod certificates;
mod devices;
mod faults;
mod fixture;
mod garbage;
mod history;
mod hot_loops;
mod load_balancers;
mod newer_kinds;
mod nodes;
mod orphans;
mod quotas;
mod ranges;
mod resizes;
mod scale;
mod server;
mod storage_migration;
mod stuck;
mod templates;
mod tokens;
mod volumes;
mod workloads;
mod writes;

use fixture::{Cluster, names};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Event, Namespace, Node, Pod, ReplicationController, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::json;

fn template(app: &str, image: &str) -> serde_json::Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": "c", "image": image}]}})
}

fn selector(app: &str) -> serde_json::Value {
    json!({"matchLabels": {"app": app}})
}

#[tokio::test]
async fn a_namespace_gets_its_default_objects_and_is_emptied_on_deletion() {
    let cluster = Cluster::start().await;
    cluster.create::<Namespace>(json!({"metadata": {"name": "team"}})).await;
    cluster.eventually::<ServiceAccount>("team", "default", |_| true).await;
    let ca = |map: &ConfigMap| map.data.as_ref().is_some_and(|data| data["ca.crt"].contains("BEGIN CERTIFICATE"));
    cluster.eventually::<ConfigMap>("team", "kube-root-ca.crt", ca).await;
    cluster
        .create_in::<Deployment>(
            "team",
            json!({"metadata": {"name": "web"},
            "spec": {"replicas": 2, "selector": selector("web"), "template": template("web", "one")}}),
        )
        .await;
    cluster.eventually_count::<Pod>("team", 2).await;
    cluster.delete::<Namespace>("", "team", None).await;
    cluster.eventually_gone::<Namespace>("", "team").await;
    assert_eq!(cluster.list::<Pod>("team").await.len(), 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_rolls_out_a_new_template_and_is_garbage_collected() {
    let cluster = Cluster::start().await;
    let deployment = |image: &str| {
        json!({"metadata": {"name": "web", "namespace": "default"},
            "spec": {"replicas": 3, "selector": selector("web"), "template": template("web", image)}})
    };
    cluster.create_in::<Deployment>("default", deployment("one")).await;
    let done = |revision: &'static str| {
        move |d: &Deployment| {
            let status = d.status.clone().unwrap_or_default();
            let annotations = d.metadata.annotations.clone().unwrap_or_default();
            status.updated_replicas == Some(3)
                && status.available_replicas == Some(3)
                && status.replicas == Some(3)
                && annotations.get("deployment.kubernetes.io/revision").is_some_and(|r| r == revision)
        }
    };
    cluster.eventually::<Deployment>("default", "web", done("1")).await;
    cluster.merge::<Deployment>("default", "web", json!({"spec": {"template": template("web", "two")}})).await;
    cluster.eventually::<Deployment>("default", "web", done("2")).await;
    let sets = cluster.list::<ReplicaSet>("default").await;
    assert_eq!(sets.len(), 2, "the old set is kept for undo: {:?}", names(&sets));
    cluster.delete::<Deployment>("default", "web", None).await;
    cluster.eventually_count::<ReplicaSet>("default", 0).await;
    cluster.eventually_count::<Pod>("default", 0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreground_deletion_removes_the_owner_last() {
    let cluster = Cluster::start().await;
    cluster
        .create_in::<ReplicaSet>(
            "default",
            json!({"metadata": {"name": "web"},
            "spec": {"replicas": 2, "selector": selector("web"), "template": template("web", "one")}}),
        )
        .await;
    cluster.eventually_count::<Pod>("default", 2).await;
    cluster.delete::<ReplicaSet>("default", "web", Some("Foreground")).await;
    cluster.eventually_gone::<ReplicaSet>("default", "web").await;
    assert_eq!(cluster.list::<Pod>("default").await.len(), 0);
    cluster
        .create_in::<ReplicaSet>(
            "default",
            json!({"metadata": {"name": "kept"},
            "spec": {"replicas": 2, "selector": selector("kept"), "template": template("kept", "one")}}),
        )
        .await;
    cluster.eventually_count::<Pod>("default", 2).await;
    cluster.delete::<ReplicaSet>("default", "kept", Some("Orphan")).await;
    cluster.eventually_gone::<ReplicaSet>("default", "kept").await;
    let pods = cluster.list::<Pod>("default").await;
    assert_eq!(pods.len(), 2);
    assert!(pods.iter().all(|pod| pod.metadata.owner_references.is_none()), "let go, not deleted");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_gets_endpoints_for_its_pods() {
    let cluster = Cluster::start().await;
    cluster
        .create_in::<ReplicationController>(
            "default",
            json!({"metadata": {"name": "web"},
            "spec": {"replicas": 2, "selector": {"app": "web"}, "template": template("web", "one")}}),
        )
        .await;
    cluster
        .create_in::<Service>(
            "default",
            json!({"metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}}),
        )
        .await;
    let both = |all: &[EndpointSlice]| {
        let own = all.iter().filter(|s| s.metadata.generate_name.as_deref() == Some("web-"));
        let ready = own.flat_map(|s| s.endpoints.iter().flatten());
        ready.filter(|e| e.conditions.as_ref().and_then(|c| c.ready) == Some(true)).count() == 2
    };
    cluster.eventually_list::<EndpointSlice>("default", both).await;
    let addresses = |e: &Endpoints| {
        let subsets = e.subsets.iter().flatten();
        subsets.map(|s| s.addresses.as_ref().map_or(0, Vec::len)).sum::<usize>() == 2
    };
    cluster.eventually::<Endpoints>("default", "web", addresses).await;
    cluster.merge::<ReplicationController>("default", "web", json!({"spec": {"replicas": 0}})).await;
    let none = |all: &[EndpointSlice]| {
        let own = all.iter().filter(|s| s.metadata.generate_name.as_deref() == Some("web-"));
        own.flat_map(|s| s.endpoints.iter().flatten()).count() == 0
    };
    cluster.eventually_list::<EndpointSlice>("default", none).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manually_created_endpoints_are_mirrored_to_endpoint_slices() {
    let cluster = Cluster::start().await;
    cluster
        .create_in::<Service>("default", json!({"metadata": {"name": "outside"}, "spec": {"ports": [{"port": 80}]}}))
        .await;
    cluster
        .create_in::<Endpoints>(
            "default",
            json!({"metadata": {"name": "outside"},
            "subsets": [{"addresses": [{"ip": "192.0.2.7"}], "ports": [{"port": 80}]}]}),
        )
        .await;
    let mirrored = |all: &[EndpointSlice]| {
        let own = all.iter().filter(|s| s.metadata.generate_name.as_deref() == Some("outside-"));
        own.flat_map(|s| s.endpoints.iter().flatten()).any(|e| e.addresses == ["192.0.2.7"])
    };
    cluster.eventually_list::<EndpointSlice>("default", mirrored).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_run_to_completion_and_each_finished_pod_is_counted_once() {
    let cluster = Cluster::start().await;
    let mut pod = template("batch", "succeeds");
    pod["spec"]["restartPolicy"] = json!("Never");
    cluster
        .create_in::<Job>(
            "default",
            json!({"metadata": {"name": "sum"},
            "spec": {"completions": 5, "parallelism": 2, "completionMode": "Indexed", "template": pod}}),
        )
        .await;
    let complete = |job: &Job| {
        let status = job.status.clone().unwrap_or_default();
        status.conditions.iter().flatten().any(|c| c.type_ == "Complete" && c.status == "True")
    };
    let job = cluster.eventually::<Job>("default", "sum", complete).await;
    let status = job.status.expect("a status");
    assert_eq!((status.succeeded, status.completed_indexes.as_deref()), (Some(5), Some("0-4")));
    pod["spec"]["containers"][0]["image"] = json!("fails");
    cluster
        .create_in::<Job>(
            "default",
            json!({"metadata": {"name": "fail"}, "spec": {"backoffLimit": 0, "template": pod}}),
        )
        .await;
    let failed = |job: &Job| {
        let status = job.status.clone().unwrap_or_default();
        status.conditions.iter().flatten().any(|c| c.type_ == "Failed")
    };
    let job = cluster.eventually::<Job>("default", "fail", failed).await;
    let status = job.status.expect("a status");
    assert_eq!(status.failed, Some(1));
    let failed = status.conditions.iter().flatten().find(|c| c.type_ == "Failed").and_then(|c| c.reason.clone());
    assert_eq!(failed.as_deref(), Some("BackoffLimitExceeded"));
    let tracked = |pod: &&Pod| pod.metadata.finalizers.iter().flatten().next().is_some();
    let pods = cluster.list::<Pod>("default").await;
    assert_eq!(pods.iter().filter(tracked).count(), 0, "no pod is held back");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stateful_set_keeps_the_names_of_its_pods_through_an_update() {
    let cluster = Cluster::start().await;
    cluster
        .create_in::<StatefulSet>(
            "default",
            json!({"metadata": {"name": "db"}, "spec": {"replicas": 3,
            "serviceName": "db", "selector": selector("db"), "template": template("db", "one")}}),
        )
        .await;
    let ready = |revisions_agree: bool| {
        move |set: &StatefulSet| {
            let status = set.status.clone().unwrap_or_default();
            status.ready_replicas == Some(3)
                && status.observed_generation == set.metadata.generation
                && (!revisions_agree || status.current_revision == status.update_revision)
        }
    };
    cluster.eventually::<StatefulSet>("default", "db", ready(true)).await;
    let pods = cluster.list::<Pod>("default").await;
    assert_eq!(names(&pods), ["db-0", "db-1", "db-2"]);
    cluster.merge::<StatefulSet>("default", "db", json!({"spec": {"template": template("db", "two")}})).await;
    let updated = |all: &[Pod]| {
        let image = |pod: &Pod| pod.spec.as_ref().and_then(|s| s.containers[0].image.clone());
        all.len() == 3 && all.iter().all(|pod| image(pod).as_deref() == Some("two"))
    };
    cluster.eventually_list::<Pod>("default", updated).await;
    cluster.eventually::<StatefulSet>("default", "db", ready(true)).await;
    cluster.delete::<StatefulSet>("default", "db", None).await;
    cluster.eventually_count::<Pod>("default", 0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_set_keeps_a_pod_on_every_node() {
    let cluster = Cluster::start().await;
    cluster
        .create_in::<DaemonSet>(
            "default",
            json!({"metadata": {"name": "logs"},
            "spec": {"selector": selector("logs"), "template": template("logs", "one")}}),
        )
        .await;
    let on_every_node = |set: &DaemonSet| set.status.as_ref().is_some_and(|s| s.number_ready == 1);
    cluster.eventually::<DaemonSet>("default", "logs", on_every_node).await;
    cluster.merge::<DaemonSet>("default", "logs", json!({"spec": {"template": template("logs", "two")}})).await;
    let updated = |set: &DaemonSet| {
        let status = set.status.clone().unwrap_or_default();
        status.number_ready == 1 && status.updated_number_scheduled == Some(1) && status.observed_generation == Some(2)
    };
    cluster.eventually::<DaemonSet>("default", "logs", updated).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_get_pod_cidrs_and_cron_jobs_create_jobs() {
    let cluster = Cluster::start().await;
    let addressed = |node: &Node| node.spec.as_ref().and_then(|s| s.pod_cidr.as_deref()) == Some("10.42.0.0/24");
    cluster.eventually::<Node>("", agent::NODE, addressed).await;
    let mut pod = template("tick", "succeeds");
    pod["spec"]["restartPolicy"] = json!("Never");
    cluster
        .create_in::<CronJob>(
            "default",
            json!({"metadata": {"name": "tick"},
            "spec": {"schedule": "@every 1s", "jobTemplate": {"spec": {"template": pod}}}}),
        )
        .await;
    let ran = |cron: &CronJob| cron.status.as_ref().is_some_and(|s| s.last_successful_time.is_some());
    cluster.eventually::<CronJob>("default", "tick", ran).await;
    let events = cluster.list::<Event>("default").await;
    let strange = |event: &Event| event.reason.as_deref() == Some("UnexpectedJob");
    assert!(!events.iter().any(strange), "{events:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disruption_budget_reports_how_many_pods_may_be_evicted() {
    let cluster = Cluster::start().await;
    cluster
        .create_in::<Deployment>(
            "default",
            json!({"metadata": {"name": "web"},
            "spec": {"replicas": 3, "selector": selector("web"), "template": template("web", "one")}}),
        )
        .await;
    cluster
        .create_in::<PodDisruptionBudget>(
            "default",
            json!({"metadata": {"name": "web"},
            "spec": {"maxUnavailable": 1, "selector": selector("web")}}),
        )
        .await;
    let numbers = |budget: &PodDisruptionBudget| {
        let status = budget.status.clone().unwrap_or_default();
        (status.expected_pods, status.desired_healthy, status.current_healthy, status.disruptions_allowed)
    };
    let whole = |budget: &PodDisruptionBudget| numbers(budget) == (Some(3), Some(2), Some(3), Some(1));
    cluster.eventually::<PodDisruptionBudget>("default", "web", whole).await;
    let pod = names(&cluster.list::<Pod>("default").await)[0].clone();
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
    cluster.client.create_subresource::<Pod>(Some("default"), &pod, "eviction", &eviction).await.expect("evicted");
    cluster.eventually_gone::<Pod>("default", &pod).await;
    cluster.eventually::<PodDisruptionBudget>("default", "web", whole).await;
    cluster.stop().await;
}

#[tokio::test]
async fn node_without_heartbeats_is_tainted_as_unreachable_and_its_pods_become_not_ready() {
    let cluster = Cluster::start().await;
    cluster
        .create_in::<ReplicaSet>(
            "default",
            json!({"metadata": {"name": "web"},
            "spec": {"replicas": 1, "selector": selector("web"), "template": template("web", "one")}}),
        )
        .await;
    cluster.eventually("default", "web", |set: &ReplicaSet| json!(set.status)["readyReplicas"] == 1).await;
    cluster.nodes.power_off(agent::NODE);
    fixture::skip(controllers::NodeLifecycleOptions::default().monitor_grace_period).await;
    let unreachable = |node: &Node| {
        let spec = node.spec.clone().unwrap_or_default();
        let conditions = node.status.iter().filter_map(|s| s.conditions.as_ref()).flatten();
        let unknown = conditions.filter(|c| c.status == "Unknown").count();
        let key = "node.kubernetes.io/unreachable";
        unknown == 4 && spec.taints.iter().flatten().any(|t| t.key == key && t.effect == "NoSchedule")
    };
    cluster.eventually::<Node>("", agent::NODE, unreachable).await;
    let not_ready = |all: &[Pod]| {
        let conditions = all.iter().filter_map(|p| p.status.as_ref()?.conditions.as_ref());
        !all.is_empty() && conditions.flatten().any(|c| c.type_ == "Ready" && c.status == "False")
    };
    cluster.eventually_list::<Pod>("default", not_ready).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_make_no_writes_once_the_cluster_has_converged() {
    let cluster = Cluster::start().await;
    let spec = json!({"replicas": 2, "selector": selector("web"), "template": template("web", "one")});
    cluster.create_in::<Deployment>("default", json!({"metadata": {"name": "web"}, "spec": spec})).await;
    let mut spec =
        json!({"replicas": 1, "serviceName": "db", "selector": selector("db"), "template": template("db", "one")});
    cluster.create_in::<StatefulSet>("default", json!({"metadata": {"name": "db"}, "spec": spec})).await;
    spec = json!({"selector": selector("logs"), "template": template("logs", "one")});
    cluster.create_in::<DaemonSet>("default", json!({"metadata": {"name": "logs"}, "spec": spec})).await;
    spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
    cluster.create_in::<Service>("default", json!({"metadata": {"name": "web"}, "spec": spec})).await;
    spec = json!({"minAvailable": 1, "selector": selector("web")});
    cluster.create_in::<PodDisruptionBudget>("default", json!({"metadata": {"name": "web"}, "spec": spec})).await;
    let mut pod = template("batch", "succeeds");
    pod["spec"]["restartPolicy"] = json!("Never");
    cluster.create_in::<Job>("default", json!({"metadata": {"name": "sum"}, "spec": {"template": pod}})).await;
    // Quiet for a second is settled; a controller that quarrels with itself or another never is.
    let quiet = async {
        let mut revision = cluster.revision().await;
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            let now = cluster.revision().await;
            if now == revision {
                return;
            }
            revision = now;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(20), quiet).await.expect("it settles");
    cluster.stop().await;
}

/// Returns a CronJob that never runs, because it is scheduled for the 31st of February.
fn never() -> serde_json::Value {
    let mut pod = template("never", "one");
    pod["spec"]["restartPolicy"] = "Never".into();
    let spec = json!({"schedule": "0 0 31 2 *", "jobTemplate": {"spec": {"template": pod}}});
    json!({"metadata": {"name": "never"}, "spec": spec})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cron_schedule_that_never_fires_is_reported() {
    let cluster = Cluster::start().await;
    cluster.create_in::<CronJob>("default", never()).await;
    let reports = |event: &Event| event.reason.as_deref() == Some("InvalidSchedule");
    cluster.eventually_list("default", |all: &[Event]| all.iter().any(reports)).await;
    cluster.stop().await;
}
