//! Tests situations that only large clusters meet: lagging informers, collections of many pages, and storms of events.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api_client::{Backend, Call, Client, Informers, Patch, RawEvent, WatchStream};
use api_machinery::Status;
use bytes::Bytes;
use controllers::{NodeLifecycleOptions, Options, run_all};
use dyn_async::dyn_async;
use futures::{StreamExt, stream};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Namespace, Node};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::agent::NODE;
use crate::fixture::Cluster;
use crate::{selector, template};

const LEASES: &str = "kube-node-lease";
const RENEWALS: usize = 3;

/// An API backend whose watch of Leases delivers no events. It simulates a node that renews its Lease just before each of the first few
/// direct reads of that Lease, and then dies.
struct Lagging(Client, AtomicUsize);

#[dyn_async]
impl Backend for Lagging {
    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        if call.path.contains("/leases") {
            let second = self.1.fetch_add(1, Ordering::SeqCst).min(RENEWALS - 1);
            let renewal = Patch::Merge(json!({"spec": {"renewTime": format!("2026-01-01T00:00:0{second}.000000Z")}}));
            self.0.patch::<Lease>(Some(LEASES), NODE, "", &renewal).await?;
        }
        self.0.backend().call(call).await
    }

    fn watch(&self, group: &str, plural: &str) -> Result<WatchStream, Status> {
        match plural {
            "leases" => Ok(stream::iter([RawEvent::Synced]).chain(stream::pending()).boxed()),
            _ => self.0.backend().watch(group, plural),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_stays_ready_while_it_renews_its_lease_even_if_the_informer_lags() {
    let only = |name: &str| name.parse().expect("a controller");
    let cluster = Cluster::start_with(|options| options.controllers = only("ttl-controller")).await;
    cluster.nodes.power_off(NODE);
    cluster.create_in::<Lease>(LEASES, json!({"metadata": {"name": NODE}})).await;
    let lagging = Arc::new(Lagging(cluster.client.clone(), AtomicUsize::new(0)));
    let options = Options {
        controllers: only("node-lifecycle-controller"),
        node_lifecycle: NodeLifecycleOptions {
            monitor_grace_period: Duration::from_millis(100),
            ..NodeLifecycleOptions::default()
        },
        ..Options::default()
    };
    let (informers, stop) = (Informers::new(lagging.clone()), CancellationToken::new());
    let controller = tokio::spawn(run_all(lagging.clone(), informers, options, None, stop.clone()));
    let is_unknown = |node: &Node| json!(node.status)["conditions"][0]["status"] == "Unknown";
    cluster.eventually("", NODE, is_unknown).await;
    assert!(lagging.1.load(Ordering::SeqCst) > RENEWALS);
    stop.cancel();
    controller.await.expect("no panic");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_namespace_is_emptied_even_if_its_objects_fill_several_list_pages() {
    let cluster = Cluster::start().await;
    cluster.create::<Namespace>(json!({"metadata": {"name": "large"}})).await;
    for name in 0..550 {
        cluster.create_in::<ConfigMap>("large", json!({"metadata": {"name": name.to_string()}})).await;
    }
    cluster.delete::<Namespace>("", "large", None).await;
    cluster.eventually_gone::<Namespace>("", "large").await;
    assert!(cluster.list::<ConfigMap>("large").await.is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_creations_of_a_replica_set_are_aggregated_into_ten_events_that_count_them_all() {
    let cluster = Cluster::start().await;
    let spec = json!({"replicas": 15, "selector": selector("web"), "template": template("web", "one")});
    cluster.create_in::<ReplicaSet>("default", json!({"metadata": {"name": "web"}, "spec": spec})).await;
    let count = |pods: i32| {
        move |events: &[Event]| {
            let created = events.iter().filter(|e| e.reason.as_deref() == Some("SuccessfulCreate"));
            let counts = Vec::from_iter(created.filter_map(|event| event.count));
            counts.len() == 10 && counts.iter().sum::<i32>() == pods
        }
    };
    cluster.eventually_list("default", count(15)).await;
    cluster.merge::<ReplicaSet>("default", "web", json!({"spec": {"replicas": 20}})).await;
    cluster.eventually_list("default", count(20)).await;
    cluster.stop().await;
}
