//! On the leader: makes the cluster's objects match the stored add-ons, and reports what it cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use api_client::{Client, EventRecorder, EventType};
use health::Check;
use tokio::time::{Instant, timeout};

use crate::addon::Addon;
use crate::objects::{Api, Object, ObjectId, Pruned};
use crate::secrets::{self, Addons, Stored};
use crate::{Config, manifest};

/// How often objects are compared with what was applied.
const HEAL_INTERVAL: Duration = Duration::from_secs(10);
/// A problem is retried and reported after this: a new CRD takes a moment to be served.
const RETRY: Duration = Duration::from_secs(2);
/// No manifest has changed for this long before anything is pruned: an object may be on its way to another file.
const PRUNE_DELAY: Duration = Duration::from_secs(10);
/// Problems in the health check; all are Events.
const MAX_SHOWN: usize = 5;
const FIX: &str = "correct the files in DATA_DIR/server/manifests; `kubectl events -n kube-system` has all errors";

pub async fn run(config: &Config, client: &Client, mut stored: Stored) {
    let check = config.health.check("addons", FIX);
    let mut leadership = config.leadership.clone();
    loop {
        check.pass();
        let fence = leadership.borrow_and_update().clone();
        let leads = fence.is_some();
        tokio::select! {
            () = lead(client.fenced(fence), &mut stored, &check), if leads => {}
            changed = leadership.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

async fn lead(client: Client, stored: &mut Stored, check: &Check) {
    let mut reconciler = Reconciler {
        events: EventRecorder::start(client.clone(), "xebec-addons"),
        client,
        files: BTreeMap::new(),
        changed: Instant::now(),
        problems: Problems::default(),
    };
    loop {
        let addons = stored.borrow_and_update().clone();
        if let Some(addons) = addons {
            reconciler.reconcile(addons, stored).await;
        }
        let has_new = reconciler.problems.report(&reconciler.events, check);
        let _ = timeout(
            if has_new { RETRY } else { HEAL_INTERVAL },
            stored.changed(),
        )
        .await;
    }
}

struct Reconciler {
    client: Client,
    events: EventRecorder,
    files: Files,
    /// When a manifest last changed.
    changed: Instant,
    problems: Problems,
}

/// The digest and the objects of each.
type Files = BTreeMap<String, (String, Vec<Object>)>;
/// An object with its file and its path in the API.
type Located<'a> = (&'a str, String, &'a mut Object);

impl Reconciler {
    async fn reconcile(&mut self, addons: Addons, stored: &Stored) {
        let mut addons: Vec<Addon> = addons.into_values().collect();
        addons.sort_by(|a, b| a.file.cmp(&b.file));
        let mut files = self.load(&addons);
        let mut api = Api::new(self.client.clone());
        // What files ask for, and what they may ask for once its kind is served.
        let (mut wanted, mut unknown) = (BTreeSet::new(), Vec::new());
        let mut located: Vec<Located<'_>> = Vec::new();
        for (addon, (file, (_, objects))) in addons.iter_mut().zip(&mut files) {
            if addon.is_skipped() {
                wanted.extend(addon.inventory.clone());
                continue;
            }
            let (mut own, mut inventory) = (Vec::new(), addon.inventory.clone());
            for object in objects {
                match api.locate(object).await {
                    Ok(path) => {
                        wanted.insert(object.id.clone());
                        inventory.insert(object.id.clone());
                        own.push((file.as_str(), path, object));
                    }
                    Err(error) => {
                        self.problems.add(file, format!("{}: {error}", object.id));
                        unknown.push(&*object);
                    }
                }
            }
            // First, so that the next leader knows all that it may have to prune.
            if self.save(addon, inventory).await {
                located.extend(own);
            }
        }
        self.apply(&api, located).await;
        let is_settled =
            self.changed.elapsed() >= PRUNE_DELAY && !stored.has_changed().unwrap_or(true);
        if is_settled && !addons.iter().any(Addon::is_broken) {
            let is_wanted = |id: &ObjectId| {
                wanted.contains(id) || unknown.iter().any(|object| object.may_be(id))
            };
            self.prune(&mut api, &mut addons, &is_wanted).await;
            self.forget_moved(&mut addons, &files).await;
        }
        for addon in &addons {
            for problem in addon.problems() {
                self.problems.add(&addon.file, problem);
            }
        }
        self.files = files;
    }

    /// An entry for each add-on; only those that changed are decompressed.
    fn load(&mut self, addons: &[Addon]) -> Files {
        let mut files = BTreeMap::new();
        for Addon {
            file,
            digest,
            manifest,
            ..
        } in addons
        {
            let known = self.files.remove(file).filter(|(known, _)| known == digest);
            let loaded = known.unwrap_or_else(|| {
                self.changed = Instant::now();
                match manifest::decompress(manifest) {
                    Ok(values) => (
                        digest.clone(),
                        values
                            .into_iter()
                            .map(|value| Object::new(file, value))
                            .collect(),
                    ),
                    Err(error) => {
                        let secret = secrets::name(file);
                        self.problems
                            .add(file, format!("delete the damaged Secret {secret}: {error}"));
                        Default::default()
                    }
                }
            });
            files.insert(file.clone(), loaded);
        }
        files
    }

    async fn apply(&mut self, api: &Api, mut located: Vec<Located<'_>>) {
        located.sort_by_key(|(.., object)| object.id.rank());
        let mut done = BTreeMap::<ObjectId, (&str, &Object)>::new();
        let mut changed = BTreeMap::<&str, Vec<String>>::new();
        for (file, path, object) in located {
            let id = object.id.clone();
            if let Some((first, other)) = done.get(&id) {
                if !object.equals(other) {
                    self.problems.add(
                        file,
                        format!("{id}: {first} already defines it differently"),
                    );
                }
                continue;
            }
            match api.apply(&path, object).await {
                Ok(true) => changed.entry(file).or_default().push(id.to_string()),
                Ok(false) => {}
                Err(error) => self.problems.add(file, format!("{id}: {error}")),
            }
            done.insert(id, (file, object));
        }
        for (file, objects) in changed {
            self.record(
                file,
                "Applied",
                format!("applied {}", abridged(&objects, ", ")),
            );
        }
    }

    /// Leaves out files that were not applied whole: they may have been cut short.
    async fn prune(
        &mut self,
        api: &mut Api,
        addons: &mut [Addon],
        is_wanted: &(dyn Fn(&ObjectId) -> bool + Sync),
    ) {
        let mut addons: Vec<_> = addons
            .iter_mut()
            .filter(|addon| !self.problems.has(&addon.file))
            .collect();
        let mut unwanted = Vec::new();
        for addon in &addons {
            let ids = addon.inventory.iter().filter(|id| !is_wanted(id));
            unwanted.extend(ids.map(|id| (id.rank(), id.clone(), addon.file.clone())));
        }
        unwanted.sort();
        let mut pruned = BTreeSet::new();
        while let Some((_, id, file)) = unwanted.pop() {
            match api.prune(&id).await {
                Ok(Pruned::Deleted) => self.record(&file, "Pruned", format!("deleted {id}")),
                Ok(Pruned::Kept) => self.record(
                    &file,
                    "PruneSkipped",
                    format!("kept {id}, which may hold data; delete it with kubectl"),
                ),
                Ok(Pruned::Nothing) => {}
                Err(status) => {
                    self.problems
                        .add(&file, format!("cannot delete {id}: {}", status.message));
                    continue;
                }
            }
            pruned.insert(id);
        }
        for addon in &mut addons {
            let inventory = &addon.inventory - &pruned;
            self.save(addon, inventory).await;
        }
    }

    /// An object that has moved to another file is that file's to prune.
    async fn forget_moved(&mut self, addons: &mut [Addon], files: &Files) {
        for at in 0..addons.len() {
            let own: BTreeSet<_> = files[&addons[at].file]
                .1
                .iter()
                .map(|object| &object.id)
                .collect();
            let count = |id: &ObjectId| {
                addons
                    .iter()
                    .filter(|addon| addon.inventory.contains(id))
                    .count()
            };
            let mut inventory = addons[at].inventory.clone();
            inventory.retain(|id| own.contains(id) || count(id) == 1);
            self.save(&mut addons[at], inventory).await;
        }
    }

    /// Whether the add-on has this inventory now.
    async fn save(&mut self, addon: &mut Addon, inventory: BTreeSet<ObjectId>) -> bool {
        if inventory == addon.inventory {
            return true;
        }
        addon.inventory = inventory;
        let saved = secrets::save(&self.client, addon).await;
        saved
            .map_err(|status| self.problems.add(&addon.file, status.message))
            .is_ok()
    }

    fn record(&self, file: &str, reason: &str, message: String) {
        tracing::info!("add-on {file}: {message}");
        self.events.record_about(
            secrets::reference(file),
            EventType::Normal,
            reason,
            format!("{file}: {message}"),
        );
    }
}

/// Each is a file and a message.
#[derive(Default)]
struct Problems {
    /// Of this round.
    found: BTreeSet<(String, String)>,
    /// Since when each file has had some.
    since: BTreeMap<String, Instant>,
    reported: BTreeSet<(String, String)>,
}

impl Problems {
    fn add(&mut self, file: &str, problem: impl Display) {
        let message = format!("{file}: {problem}").replace('\n', " ");
        self.found.insert((file.to_owned(), message));
    }

    fn has(&self, file: &str) -> bool {
        self.found.iter().any(|(found, _)| found == file)
    }

    /// Ends a round. Returns whether some are too new to be reported.
    fn report(&mut self, events: &EventRecorder, check: &Check) -> bool {
        let found = std::mem::take(&mut self.found);
        let since = |file: &String| self.since.get(file).copied().unwrap_or_else(Instant::now);
        self.since = found
            .iter()
            .map(|(file, _)| (file.clone(), since(file)))
            .collect();
        let (lasting, new): (BTreeSet<_>, _) = found
            .into_iter()
            .partition(|(file, _)| self.since[file].elapsed() >= RETRY);
        for (file, message) in lasting.difference(&self.reported) {
            events.record_about(
                secrets::reference(file),
                EventType::Warning,
                "ApplyFailed",
                message,
            );
        }
        let messages: Vec<_> = lasting.iter().map(|(_, message)| message.clone()).collect();
        match messages.is_empty() {
            true => check.pass(),
            false => check.fail(abridged(&messages, " | ")),
        }
        self.reported = lasting;
        !new.is_empty()
    }
}

fn abridged(all: &[String], separator: &str) -> String {
    match all.split_at(all.len().min(MAX_SHOWN)) {
        (shown, []) => shown.join(separator),
        (shown, rest) => format!(
            "{}{separator}and {} more",
            shown.join(separator),
            rest.len()
        ),
    }
}
