//! Tests random writes, cascading deletions, undos and leader changes against a plain model.
//!
//! `HISTORY_SEED` and `HISTORY_STEPS` select another run.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use api_machinery::ObjectExt;
use history::api::{Action, Change, Query};
use rand::Rng;
use rand::rngs::StdRng;
use serde_json::json;

use super::{BLOCKED, changes, label, seeded, undo};
use crate::fixture::{ADMIN, Api, Cluster, fails, until};

/// Identifies an object in the test's model. It is `(namespace, name)` for a ConfigMap, and `(name, "")` for a Namespace.
type Key = (String, String);
type State = BTreeMap<Key, Object>;

#[derive(Clone, Debug, PartialEq)]
struct Object {
    uid: String,
    value: String,
    /// The UID of the object's owner, or an empty string if it has none.
    owner: String,
}

enum Undoable {
    Update { key: Key, before: Object, after: String },
    Deletion { key: Key, namespace_uid: String, objects: State },
}

#[derive(Default)]
struct Model {
    state: State,
    /// The changes that the test can pass to `xebec undo`, each with its ID in the change journal.
    undoable: Vec<(u64, Undoable)>,
    /// The entries of the cluster's change journal (`xebec history`) after the previous test step, newest first.
    journal: Vec<Change>,
    /// The entries that the current test step is expected to add to the cluster's change journal (`xebec history`).
    expected: Vec<String>,
}

fn namespace_of(key: &Key) -> Key {
    (key.0.clone(), String::new())
}

fn path((namespace, name): &Key) -> String {
    if name.is_empty() {
        format!("/api/v1/namespaces/{namespace}")
    } else {
        format!("/api/v1/namespaces/{namespace}/configmaps/{name}")
    }
}

async fn read_state(api: &Api) -> Result<State> {
    let mut state = State::new();
    for plural in ["namespaces", "configmaps"] {
        for object in api.list(&format!("/api/v1/{plural}?labelSelector=value")).await? {
            let name = object.name().to_owned();
            let key =
                if plural == "namespaces" { (name, String::new()) } else { (object.namespace().to_owned(), name) };
            let value = object.text(&["metadata", "labels", "value"]).to_owned();
            let owner = object["metadata"]["ownerReferences"][0].text(&["uid"]).to_owned();
            state.insert(key, Object { uid: object.uid().to_owned(), value, owner });
        }
    }
    Ok(state)
}

async fn read_journal(api: &Api) -> Result<Vec<Change>> {
    let mut all = changes(&api.in_namespace(""), Query::default()).await?;
    all.retain(|change| change.kind != "ServiceAccount");
    Ok(all)
}

impl Model {
    fn expect(&mut self, action: Action, uid: &str, cause: &str) {
        self.expected.push(format!("{action:?} {uid} {cause}"));
    }

    async fn create(&mut self, api: &Api, key: Key, value: String) -> Result<()> {
        let (plural, name) = if key.1.is_empty() { ("namespaces", &key.0) } else { ("configmaps", &key.1) };
        let mut object = json!({"metadata": {"name": name, "labels": {"value": value}}});
        let owner = self.state.iter().rfind(|(other, _)| other.0 == key.0 && !other.1.is_empty());
        if let Some(((_, name), owner)) = owner {
            object["metadata"]["ownerReferences"] =
                json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": owner.uid}]);
        }
        let owner = owner.map(|(_, owner)| owner.uid.clone()).unwrap_or_default();
        let uid = api.in_namespace(&key.0).create(plural, object).await?.uid().to_owned();
        self.expect(Action::Create, &uid, "user");
        self.state.insert(key, Object { uid, value, owner });
        Ok(())
    }

    async fn update(&mut self, api: &Api, key: Key, after: String) -> Result<Undoable> {
        api.merge(&path(&key), label("value", after.as_str())).await?;
        let before = self.state[&key].clone();
        self.expect(Action::Update, &before.uid, "user");
        self.state.insert(key.clone(), Object { value: after.clone(), ..before.clone() });
        Ok(Undoable::Update { key, before, after })
    }

    async fn delete(&mut self, api: &Api, key: Key, policy: &str) -> Result<Undoable> {
        api.delete(&format!("{}?propagationPolicy={policy}", path(&key))).await?;
        let namespace_uid = self.state[&namespace_of(&key)].uid.clone();
        let mut objects = State::new();
        while let Some((other, object)) = self.state.clone().into_iter().find(|(other, object)| {
            *other == key || namespace_of(other) == key || objects.values().any(|owner| owner.uid == object.owner)
        }) {
            self.expect(Action::Delete, &object.uid, if other == key { "user" } else { "cascade" });
            self.state.remove(&other);
            objects.insert(other, object);
        }
        if key.1.is_empty() {
            self.expect(Action::Finalize, &namespace_uid, "controller");
        }
        Ok(Undoable::Deletion { key, namespace_uid, objects })
    }

