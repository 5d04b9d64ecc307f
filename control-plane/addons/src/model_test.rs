//! A model test of the add-on controller. It performs random file operations, restarts, elections and restores, and compares the result
//! with a simple model of which objects exist and which are held back from pruning.
//!
//! The files and the API server are real, and time is virtual. `ADDON_SEEDS=100` runs more seeds.

mod changes;
pub mod cluster;
mod examples;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use api_client::Verb;
use api_machinery::ObjectExt;
use api_server::Txn;
use rand::prelude::*;
use serde_json::{Value, json};
use tokio::time::sleep;

use cluster::Cluster;

const STEPS: usize = 40;
const SETTLE: Duration = Duration::from_secs(45);
const FILES: [&str; 4] = ["a.yaml", "b.yml", "c.yaml", "d.json"];
/// The names of the test's ConfigMaps that may be pruned.
const PLAIN: [&str; 6] = ["p1", "p2", "p3", "p4", "p5", "p6"];
/// The names of the test's ConfigMaps that must not be pruned. The first was created by a user. The second has only the annotation that
/// Xebec 0.3 put on add-on objects. The next two own a PersistentVolumeClaim, directly or indirectly. Flux has taken over the last.
const PROTECTED: [&str; 5] = ["adopted", "marked", "owner", "indirect-owner", "in-git"];
const MAPS: &str = "default/configmaps";

type Names = BTreeSet<&'static str>;

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    WriteAfterSyntaxError,
    Delete,
    Rename,
    RenameToSkip,
    CutShort,
    Empty,
    CopyHalf,
    ReplaceFolder,
    DeleteWhileDown,
    Snapshot,
    Restore,
    RestoreWhilePruning,
}

struct World {
    random: StdRng,
    directory: PathBuf,
    cluster: Cluster,
    snapshot: (Txn, Names),
    files: BTreeMap<&'static str, Names>,
    /// The test's model of the expected state: the names of the objects that were applied and that must still exist.
    applied: Names,
    writes: usize,
}

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
}

fn owned_by(owner: &Value, name: &str) -> Value {
    let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": owner.name(), "uid": owner.uid()});
    json!({"metadata": {"name": name, "ownerReferences": [reference]}})
}

impl World {
    async fn new(seed: u64, directory: PathBuf) -> Self {
        let cluster = Cluster::restore(&directory, Txn::default()).await;
        let marked = json!({"metadata": {"name": "marked", "annotations": {"xebec.io/addon": FILES[0]}}});
        cluster.call(Verb::Post, MAPS, config_map("adopted")).await;
        cluster.call(Verb::Post, &format!("{MAPS}?fieldManager=xebec-addons"), marked).await;
        let mut world = Self {
            random: StdRng::seed_from_u64(seed),
            directory,
            cluster,
            snapshot: Default::default(),
            files: BTreeMap::new(),
            applied: Names::new(),
            writes: 0,
        };
        world.replace_folder();
        world.write(FILES[0], PROTECTED.into(), "\n");
        world.restart();
        world.settle().await;
        for mut owner in world.cluster.list(MAPS).await.into_iter().filter(|map| map.name().ends_with("owner")) {
            if owner.name() == "indirect-owner" {
                owner = world.cluster.call(Verb::Post, MAPS, owned_by(&owner, "between")).await;
            }
            let mut claim = owned_by(&owner, owner.name());
            claim["spec"] = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
            world.cluster.call(Verb::Post, "default/persistentvolumeclaims", claim).await;
        }
        let mut in_git = world.cluster.list(MAPS).await.into_iter().find(|map| map.name() == "in-git").unwrap();
        in_git["metadata"]["labels"]["kustomize.toolkit.fluxcd.io/name"] = "cluster".into();
        world.cluster.call(Verb::Put, &format!("{MAPS}/in-git"), in_git).await;
        world.snapshot = (world.cluster.snapshot().await, world.applied.clone());
        world
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.join("a").join(file)
    }

    fn wanted(&self) -> Names {
        self.files.values().flatten().copied().collect()
    }

    fn write(&mut self, file: &'static str, objects: Names, end: &str) {
        // A file's times are real ones, and two writes may have the same. Their sizes differ.
        self.writes += 1;
        let mut text = "#".repeat(self.writes * 7);
        text.extend(objects.iter().map(|name| format!("\n---\n{}", config_map(name))));
        fs::write(self.path(file), text + end).unwrap();
        self.files.insert(file, objects);
    }

    fn write_any(&mut self, file: &'static str, end: &str) {
        let count = self.random.random_range(1..5);
        let objects = PLAIN.into_iter().chain(PROTECTED).choose_multiple(&mut self.random, count);
        self.write(file, Names::from_iter(objects), end);
    }

    fn rename(&mut self, file: &str, to: &str) -> Names {
        fs::rename(self.path(file), self.path(to)).unwrap();
        self.files.remove(file).unwrap()
    }

