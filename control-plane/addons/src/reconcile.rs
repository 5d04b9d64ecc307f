//! Applies and prunes the objects of the stored add-ons, and reports the problems that it cannot resolve. It runs on the leader.

mod apply;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api_client::{Client, EventRecorder, EventType, ObjectKey, Pacer};
use health::Check;
use tokio::time::{Instant, timeout};

use crate::addon::Addon;
use crate::objects::{Api, Object, ObjectId, is_managed};
use crate::problems::{Problems, RETRY};
use crate::prune::{Pruned, Pruner};
use crate::prune_exemptions::Reason;
use crate::secrets::{self, Addons, Stored};
use crate::{Config, manifest};

/// How often failed objects are retried, and those of bundled manifests restored.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long all manifests must be unchanged before anything is pruned, because an object may be moving to another file.
const PRUNE_DELAY: Duration = Duration::from_secs(10);
const FIX: &str = "correct the files in DATA_DIR/server/manifests; `kubectl events -n kube-system` has all errors";

pub async fn run(config: &Config, client: &Client, mut stored: Stored) {
    let check = config.health.check("addons", FIX);
    let mut leadership = config.leadership.clone();
    loop {
        check.pass();
        let fence = leadership.borrow_and_update().clone();
        let leads = fence.is_some();
        tokio::select! {
            () = lead(client.fenced(fence), config, &mut stored, &check), if leads => {}
            changed = leadership.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

async fn lead(client: Client, config: &Config, stored: &mut Stored, check: &Check) {
    let mut reconciler = Reconciler {
        events: EventRecorder::start(client.clone(), "xebec-addons"),
        client,
        pacer: Pacer::start(&config.health, "hot-loop-addons"),
        cluster_id: config.cluster_id,
        files: BTreeMap::new(),
        unsaved: BTreeMap::new(),
        changed: Instant::now(),
        problems: Problems::default(),
    };
    loop {
        let addons = stored.borrow_and_update().clone();
        if let Some(addons) = addons {
            reconciler.reconcile(addons, stored).await;
        }
        let has_new = reconciler.problems.report(&reconciler.events, check);
        let until_settled = PRUNE_DELAY.checked_sub(reconciler.changed.elapsed()).filter(|left| !left.is_zero());
        let pause = if has_new { RETRY } else { until_settled.unwrap_or(INTERVAL) };
        let _ = timeout(pause, stored.changed()).await;
    }
}

struct Reconciler {
    client: Client,
    /// Paces the writes of each add-on's Secret. No other write starts the next round.
    pacer: Pacer,
    cluster_id: u64,
    events: EventRecorder,
    files: Files,
    /// The entries of each add-on's `applied` that its Secret still lacks, by file name.
    unsaved: BTreeMap<String, BTreeMap<String, String>>,
    /// When a manifest last changed.
    changed: Instant,
    problems: Problems,
}

/// The digest and the objects of each add-on, by file name.
type Files = BTreeMap<String, (String, Vec<Object>)>;
/// An add-on's object as a tuple: the index of the add-on, the object's path in the API, and the object itself.
type Located<'a> = (usize, String, &'a mut Object);

impl Reconciler {
    async fn reconcile(&mut self, addons: Addons, stored: &Stored) {
        let mut addons: Vec<Addon> = addons.into_values().collect();
        addons.sort_by(|a, b| a.file.cmp(&b.file));
        let mut api = Api::new(self.client.clone());
        // Before anything is applied, because a file that has returned must recreate what was deleted meanwhile.
        self.forget_released(&mut api, &mut addons).await;
        let mut files = self.load(&addons);
        // What files ask for, and what they may ask for once its kind is served.
        let (mut wanted, mut unknown) = (BTreeSet::new(), Vec::new());
        let (mut located, mut current) = (Vec::<Located<'_>>::new(), BTreeMap::new());
        for (at, (addon, (file, (_, objects)))) in addons.iter_mut().zip(&mut files).enumerate() {
            if addon.is_skipped() {
                wanted.extend(addon.inventory.clone());
                continue;
            }
            let mut ids = Vec::new();
            for object in objects {
                match api.locate(object).await {
                    Ok(path) => {
                        wanted.insert(object.id.clone());
                        ids.push(object.id.clone());
                        located.push((at, path, object));
                    }
                    Err(error) => {
                        self.problems.add(file, format!("{}: {error}", object.id));
                        unknown.push(&*object);
                    }
                }
            }
            // First, so that the next leader knows all that it may have to prune.
            if !self.update(addon, |addon| addon.inventory.extend(ids)).await {
                current.insert(file.clone(), false);
            }
        }
        self.apply(&api, &mut addons, located, current).await;
        for addon in &mut addons {
            self.update(addon, |addon| addon.held.retain(|(id, _)| !wanted.contains(id))).await;
        }
        let is_settled = self.changed.elapsed() >= PRUNE_DELAY && !stored.has_changed().unwrap_or(true);
        if is_settled && !addons.iter().any(Addon::is_broken) {
            let is_wanted = |id: &ObjectId| wanted.contains(id) || unknown.iter().any(|object| object.may_be(id));
            self.prune(&mut api, &mut addons, &is_wanted).await;
            self.forget_moved(&mut addons, &files).await;
        }
        for addon in &addons {
            for problem in addon.problems() {
                self.problems.add(&addon.file, problem);
            }
        }
        self.unsaved.retain(|file, _| files.contains_key(file));
        self.files = files;
    }

    /// Returns the digest and objects of each add-on. Only manifests that have changed are decompressed.
    fn load(&mut self, addons: &[Addon]) -> Files {
        let mut files = BTreeMap::new();
        for Addon { file, digest, manifest, withdrawn, .. } in addons {
            let (digest, manifest) = if *withdrawn { ("", &[][..]) } else { (&**digest, &**manifest) };
            let known = self.files.remove(file).filter(|(known, _)| known == digest);
            let loaded = known.unwrap_or_else(|| {
                self.changed = Instant::now();
                match manifest::decompress(manifest) {
                    Ok(values) => (digest.to_owned(), values.into_iter().map(Object::new).collect()),
                    Err(error) => {
                        let secret = secrets::name(file);
                        self.problems.add(file, format!("delete the damaged Secret {secret}: {error}"));
                        Default::default()
                    }
                }
            });
            files.insert(file.clone(), loaded);
        }
        files
    }

    /// Deletes the objects that were applied from add-on manifest files and for which `is_wanted` now returns false. It skips the objects
    /// of files that were not applied completely, because such a file may be truncated.
    async fn prune(&mut self, api: &mut Api, addons: &mut [Addon], is_wanted: &(dyn Fn(&ObjectId) -> bool + Sync)) {
        let mut unwanted = Vec::new();
        for (at, addon) in addons.iter().enumerate().filter(|(_, addon)| !self.problems.has(&addon.file)) {
            for id in addon.inventory.iter().filter(|id| !is_wanted(id)) {
                unwanted.push((id.rank(), id.clone(), at, self.doubt(id, addons)));
            }
        }
        unwanted.sort();
        let (mut pruner, mut updated) = (Pruner::new(api), addons.to_vec());
        while let Some((_, id, at, doubt)) = unwanted.pop() {
            let Addon { file, held, inventory, applied, .. } = &mut updated[at];
            let chart = ObjectId { kind: "HelmChart".into(), ..id.clone() };
            let has_left_with_chart =
                id.kind == "HelmChartConfig" && !is_wanted(&chart) && addons.iter().any(|addon| addon.has(&chart));
            let outcome = if has_left_with_chart {
                Ok(Pruned::Held(Reason::ConfiguresChart))
            } else {
                pruner.prune(&id, doubt).await
            };
            match outcome {
                Ok(Pruned::Deleted) => self.record(file, "Pruned", format!("deleted {id}")),
                Ok(Pruned::Held(reason)) => {
                    self.record(file, "PruneSkipped", format!("kept {id}: {}; see `xebec status`", reason.text()));
                    held.insert((id.clone(), reason));
                }
                Ok(Pruned::Nothing) => {}
                Err(status) => {
                    self.problems.add(file, format!("cannot delete {id}: {}", status.message));
                    continue;
                }
            }
            inventory.remove(&id);
            if doubt.is_none() {
                applied.remove(&id.key());
            }
        }
        for (addon, mut updated) in addons.iter_mut().zip(updated) {
            if !self.problems.has(&addon.file) {
                updated.removed.clear();
            }
            self.update(addon, |addon| *addon = updated).await;
        }
    }

    /// Returns why the way in which an object has left its manifests does not allow pruning it. An object that several files had must have
    /// been removed from each.
    fn doubt(&self, id: &ObjectId, addons: &[Addon]) -> Option<Reason> {
        addons.iter().filter(|addon| addon.has(id)).find_map(|addon| {
            if addon.is_deleted() {
                return Some(Reason::FileDeleted);
            }
            let is_confirmed = addon.is_removal_confirmed(id, self.cluster_id) && !self.problems.has(&addon.file);
            (!is_confirmed).then_some(Reason::Unconfirmed)
        })
    }

    /// Updates each add-on's list of held objects, which are those that were not pruned although no manifest has them any more. An object
    /// leaves the list if it was deleted, or has lost the annotation that marks it as managed.
    async fn forget_released(&mut self, api: &mut Api, addons: &mut [Addon]) {
        for addon in addons {
            let mut held = BTreeSet::new();
            for (id, reason) in &addon.held {
                let found = api.find(id).await;
                if found.map_or(true, |found| found.is_some_and(|(_, live)| is_managed(&live))) {
                    held.insert((id.clone(), *reason));
                }
            }
            self.update(addon, |addon| addon.held = held).await;
        }
    }

    /// Removes from each add-on's inventory the objects that have moved to another manifest file. The add-on of that other file is then
    /// responsible for pruning them.
    async fn forget_moved(&mut self, addons: &mut [Addon], files: &Files) {
        for at in 0..addons.len() {
            let own: BTreeSet<_> = files[&addons[at].file].1.iter().map(|object| &object.id).collect();
            let count = |id: &ObjectId| addons.iter().filter(|addon| addon.inventory.contains(id)).count();
            let mut inventory = addons[at].inventory.clone();
            inventory.retain(|id| own.contains(id) || count(id) == 1);
            self.update(&mut addons[at], |addon| addon.inventory = inventory).await;
        }
    }

    /// Applies `change` to the add-on's record, adds what was applied since it was saved, and returns whether that was stored.
    async fn update(&mut self, addon: &mut Addon, change: impl FnOnce(&mut Addon)) -> bool {
        let mut changed = addon.clone();
        changed.applied.extend(self.unsaved.get(&addon.file).cloned().unwrap_or_default());
        change(&mut changed);
        changed.forget_former_objects();
        if changed != *addon {
            let saving = secrets::save(&self.client, &mut changed);
            if let Err(status) = self.pacer.run(ObjectKey::new("", &addon.file), saving).await {
                self.problems.add(&addon.file, status.message);
                return false;
            }
        }
        self.unsaved.remove(&addon.file);
        *addon = changed;
        true
    }

    fn record(&self, file: &str, reason: &str, message: String) {
        tracing::info!("add-on {file}: {message}");
        self.events.record_about(secrets::reference(file), EventType::Normal, reason, format!("{file}: {message}"));
    }
}