    /// Undoes `change` in the test's model of the cluster's objects. Returns whether `xebec undo` is expected to succeed for it.
    fn undo(&mut self, change: &Undoable) -> bool {
        match change {
            Undoable::Update { key, before, after } => {
                let Some(now) = self.state.get_mut(key).filter(|now| now.uid == before.uid) else {
                    return false;
                };
                if now.value != *after {
                    return now.value == before.value;
                }
                now.value.clone_from(&before.value);
                self.expect(Action::Update, &before.uid, "undo");
            }
            Undoable::Deletion { key, namespace_uid, objects } => {
                let has_place =
                    key.1.is_empty() || self.state.get(&namespace_of(key)).is_some_and(|now| now.uid == *namespace_uid);
                if !has_place || objects.keys().any(|key| self.state.contains_key(key)) {
                    return false;
                }
                for (key, mut object) in objects.clone() {
                    self.expect(Action::Create, &object.uid, "undo");
                    if objects.values().any(|owner| owner.uid == object.owner) {
                        self.expect(Action::Update, &object.uid, "undo");
                    } else if !self.state.values().any(|owner| owner.uid == object.owner) {
                        object.owner.clear();
                    }
                    self.state.insert(key, object);
                }
            }
        }
        true
    }

    async fn step(&mut self, api: &Api, random: &mut StdRng, value: String) -> Result<Option<Undoable>> {
        let key =
            (format!("n{}", random.random_range(0..2)), ["", "a", "b", "c"][random.random_range(0..4)].to_owned());
        if !self.undoable.is_empty() && random.random_bool(0.35) {
            let at = random.random_range(self.undoable.len().saturating_sub(2)..self.undoable.len());
            let (id, change) = self.undoable.remove(at);
            let outcome = undo(api, &Query { changes: vec![id], ..Query::default() }).await;
            if self.undo(&change) {
                outcome?;
            } else {
                fails(outcome, BLOCKED)?;
            }
            return Ok(None);
        }
        match [namespace_of(&key), key.clone()].into_iter().find(|key| !self.state.contains_key(key)) {
            Some(missing) => self.create(api, missing, value).await.map(|()| None),
            None if random.random_bool(0.5) => self.update(api, key, value).await.map(Some),
            None => self.delete(api, key, ["Background", "Foreground"][random.random_range(0..2)]).await.map(Some),
        }
    }

    /// Checks that the cluster's objects and its change journal match the test's model. Returns the ID of the first change that was added
    /// to the journal since the previous call, if there is one.
    async fn verify(&mut self, api: &Api) -> Result<Option<u64>> {
        let is_as_modelled = async || {
            let found = read_state(api).await?;
            ensure!(found == self.state, "found {found:?}, expected {:?}", self.state);
            Ok(())
        };
        until("the objects are the model's", is_as_modelled).await;
        let journal = read_journal(api).await?;
        let added = journal.strip_suffix(&*self.journal).context("earlier entries have changed")?;
        let mut found = Vec::from_iter(added.iter().map(|change| {
            let cause = match change {
                Change { undo_of: Some(_), .. } => "undo",
                Change { cascade: true, .. } => "cascade",
                _ if change.user == ADMIN => "user",
                _ => "controller",
            };
            format!("{:?} {} {cause}", change.action, change.uid)
        }));
        let mut expected = std::mem::take(&mut self.expected);
        found.sort();
        expected.sort();
        ensure!(found == expected, "the journal has added {added:#?}, expected {expected:?}");
        let first = added.last().map(|change| change.id);
        self.journal = journal;
        Ok(first)
    }
}

#[tokio::test]
async fn journal_and_undos_match_a_reference_model_under_random_changes() -> Result<()> {
    let mut cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let mut random = seeded()?;
    let mut model = Model::default();
    for number in 0..std::env::var("HISTORY_STEPS").map_or(Ok(50_u32), |text| text.parse())? {
        let undoable =
            model.step(api, &mut random, number.to_string()).await.with_context(|| format!("step {number}"))?;
        // A cascade may be under way.
        if undoable.is_some() && random.random_bool(0.15) {
            cluster.change_leader().await;
        }
        let id = model.verify(api).await.with_context(|| format!("after step {number}"))?;
        model.undoable.extend(id.zip(undoable));
    }
    cluster.stop().await;
    Ok(())
}
