//! Tests a custom resource whose three versions use different names for its fields, by comparing it with a simple model that has no
//! versions. Values, conflicts and pruning must not depend on the version in which a field manager writes. A no-op write must still migrate
//! the object to the storage version.

use std::collections::{BTreeMap, BTreeSet};

use api_client::Verb;
use api_machinery::Status;
use api_server::{MemoryStore, Store};
use fake_servers::HookServer;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Map, Value, json};

use super::custom::{CRDS, define, until};
use super::server::{Server, start, start_over};

/// The names that the test resource's four fields have in each of its three API versions. `v3` swaps two names of `v1`.
const NAMES: [[&str; 4]; 3] =
    [["host", "size", "port", "anchor"], ["server", "amount", "port", "anchor"], ["size", "host", "port", "anchor"]];
/// The index in `NAMES` of the test resource's field `anchor`, which no step of the test changes.
const ANCHOR: usize = 3;
const SEEDS: u64 = 6;
const STEPS: usize = 30;

/// The values of the test resource's fields, keyed by the index of the field.
type Fields = BTreeMap<usize, u8>;

fn api_version(version: usize) -> String {
    format!("example.com/v{}", version + 1)
}

fn names_in(api_version: &Value) -> [&'static str; 4] {
    let version = (0..3).find(|version| *api_version == self::api_version(*version));
    NAMES[version.expect("a version")]
}

fn collection(version: usize) -> String {
    format!("/apis/{}/namespaces/default/links", api_version(version))
}

fn spec(version: usize, fields: &Fields) -> Value {
    let named = fields.iter().map(|(f, v)| (NAMES[version][*f], *v));
    named.collect()
}

fn link(version: usize, name: &str, fields: &Fields) -> Value {
    let mut link = json!({"apiVersion": api_version(version), "kind": "Link", "metadata": {"name": name}});
    if !fields.is_empty() {
        link["spec"] = spec(version, fields);
    }
    link
}

async fn converter() -> HookServer {
    HookServer::start(|request| {
        let wanted = &request["desiredAPIVersion"];
        let convert = |object: &Value| {
            let mut converted = object.clone();
            converted["apiVersion"] = wanted.clone();
            if let Some(spec) = object.get("spec") {
                let pairs = names_in(&object["apiVersion"]).into_iter().zip(names_in(wanted));
                let renamed = pairs.filter_map(|(from, to)| Some((to, spec.get(from)?.clone())));
                converted["spec"] = renamed.collect();
            }
            converted
        };
        let objects = request["objects"].as_array().expect("objects");
        let converted: Vec<Value> = objects.iter().map(convert).collect();
        json!({"result": {"status": "Success"}, "convertedObjects": converted})
    })
    .await
}

fn versions(storage: usize) -> Vec<Value> {
    let version = |version: usize| {
        let integer = |name: &str| (name.to_owned(), json!({"type": "integer"}));
        let properties: Map<String, Value> = NAMES[version].into_iter().map(integer).collect();
        let spec = json!({"type": "object", "properties": properties});
        json!({
            "name": format!("v{}", version + 1), "served": true, "storage": version == storage,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
        })
    };
    (0..3).map(version).collect()
}

async fn define_links(server: &Server, webhook: &HookServer) {
    let webhook = json!({"clientConfig": webhook.client_config(), "conversionReviewVersions": ["v1"]});
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "links.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "versions": versions(0),
            "names": {"plural": "links", "kind": "Link"},
            "conversion": {"strategy": "Webhook", "webhook": webhook},
        },
    });
    define(server, &crd).await;
}

async fn change_crd(server: &Server, subresource: &str, patch: Value) {
    let path = format!("{CRDS}/links.example.com{subresource}");
    server.merge(&path, &patch).await.expect("changed");
}

async fn apply(server: &Server, path: &str, query: &str, config: &Value) -> Result<Value, Status> {
    let (path, yaml) = (format!("{path}?{query}"), "application/apply-patch+yaml");
    server.raw(Verb::Patch, &path, yaml, config.to_string()).await
}

/// Returns the object as the store holds it, and its modification revision.
async fn stored(store: &MemoryStore, name: &str) -> (Value, u64) {
    let key = format!("/registry/example.com/links/default/{name}");
    let (entry, _) = store.get(key.as_bytes()).await.expect("read");
    let entry = entry.expect("stored");
    let value = serde_json::from_slice(&entry.value).expect("JSON");
    (value, entry.mod_revision)
}

