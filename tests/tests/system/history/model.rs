//! Tests random writes, cascading deletions, undos and leader changes on three masters against a plain model. Needs root.
//!
//! `HISTORY_SEED` and `HISTORY_STEPS` select another run.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tests::{Kubectl, Network};

use super::{changes, fails, get, until, xebec};
use crate::masters::continuous_backup::{await_backup, prepare, start, three_masters};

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
    undoable: Vec<(Value, Undoable)>,
    /// The entries of the cluster's change journal (`xebec history`) after the previous test step, newest first.
    journal: Vec<Value>,
    /// The entries that the current test step is expected to add to the cluster's change journal (`xebec history`).
    expected: Vec<String>,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn namespace_of(key: &Key) -> Key {
    (key.0.clone(), String::new())
}

fn arguments((namespace, name): &Key) -> String {
    if name.is_empty() { format!("namespace/{namespace}") } else { format!("-n {namespace} configmap/{name}") }
}

fn read_state(kubectl: &Kubectl) -> Result<State> {
    let list = get(kubectl, "namespaces,configmaps -A -l value")?;
    let objects = list["items"].as_array().context("no items")?.iter().map(|object| {
        let metadata = &object["metadata"];
        let (namespace, name) = (text(&metadata["namespace"]), text(&metadata["name"]));
        let key = if namespace.is_empty() { (name, namespace) } else { (namespace, name) };
        (
            key,
            Object {
                uid: text(&metadata["uid"]),
                value: text(&metadata["labels"]["value"]),
                owner: text(&metadata["ownerReferences"][0]["uid"]),
            },
        )
    });
    Ok(objects.collect())
}

fn read_journal(kubectl: &Kubectl) -> Result<Vec<Value>> {
    let mut all = changes(kubectl, "-A")?;
    all.retain(|change| change["kind"] != "ServiceAccount" && change["namespace"] != "kube-system");
    Ok(all)
}

impl Model {
    fn expect(&mut self, action: &str, uid: &str, cause: &str) {
        self.expected.push(format!("{action} {uid} {cause}"));
    }

    fn create(&mut self, kubectl: &Kubectl, key: Key, value: String) -> Result<()> {
        let (kind, name) = if key.1.is_empty() { ("Namespace", &key.0) } else { ("ConfigMap", &key.1) };
        let mut object =
            json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "labels": {"value": value}}});
        let owner = self.state.iter().rfind(|(other, _)| other.0 == key.0 && !other.1.is_empty());
        if let Some(((_, name), owner)) = owner {
            object["metadata"]["ownerReferences"] =
                json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": owner.uid}]);
        }
        let owner = owner.map(|(_, owner)| owner.uid.clone()).unwrap_or_default();
        let uid = kubectl.run_with(
            &format!("-n {} create --validate=false -f - -o jsonpath={{.metadata.uid}}", key.0),
            &object.to_string(),
        )?;
        self.expect("create", &uid, "user");
        self.state.insert(key, Object { uid, value, owner });
        Ok(())
    }

    fn update(&mut self, kubectl: &Kubectl, key: Key, after: String) -> Result<Undoable> {
        kubectl.run(&format!("label {} --overwrite value={after}", arguments(&key)))?;
        let before = self.state[&key].clone();
        self.expect("update", &before.uid, "user");
        self.state.insert(key.clone(), Object { value: after.clone(), ..before.clone() });
        Ok(Undoable::Update { key, before, after })
    }

    fn delete(&mut self, kubectl: &Kubectl, key: Key, policy: &str) -> Result<Undoable> {
        kubectl.run(&format!("delete {} --cascade={policy}", arguments(&key)))?;
        let (namespace_uid, mut objects) = (self.state[&namespace_of(&key)].uid.clone(), State::new());
        while let Some((other, object)) = self.state.clone().into_iter().find(|(other, object)| {
            *other == key || namespace_of(other) == key || objects.values().any(|owner| owner.uid == object.owner)
        }) {
            self.expect("delete", &object.uid, if other == key { "user" } else { "cascade" });
            self.state.remove(&other);
            objects.insert(other, object);
        }
        if key.1.is_empty() {
            self.expect("finalize", &namespace_uid, "controller");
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
                self.expect("update", &before.uid, "undo");
            }
            Undoable::Deletion { key, namespace_uid, objects } => {
                let has_place =
                    key.1.is_empty() || self.state.get(&namespace_of(key)).is_some_and(|now| now.uid == *namespace_uid);
                if !has_place || objects.keys().any(|key| self.state.contains_key(key)) {
                    return false;
                }
                for (key, mut object) in objects.clone() {
                    self.expect("create", &object.uid, "undo");
                    if objects.values().any(|owner| owner.uid == object.owner) {
                        self.expect("update", &object.uid, "undo");
                    } else if !self.state.values().any(|owner| owner.uid == object.owner) {
                        object.owner.clear();
                    }
                    self.state.insert(key, object);
                }
            }
        }
        true
    }

    fn step(&mut self, kubectl: &Kubectl, random: &mut StdRng, value: String) -> Result<Option<Undoable>> {
        let key =
            (format!("n{}", random.random_range(0..2)), ["", "a", "b", "c"][random.random_range(0..4)].to_owned());
        if !self.undoable.is_empty() && random.random_bool(0.35) {
            let at = random.random_range(self.undoable.len().saturating_sub(2)..self.undoable.len());
            let (id, change) = self.undoable.remove(at);
            let command = format!("undo --change={id} --yes");
            if self.undo(&change) {
                drop(xebec(kubectl, &command)?)
            } else {
                fails(kubectl, &command, "because of the conflicts")?
            }
            return Ok(None);
        }
        match [namespace_of(&key), key.clone()].into_iter().find(|key| !self.state.contains_key(key)) {
            Some(missing) => self.create(kubectl, missing, value).map(|()| None),
            None if random.random_bool(0.5) => self.update(kubectl, key, value).map(Some),
            None => self.delete(kubectl, key, ["background", "foreground"][random.random_range(0..2)]).map(Some),
        }
    }

    /// Checks that the cluster's objects and its change journal match the test's model. Returns the ID of the first change that was added
    /// to the journal since the previous call, or `null` if there is none.
    fn verify(&mut self, kubectl: &Kubectl) -> Result<Value> {
        until("the objects are the model's", || {
            let found = read_state(kubectl)?;
            ensure!(found == self.state, "found {found:?}, expected {:?}", self.state);
            Ok(())
        })?;
        let journal = read_journal(kubectl)?;
        let added = journal.strip_suffix(&*self.journal).context("earlier entries have changed")?;
        let mut found = Vec::from_iter(added.iter().map(|change| {
            let cause = match (&change["undoOf"], &change["cascade"]) {
                (Value::Number(_), _) => "undo",
                (_, Value::Bool(true)) => "cascade",
                _ if change["user"] == "kubernetes-admin" => "user",
                _ => "controller",
            };
            format!("{} {} {cause}", text(&change["action"]), text(&change["uid"]))
        }));
        let mut expected = std::mem::take(&mut self.expected);
        found.sort();
        expected.sort();
        ensure!(found == expected, "the journal has added {added:#?}, expected {expected:?}");
        let first = added.last().map(|change| change["id"].clone());
        self.journal = journal;
        Ok(first.unwrap_or_default())
    }
}

