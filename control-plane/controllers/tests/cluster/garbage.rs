//! Tests the garbage collector against a plain model: an object is deleted exactly when it has owner references and none of them resolves.
//! Seeded histories have wrong names, UIDs, kinds and namespaces, cycles, all three propagation policies, and CRDs that change their
//! versions, are not served for a while, or are deleted and recreated.

use std::collections::BTreeSet;
use std::time::Duration;

use api_client::{Verb, escape};
use api_machinery::Status;
use k8s_openapi::api::core::v1::{Event, Namespace};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::fixture::Cluster;

const SEEDS: u64 = 6;
const STEPS: usize = 70;
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    ConfigMap,
    /// The test's example of a cluster-scoped kind whose names may contain any character.
    ClusterRole,
    Widget,
}

#[derive(Clone, Debug, PartialEq)]
struct Reference {
    kind: Kind,
    name: String,
    uid: String,
}

#[derive(Clone, Debug)]
struct Object {
    /// The kind, name and UID of this object, as a valid owner reference to it must have them.
    id: Reference,
    namespace: String,
    owners: Vec<Reference>,
}

impl Object {
    fn is_meant(&self, reference: &Reference, dependent: &Self) -> bool {
        self.id == *reference && (self.namespace.is_empty() || self.namespace == dependent.namespace)
    }
}

/// One run of the randomized garbage collector test: a random sequence of operations, which has two namespaces and an API group to itself.
struct History<'a> {
    cluster: &'a Cluster,
    seed: u64,
    random: StdRng,
    /// The test's model of the cluster: the objects that must exist once the garbage collector has done its work.
    objects: Vec<Object>,
    created: usize,
    /// The API version in which the test's custom resource, Widget, is currently served.
    version: &'static str,
}