#[derive(Default)]
struct Model {
    values: Fields,
    owners: BTreeMap<&'static str, BTreeSet<usize>>,
}

impl Model {
    /// Performs a server-side apply of `config` on the test's reference model of field ownership. Returns `false` if the apply conflicts
    /// with another field manager.
    fn apply(&mut self, manager: &'static str, config: &Fields, force: bool) -> bool {
        let changes = |field: &&usize| self.values.get(field) != config.get(field);
        let changed: BTreeSet<usize> = config.keys().filter(changes).copied().collect();
        let mut others = self.owners.iter().filter(|(other, _)| **other != manager);
        if !force && others.any(|(_, owned)| !owned.is_disjoint(&changed)) {
            return false;
        }
        let last = self.owners.remove(manager).unwrap_or_default();
        for owned in self.owners.values_mut() {
            owned.retain(|field| !changed.contains(field));
        }
        self.owners.insert(manager, config.keys().copied().collect());
        self.values.extend(config);
        let is_owned = |field: &usize| self.owners.values().any(|owned| owned.contains(field));
        self.values.retain(|field, _| !last.contains(field) || is_owned(field));
        true
    }

    fn patch(&mut self, field: usize, value: Option<u8>) {
        if self.values.get(&field).copied() == value {
            return;
        }
        self.values.remove(&field);
        for owned in self.owners.values_mut() {
            owned.remove(&field);
        }
        if let Some(value) = value {
            self.values.insert(field, value);
            self.owners.entry("editor").or_default().insert(field);
        }
    }
}

/// Performs one random write to the object `name` in a random API version, on both the server and the reference model. Returns whether the
/// write was accepted.
async fn write(server: &Server, name: &str, model: &mut Model, rng: &mut StdRng) -> bool {
    let version = rng.random_range(0..3);
    let path = format!("{}/{name}", collection(version));
    let outcome = match rng.random_range(0..8) {
        0 => server.merge(&path, &json!({})).await,
        1 => {
            let object = server.get(&path).await.expect("read");
            server.put(&path, &object).await
        }
        2 | 3 => {
            let field = rng.random_range(0..ANCHOR);
            let value = rng.random_bool(0.7).then(|| rng.random_range(1..3));
            model.patch(field, value);
            let patch = json!({"spec": {NAMES[version][field]: value}});
            server.merge(&path, &patch).await
        }
        _ => {
            let manager = ["git", "operator"][rng.random_range(0..2)];
            let some = |field| rng.random_bool(0.5).then(|| (field, rng.random_range(1..3)));
            let config: Fields = (0..ANCHOR).filter_map(some).collect();
            let force = rng.random_bool(0.3);
            let query = format!("fieldManager={manager}&force={force}");
            let outcome = apply(server, &path, &query, &link(version, name, &config)).await;
            if !model.apply(manager, &config, force) {
                assert_eq!(outcome.expect_err("a conflict").code, 409, "{name}");
                return false;
            }
            outcome
        }
    };
    let written = outcome.unwrap_or_else(|status| panic!("{name}: {status:?}"));
    assert_eq!(written["spec"], spec(version, &model.values), "{name}");
    true
}

#[tokio::test]
async fn custom_resource_writes_act_alike_in_every_version_and_are_stored_in_the_storage_version() {
    let (server, webhook) = (start().await, converter().await);
    let other = start_over(server.store.clone(), |_| Vec::new()).await;
    define_links(&server, &webhook).await;
    let mut storage = 0;
    for seed in 0..SEEDS {
        let (name, mut rng) = (format!("seed-{seed}"), StdRng::seed_from_u64(seed));
        let mut model = Model::default();
        model.patch(ANCHOR, Some(1));
        let object = link(0, &name, &model.values);
        server.post(&collection(0), &object).await.expect("created");
        for step in 0..STEPS {
            if rng.random_bool(0.2) {
                storage = rng.random_range(0..3);
                change_crd(&other, "", json!({"spec": {"versions": versions(storage)}})).await;
            }
            let before = stored(&server.store, &name).await;
            let is_taken = write(&server, &name, &mut model, &mut rng).await;
            let after = stored(&server.store, &name).await;
            assert_eq!(after.0 == before.0, after.1 == before.1, "{name}, step {step}");
            let found = (after.0["apiVersion"].clone(), after.0["spec"].clone());
            let expected = (api_version(storage).into(), spec(storage, &model.values));
            if is_taken {
                assert_eq!(found, expected, "{name}, step {step}")
            } else {
                assert_eq!(after, before, "{name}, step {step}")
            }
        }
    }
}