#[test]
fn history_journal_undos_and_restores_match_a_reference_model_under_random_changes() -> Result<()> {
    let setting = |name, default: u64| std::env::var(name).map_or(Ok(default), |text| text.parse());
    let mut random = StdRng::seed_from_u64(setting("HISTORY_SEED", 1)?);
    let (network, folder) = (Network::new()?, tempfile::tempdir()?);
    let flag = format!("--continuous-backup-dir={}", folder.path().display());
    let (mut masters, token) = three_masters(&network, &[&flag])?;
    let (mut model, mut moments) = (Model::default(), Vec::new());
    let mut leader = await_backup(&masters[0])?;
    for number in 0..setting("HISTORY_STEPS", 50)? {
        let kubectl = masters[random.random_range(0..3)].kubectl()?;
        let undoable =
            model.step(&kubectl, &mut random, number.to_string()).with_context(|| format!("step {number}"))?;
        // A cascade may be under way.
        if undoable.is_some() && random.random_bool(0.15) {
            masters[leader].kill()?;
            start(&mut masters[leader])?;
            leader = await_backup(&masters[0])?;
        }
        let id = model.verify(&masters[leader].kubectl()?).with_context(|| format!("after step {number}"))?;
        model.undoable.extend(undoable.map(|change| (id, change)));
        moments.push((Timestamp::now(), model.state.clone(), model.journal.clone()));
    }
    println!("{}", xebec(&masters[0].kubectl()?, "history -A --limit=0")?);
    masters[0].kubectl()?.run("create configmap last")?;
    await_backup(&masters[0])?;
    drop(masters);
    for (host, (time, state, journal)) in (20..).zip(moments.choose_multiple(&mut random, 2)) {
        let mut copy = prepare(&network, host, "copy", &[&flag, &token])?;
        let store = copy.data_dir().join("server/store");
        let mut restore = std::process::Command::new(tests::binary()?);
        tests::run(
            restore.args(["snapshot", "restore", &format!("--to-time={time}"), &flag, "--data-dir"]).arg(store),
            "",
        )?
        .ok()?;
        let kubectl = start(&mut copy)?;
        ensure!(
            read_state(&kubectl)? == *state && read_journal(&kubectl)? == *journal,
            "the restore to {time} differs"
        );
    }
    Ok(())
}