impl History<'_> {
    fn collect(&mut self) {
        loop {
            let all = self.objects.clone();
            self.objects.retain_mut(|object| {
                let before = object.clone();
                object.owners.retain(|r| all.iter().any(|owner| owner.is_meant(r, &before)));
                before.owners.is_empty() || !object.owners.is_empty()
            });
            if self.objects.len() == all.len() {
                return;
            }
        }
    }

    fn group(&self) -> String {
        format!("seed{}.example.com", self.seed)
    }

    fn namespaces(&self) -> [String; 2] {
        ["a", "b"].map(|name| format!("{name}{}", self.seed))
    }

    fn api_version(&self, kind: Kind) -> String {
        match kind {
            Kind::ConfigMap => "v1".into(),
            Kind::ClusterRole => "rbac.authorization.k8s.io/v1".into(),
            Kind::Widget => format!("{}/{}", self.group(), self.version),
        }
    }

    fn collection(&self, kind: Kind, namespace: &str) -> String {
        let version = self.api_version(kind);
        match kind {
            Kind::ConfigMap => format!("/api/v1/namespaces/{namespace}/configmaps"),
            Kind::ClusterRole => format!("/apis/{version}/clusterroles"),
            Kind::Widget => format!("/apis/{version}/namespaces/{namespace}/widgets"),
        }
    }

    fn path(&self, object: &Object) -> String {
        let collection = self.collection(object.id.kind, &object.namespace);
        format!("{collection}/{}", escape(&object.id.name))
    }

    async fn call(&self, verb: Verb, path: &str, body: Value) -> Result<Value, Status> {
        let content_type = match verb {
            Verb::Patch => "application/merge-patch+json",
            _ => "application/json",
        };
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.cluster.client.raw(verb, path.into(), content_type, body.into()).await?;
        Ok(serde_json::from_slice(&response).expect("JSON"))
    }

    async fn until_found(&self, path: &str, wanted: bool) {
        let began = Instant::now();
        while self.call(Verb::Get, path, Value::Null).await.is_ok() != wanted {
            assert!(began.elapsed() < TIMEOUT, "seed {}: {path} found: {}", self.seed, !wanted);
            sleep(Duration::from_millis(5)).await;
        }
    }

    fn references(&self, owners: &[Reference]) -> Value {
        let reference = |r: &Reference| {
            json!({"apiVersion": self.api_version(r.kind), "kind": format!("{:?}", r.kind), "name": r.name,
                "uid": r.uid, "blockOwnerDeletion": true})
        };
        owners.iter().map(reference).collect()
    }

    /// Returns a random owner reference, which is usually correct. A cluster-scoped dependent never refers to a namespaced kind, because
    /// that would keep it forever.
    fn any_reference(&mut self, dependent: Kind) -> Option<Reference> {
        let mut reference = self.objects.choose(&mut self.random)?.id.clone();
        match self.random.random_range(0..10) {
            0 => reference.name = ["typo", "a/b"][self.created % 2].into(),
            1 => reference.uid = self.objects.choose(&mut self.random)?.id.uid.clone(),
            2 => reference.kind = Kind::ConfigMap,
            _ => {}
        }
        Some(reference).filter(|r| dependent != Kind::ClusterRole || r.kind == Kind::ClusterRole)
    }

    async fn create(&mut self, kind: Kind, namespace: &str, owners: Vec<Reference>) -> Object {
        self.created += 1;
        let (name, namespace) = match kind {
            Kind::ClusterRole => (format!("seed {}?{}", self.seed, self.created), ""),
            _ => (format!("o{}", self.created), namespace),
        };
        let metadata = json!({"name": name, "labels": {"seed": self.seed.to_string()},
            "ownerReferences": self.references(&owners)});
        let body = json!({"apiVersion": self.api_version(kind), "kind": format!("{kind:?}"), "metadata": metadata});
        let created = self.call(Verb::Post, &self.collection(kind, namespace), body).await;
        let uid = created.expect("created")["metadata"]["uid"].as_str().expect("a uid").into();
        let (id, namespace) = (Reference { kind, name, uid }, namespace.into());
        let object = Object { id, namespace, owners };
        self.objects.push(object.clone());
        object
    }

    /// Waits until the garbage collector has seen all earlier writes. To find that out, it creates an object of each kind whose owner does
    /// not exist, and waits until that object is deleted.
    async fn until_seen(&mut self) {
        let [namespace, _] = self.namespaces();
        for kind in [Kind::ConfigMap, Kind::ClusterRole, Kind::Widget] {
            let (name, uid) = ("none".into(), "none".into());
            let nobody = Reference { kind: Kind::ClusterRole, name, uid };
            let marker = self.create(kind, &namespace, vec![nobody]).await;
            self.until_found(&self.path(&marker), false).await;
        }
    }

    /// Creates or updates the Widget CRD so that only the version `served` is served, or no version for `None`. Waits until the change has
    /// taken effect.
    async fn serve(&mut self, served: Option<&'static str>) {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let version =
            |name| json!({"name": name, "served": served == Some(name), "storage": name == "v1", "schema": schema});
        let name = format!("widgets.{}", self.group());
        let crd = json!({"metadata": {"name": name}, "spec": {"group": self.group(), "scope": "Namespaced",
            "names": {"kind": "Widget", "plural": "widgets"}, "versions": [version("v1"), version("v2")]}});
        if self.call(Verb::Post, CRDS, crd.clone()).await.is_err() {
            self.call(Verb::Patch, &format!("{CRDS}/{name}"), crd).await.expect("patched");
        }
        self.version = served.unwrap_or(self.version);
        self.until_found(&self.collection(Kind::Widget, "default"), served.is_some()).await;
    }

    async fn delete_crd(&mut self) {
        let path = format!("{CRDS}/widgets.{}", self.group());
        self.call(Verb::Delete, &path, Value::Null).await.expect("deleted");
        self.until_found(&path, false).await;
        self.objects.retain(|object| object.id.kind != Kind::Widget);
    }

    async fn delete(&mut self, object: &Object, policy: &str) {
        if policy == "Orphan" {
            self.until_as_modelled().await;
            self.until_seen().await;
            let dependents = self.objects.iter_mut();
            dependents.for_each(|dependent| dependent.owners.retain(|r| *r != object.id));
        }
        let options = json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": policy});
        let deleted = self.call(Verb::Delete, &self.path(object), options).await;
        deleted.unwrap_or_else(|status| panic!("seed {}: {object:?} was lost: {status}", self.seed));
        self.objects.retain(|other| other.id != object.id);
        if policy == "Orphan" {
            self.until_found(&self.path(object), false).await;
        }
    }

    async fn step(&mut self) {
        let chosen = self.objects.choose(&mut self.random).cloned();
        match (self.random.random_range(0..40), chosen) {
            (0..6, Some(object)) => {
                let policy = ["Background", "Foreground", "Orphan"].choose(&mut self.random);
                self.delete(&object, policy.expect("one")).await;
            }
            // Further owners make cycles.
            (6..13, Some(mut object)) => {
                object.owners.extend(self.any_reference(object.id.kind));
                let patch = json!({"metadata": {"ownerReferences": self.references(&object.owners)}});
                let patched = self.call(Verb::Patch, &self.path(&object), patch).await;
                patched.unwrap_or_else(|status| panic!("seed {}: {object:?} was lost: {status}", self.seed));
                self.objects.retain(|other| other.id != object.id);
                self.objects.push(object);
            }
            (13, _) => self.serve(Some(if self.version == "v1" { "v2" } else { "v1" })).await,
            (14, _) => {
                self.serve(None).await;
                sleep(Duration::from_millis(self.random.random_range(0..100))).await;
                self.serve(Some("v1")).await;
            }
            (15, _) => {
                self.delete_crd().await;
                self.serve(Some("v2")).await;
            }
            _ => {
                let kinds = [Kind::ConfigMap, Kind::ConfigMap, Kind::Widget, Kind::Widget, Kind::ClusterRole];
                let kind = *kinds.choose(&mut self.random).expect("one");
                let namespace = self.namespaces()[usize::from(self.random.random_bool(0.15))].clone();
                let count = self.random.random_range(0..4);
                let owners = (0..count).filter_map(|_| self.any_reference(kind)).collect();
                self.create(kind, &namespace, owners).await;
            }
        }
        self.collect();
    }

    /// Waits until the cluster has the same objects as the test's model, with the same owners. The test fails at once if an object of the
    /// model is missing from the cluster.
    async fn until_as_modelled(&self) {
        let line = |name: &str, owners: BTreeSet<&str>| (name.to_owned(), format!("{owners:?}"));
        let modelled = self.objects.iter().map(|o| line(&o.id.name, o.owners.iter().map(|r| &*r.name).collect()));
        let modelled: BTreeSet<_> = modelled.collect();
        let [a, b] = self.namespaces();
        let began = Instant::now();
        loop {
            let mut found = BTreeSet::new();
            let (maps, widgets) = (Kind::ConfigMap, Kind::Widget);
            for (kind, namespace) in [(maps, &a), (maps, &b), (widgets, &a), (widgets, &b), (Kind::ClusterRole, &a)] {
                let path = format!("{}?labelSelector=seed={}", self.collection(kind, namespace), self.seed);
                let list = self.call(Verb::Get, &path, Value::Null).await.unwrap_or_default();
                for item in list["items"].as_array().into_iter().flatten() {
                    let owners = item["metadata"]["ownerReferences"].as_array().into_iter().flatten();
                    let name = item["metadata"]["name"].as_str().expect("a name");
                    found.insert(line(name, owners.filter_map(|r| r["name"].as_str()).collect()));
                }
            }
            let lost = modelled.iter().find(|(name, _)| found.iter().all(|(other, _)| other != name));
            assert_eq!(lost, None, "seed {}: deleted although an owner lives", self.seed);
            let differences: Vec<_> = found.symmetric_difference(&modelled).collect();
            if differences.is_empty() {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "seed {}: not collected: {differences:?}", self.seed);
            sleep(Duration::from_millis(50)).await;
        }
    }
}

