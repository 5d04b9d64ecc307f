//! Tests what informers keep in memory, and how much they parse.

use api_machinery::Status;
use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::json;

use super::*;
use crate::{Backend, Call, RawEvent, WatchStream};

#[tokio::test]
async fn informer_callbacks_are_dropped_when_the_watches_stop() {
    let informers = Informers::new(Arc::new(crate::fake::Calls::default()));
    let listener = Arc::new(informers.get::<Node>());
    let known = Arc::downgrade(&listener);
    listener.clone().on_change(move |_| drop(listener.list()));
    tokio::task::yield_now().await;
    assert!(known.upgrade().is_some());
    informers.stop();
    tokio::task::yield_now().await;
    assert!(known.upgrade().is_none());
}

/// A backend that sends two pods named `a` in two namespaces to a watch of one namespace or of that name, and nothing to any other watch.
struct NarrowWatches;

#[dyn_async::dyn_async]
impl Backend for NarrowWatches {
    async fn call(&self, _: Call) -> Result<bytes::Bytes, Status> {
        Err(Status::no_such_path())
    }

    fn watch(&self, _: &str, _: &str) -> Result<WatchStream, Status> {
        Ok(stream::iter([RawEvent::Synced]).chain(stream::pending()).boxed())
    }

    fn watch_matching(&self, _: &str, _: &str, fields: &str) -> Result<WatchStream, Status> {
        if fields == "metadata.name=a" { self.watch_namespace("", "", "ns") } else { self.watch("", "") }
    }

    fn watch_namespace(&self, _: &str, _: &str, namespace: &str) -> Result<WatchStream, Status> {
        let pod = |namespace| json!({"metadata": {"namespace": namespace, "name": "a"}}).to_string().into();
        let pods = [namespace, "other"].map(|namespace| RawEvent::Applied { json: pod(namespace) });
        Ok(stream::iter(pods).chain(self.watch("", "")?).boxed())
    }
}

#[tokio::test]
async fn informer_of_a_namespace_watches_and_keeps_only_that_namespace() {
    let informers = Informers::new(Arc::new(NarrowWatches));
    let pods = informers.in_namespace::<Pod>("ns");
    informers.wait_synced().await;
    assert_eq!((pods.list_namespace("ns").len(), pods.list_namespace("other").len()), (1, 0));
}

#[tokio::test]
async fn informer_passes_its_filter_to_the_watch_as_a_field_selector() {
    let informers = Informers::new(Arc::new(NarrowWatches));
    let pods = informers.named::<Pod>("a");
    informers.wait_synced().await;
    assert_eq!((pods.list_namespace("ns").len(), pods.list_namespace("other").len()), (1, 1));
}

struct Name(String);

impl Summary for Name {
    type Of = Pod;

    fn new(pod: &Pod, _: Arc<PartialMetadata>) -> Self {
        Self(ObjectKey::of(pod).name)
    }
}

fn informer() -> Informer<Pod> {
    Informer::new(Arc::new(Panics::new(health::Health::default().check("test", ""))))
}

/// Returns the JSON of a pod, padded to a tenth of the size of the cache of parsed objects.
fn pod(name: usize, app: usize) -> bytes::Bytes {
    let owner = json!({"apiVersion": "v1", "kind": "K", "name": "o", "uid": app.to_string()});
    let metadata = json!({"namespace": "ns", "name": name.to_string(), "labels": {"app": app.to_string()}, "ownerReferences": [owner]});
    let padding = " ".repeat(PARSED_BYTES_LIMIT / 10);
    format!("{}{padding}", json!({"metadata": metadata})).into()
}

#[test]
fn informer_keeps_few_pods_parsed_and_selects_pod_summaries_by_label_without_parsing() {
    let pods = informer();
    let names = Summaries::<Name>::new(pods.clone());
    let seen = Arc::new(Mutex::new(Vec::new()));
    let handler = seen.clone();
    pods.on_change(move |change| handler.lock().push(Arc::downgrade(change.object())));
    let parsed = || seen.lock().iter().filter(|pod| pod.strong_count() > 0).count();
    for name in 0..50 {
        pods.apply(pod(name, name / 2));
    }
    assert!((1..=20).contains(&parsed()));
    pods.expire();
    pods.expire();
    assert_eq!(parsed(), 0);
    let selected = names.select("ns", &[("app", "3")], |_| true);
    assert_eq!(Vec::from_iter(selected.iter().map(|name| &name.0)), ["6", "7"]);
    assert!((0..=50).all(|serial| pods.0.parsed.lock().get(serial).is_none()));
    let visited = Vec::from_iter(pods.iter().map(|pod| Arc::downgrade(&pod)));
    assert_eq!(visited.len(), 50);
    assert!(visited.iter().filter(|pod| pod.strong_count() > 0).count() <= 20);
    let first = pods.list_namespace("ns");
    let second = pods.list_namespace("ns");
    assert!(first.iter().zip(&second).all(|(a, b)| Arc::ptr_eq(a, b)), "a large read is parsed once");
}

#[test]
fn indexes_and_handlers_get_the_old_pod_even_after_its_parsed_form_has_left_the_cache() {
    let pods = informer();
    let olds = Arc::new(Mutex::new(Vec::new()));
    let handler = olds.clone();
    pods.apply(pod(0, 1));
    pods.on_change(move |change| {
        if let Change::Applied { old: Some(old), .. } | Change::Deleted(old) = change {
            handler.lock().push(old.metadata.labels.as_ref().unwrap()["app"].clone());
        }
    });
    let found = |app| {
        let counts = [pods.by_owner(app).len(), pods.select("ns", &[("app", app)], |_| true).len()];
        pods.expire();
        pods.expire();
        counts
    };
    assert_eq!(found("1"), [1, 1]);
    pods.apply(pod(0, 2));
    // As after a restart of the watch.
    pods.apply(pod(0, 2));
    assert_eq!([found("1"), found("2")], [[0, 0], [1, 1]]);
    pods.remove(&ObjectKey::new("ns", "0"));
    assert!(!pods.has_namespace("ns"));
    pods.apply(pod(1, 3));
    assert_eq!([found("2"), found("3")], [[0, 0], [1, 1]]);
    assert_eq!(*olds.lock(), ["1", "2"]);
}

#[test]
fn an_undecodable_object_fails_the_health_check_until_it_is_fixed_or_deleted() {
    let health = health::Health::default();
    let pods = Informer::<Pod>::new(Arc::new(Panics::new(health.check("test", ""))));
    let broken = json!({"metadata": {"namespace": "ns", "name": "1"}, "spec": 1}).to_string();
    pods.apply(broken.clone().into());
    assert!(health.problems()[0].cause.contains("cannot decode the Pod ns/1"));
    pods.remove(&ObjectKey::new("ns", "1"));
    assert_eq!(health.problems(), []);
    pods.apply(broken.into());
    pods.apply(pod(1, 1));
    assert_eq!(health.problems(), []);
}

#[test]
#[should_panic(expected = "would parse every Pod")]
fn kind_that_is_parsed_on_demand_cannot_be_listed_whole() {
    drop(informer().list());
}