    fn empty_folder(&mut self) -> Vec<&'static str> {
        let files = Vec::from_iter(std::mem::take(&mut self.files).into_keys());
        files.iter().for_each(|file| fs::remove_file(self.path(file)).unwrap());
        files
    }

    /// Replaces the manifests folder with an empty one, as a mount or an unmount does.
    fn replace_folder(&mut self) {
        let _ = fs::rename(self.path(""), self.directory.join(rand::random::<u64>().to_string()));
        fs::create_dir(self.path("")).unwrap();
        self.files.clear();
    }

    fn restart(&mut self) {
        self.cluster.restart_addons(&self.directory);
        self.cluster.elect(self.random.random_range(0..2));
    }

    async fn restore(&mut self, snapshot: Txn) {
        self.cluster.stop().await;
        self.cluster = Cluster::restore(&self.directory, snapshot).await;
        self.restart();
    }

    /// Performs one action of the model test, such as a write or a rename, on the manifest `file`. Returns whether it is an action by which
    /// an administrator removes objects on purpose.
    async fn take(&mut self, step: Step, file: &'static str) -> bool {
        match step {
            Step::Write => self.write_any(file, "\n"),
            Step::WriteAfterSyntaxError => {
                fs::write(self.path(file), "a: b: c").unwrap();
                self.settle().await;
                self.write_any(file, "\n");
            }
            Step::Delete => drop(self.rename(file, &format!("{file}.bak"))),
            Step::Rename => {
                let free = FILES.into_iter().find(|name| !self.files.contains_key(name)).unwrap_or(file);
                let objects = self.rename(file, free);
                self.files.insert(free, objects);
            }
            Step::RenameToSkip => {
                let skip = self.path(&format!("{file}.skip"));
                fs::rename(self.path(file), &skip).unwrap();
                self.settle().await;
                fs::remove_file(skip).unwrap();
                self.files.remove(file);
            }
            Step::CutShort => {
                let whole = self.files[file].clone();
                self.write(file, whole.iter().copied().take(1).collect(), "");
                self.settle().await;
                self.write(file, whole, "\n");
            }
            Step::Empty => drop(self.empty_folder()),
            Step::CopyHalf => {
                for other in self.empty_folder().into_iter().filter(|other| *other != file) {
                    sleep(Duration::from_secs(self.random.random_range(0..12))).await;
                    self.write_any(other, "\n");
                }
            }
            Step::ReplaceFolder => {
                let files = self.files.clone();
                self.replace_folder();
                files.into_keys().for_each(|file| self.write_any(file, "\n"));
            }
            Step::DeleteWhileDown => {
                self.rename(file, ".deleted");
                self.restart();
            }
            Step::Snapshot => self.snapshot = (self.cluster.snapshot().await, self.applied.clone()),
            Step::Restore => {
                self.restore(self.snapshot.0.clone()).await;
                self.applied = self.snapshot.1.clone();
            }
            Step::RestoreWhilePruning => {
                self.rename(file, ".deleted");
                sleep(Duration::from_secs(11)).await;
                self.restore(self.cluster.snapshot().await).await;
            }
        }
        matches!(step, Step::Write | Step::WriteAfterSyntaxError)
    }

    /// Lets time pass, holds a leader election at a random moment, and then compares the cluster's objects with the model.
    async fn settle(&mut self) {
        sleep(Duration::from_secs(self.random.random_range(0..20))).await;
        self.cluster.elect(self.random.random_range(0..2));
        sleep(SETTLE).await;
        self.applied.extend(self.wanted());
        let maps = self.cluster.list(MAPS).await;
        let found: BTreeSet<_> = maps.iter().map(ObjectExt::name).filter(|name| *name != "between").collect();
        assert_eq!(found, self.applied, "the objects, with {:?}", self.files);
        let secrets = self.cluster.list("kube-system/secrets").await;
        let held = secrets.iter().flat_map(|secret| crate::held_back(secret.to_string().as_bytes()));
        let command = |name| format!("kubectl delete -n default ConfigMap/{name}");
        let expected: BTreeSet<_> = (&self.applied - &self.wanted()).into_iter().map(command).collect();
        assert_eq!(BTreeSet::from_iter(held.map(|held| held.command)), expected, "with {:?}", self.files);
    }
}

#[tokio::test(start_paused = true)]
async fn only_deliberately_removed_objects_that_are_safe_to_delete_are_pruned() {
    use Step::*;
    #[rustfmt::skip]
    let steps = [
        Write, Write, WriteAfterSyntaxError, Delete, Delete, Rename, RenameToSkip, CutShort, Empty, CopyHalf, ReplaceFolder,
        DeleteWhileDown, Snapshot, Restore, RestoreWhilePruning,
    ];
    let (directory, mut pruned) = (tempfile::tempdir().unwrap(), 0);
    for seed in 0..std::env::var("ADDON_SEEDS").map_or(3, |seeds| seeds.parse().unwrap()) {
        let mut world = World::new(seed, directory.path().to_owned()).await;
        for _ in 0..STEPS {
            let (file, step) = (*FILES.choose(&mut world.random).unwrap(), *steps.choose(&mut world.random).unwrap());
            let step = if world.files.contains_key(file) { step } else { Write };
            println!("seed {seed}: {step:?} {file} of {:?}", world.files);
            let before = world.wanted();
            if world.take(step, file).await {
                let removed = &(&before - &world.wanted()) - &PROTECTED.into();
                pruned += removed.len();
                world.applied = &world.applied - &removed;
            }
            world.settle().await;
        }
        world.cluster.stop().await;
    }
    assert!(pruned > 0);
}