async fn begin(cluster: &Cluster, seed: u64) -> History<'_> {
    let mut history =
        History { cluster, seed, random: StdRng::seed_from_u64(seed), objects: Vec::new(), created: 0, version: "v1" };
    for name in history.namespaces() {
        cluster.create::<Namespace>(json!({"metadata": {"name": name}})).await;
    }
    history.serve(Some("v1")).await;
    history.until_seen().await;
    history.collect();
    history
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_are_garbage_collected_if_and_only_if_all_their_owners_are_gone() {
    let cluster = Cluster::start().await;
    let run = async |seed| {
        let mut history = begin(&cluster, seed).await;
        for _ in 0..STEPS {
            history.step().await;
        }
        history.until_as_modelled().await;
        history.delete_crd().await;
        history.collect();
        history.until_as_modelled().await;
        history.created - history.objects.len()
    };
    let gone: usize = futures::future::join_all((0..SEEDS).map(run)).await.iter().sum();
    assert!(gone > 100, "only {gone} objects went");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_reference_to_another_namespace_is_reported_in_an_event() {
    let cluster = Cluster::start().await;
    let mut history = begin(&cluster, 0).await;
    let owner = history.create(Kind::ConfigMap, "a0", Vec::new()).await;
    history.until_seen().await;
    let dependent = history.create(Kind::Widget, "b0", vec![owner.id]).await;
    let reports = |event: &Event| {
        event.reason.as_deref() == Some("OwnerRefInvalidNamespace")
            && event.involved_object.uid.as_ref() == Some(&dependent.id.uid)
    };
    cluster.eventually_list("b0", |all: &[Event]| all.iter().any(reports)).await;
    history.collect();
    history.until_as_modelled().await;
    cluster.stop().await;
}