#[tokio::test]
async fn object_is_converted_even_if_its_version_is_missing_from_the_crd_stored_versions() {
    let (server, webhook) = (start().await, converter().await);
    define_links(&server, &webhook).await;
    let fields = Fields::from([(0, 7)]);
    let created = server.post(&collection(0), &link(0, "a", &fields)).await;
    created.expect("created");
    change_crd(&server, "", json!({"spec": {"versions": versions(1)}})).await;
    let cut = json!({"status": {"storedVersions": ["v2"]}});
    change_crd(&server, "/status", cut).await;
    let read = server.get(&format!("{}/a", collection(1))).await;
    assert_eq!(read.expect("read")["spec"], json!({"server": 7}));
}

#[tokio::test]
async fn update_in_the_storage_version_succeeds_while_the_conversion_webhook_is_broken() {
    let (server, webhook) = (start().await, converter().await);
    define_links(&server, &webhook).await;
    let config = link(1, "a", &Fields::from([(0, 7)]));
    let path = |version| format!("{}/a", collection(version));
    let applied = apply(&server, &path(1), "fieldManager=git", &config).await;
    applied.expect("applied");
    let broken = HookServer::start(|_| json!({"result": {"status": "Failed"}})).await;
    let conversion = json!({"webhook": {"clientConfig": broken.client_config()}});
    change_crd(&server, "", json!({"spec": {"conversion": conversion}})).await;
    let patched = server.merge(&path(0), &json!({"spec": {"port": 1}})).await;
    let managers = &patched.expect("patched")["metadata"]["managedFields"];
    assert_eq!(managers.as_array().map(Vec::len), Some(2), "{managers}");
}

#[tokio::test]
async fn built_in_kinds_track_field_owners_across_versions() {
    let server = start().await;
    let path = |v: &str| format!("/apis/autoscaling/{v}/namespaces/default/horizontalpodautoscalers/a");
    let autoscaler = |version: &str, field: &str, value: Value| {
        json!({
            "apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "a"},
            "spec": {
                "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
                "maxReplicas": 3, field: value,
            },
        })
    };
    let old = autoscaler("v1", "targetCPUUtilizationPercentage", 50.into());
    let applied = apply(&server, &path("v1"), "fieldManager=git", &old).await;
    applied.expect("applied");
    let target = json!({"type": "Utilization", "averageUtilization": 70});
    let metrics = json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]);
    let new = autoscaler("v2", "metrics", metrics);
    let refused = apply(&server, &path("v2"), "fieldManager=other", &new).await;
    let message = refused.expect_err("a conflict").message;
    assert!(message.ends_with(".spec.targetCPUUtilizationPercentage"), "{message}");
}

#[tokio::test]
async fn without_a_webhook_an_object_is_pruned_and_defaulted_by_the_version_that_it_is_stored_in() {
    let store = MemoryStore::default();
    let server = start_over(store.clone(), |_| Vec::new()).await;
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "links.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "versions": versions(0)[..1],
            "names": {"plural": "links", "kind": "Link"},
        },
    });
    define(&server, &crd).await;
    server.post(&collection(0), &link(0, "a", &[(0, 1), (2, 2)].into())).await.expect("created");
    let mut changed = versions(1);
    changed[1]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["anchor"]["default"] = 9.into();
    change_crd(&server, "", json!({"spec": {"versions": changed}})).await;
    let restarted = start_over(store.clone(), |_| Vec::new()).await;
    for server in [&server, &restarted] {
        for (version, spec) in [(1, json!({"port": 2})), (0, json!({"host": 1, "port": 2}))] {
            let object = until(server, &format!("{}/a", collection(version)), Result::is_ok).await;
            let listed = server.get(&collection(version)).await.expect("listed")["items"][0].take();
            for object in [object, listed] {
                assert_eq!((&object["apiVersion"], &object["spec"]), (&json!(api_version(version)), &spec));
            }
        }
    }
    server.merge(&format!("{}/a", collection(1)), &json!({})).await.expect("migrated");
    let (migrated, _) = stored(&store, "a").await;
    assert_eq!((&migrated["apiVersion"], &migrated["spec"]["host"]), (&json!(api_version(1)), &Value::Null));
}
