//! Applies the objects whose definition has changed, and records each definition, so that no retry, restart or election applies it again.

use std::collections::BTreeMap;

use super::{Located, Reconciler};
use crate::addon::{Addon, UNKNOWN, is_bundled};
use crate::objects::{Api, Object, ObjectId};
use crate::secrets;

/// The maximum number of objects that an Event names.
const MAX_NAMED: usize = 5;

impl Reconciler {
    /// Applies what is due. `current` says of some files whether their record is up to date. If it is not, its objects wait, but still win.
    pub(super) async fn apply(
        &mut self,
        api: &Api,
        addons: &mut [Addon],
        mut located: Vec<Located<'_>>,
        mut current: BTreeMap<String, bool>,
    ) {
        // The first definition of an object wins, so the administrator's files replace the objects of bundled manifests.
        located.sort_by_key(|(at, _, object)| (object.id.rank(), is_bundled(&addons[*at].file)));
        let mut winners = BTreeMap::<ObjectId, (usize, &Object)>::new();
        let mut changed = BTreeMap::<usize, Vec<String>>::new();
        for (at, path, object) in located {
            let (id, file) = (object.id.clone(), addons[at].file.clone());
            if let Some((first, other)) = winners.get(&id) {
                if object.digest != other.digest && !is_bundled(&file) {
                    self.problems.add(&file, format!("{id}: {} already defines it differently", addons[*first].file));
                }
                continue;
            }
            let is_due = if is_bundled(&file) {
                !current.contains_key(&file)
            } else {
                self.has_changed(addons, at, object) && self.is_current(&addons[at], &mut current).await
            };
            if is_due {
                match api.apply(&file, &path, object).await {
                    Ok(has_changed) => {
                        changed.entry(at).or_default().extend(has_changed.then(|| id.to_string()));
                        self.note_applied(&file, object);
                        if id.is_job() {
                            // It may end and be gone before the other objects are applied.
                            self.update(&mut addons[at], |_| {}).await;
                        }
                    }
                    Err(error) => self.problems.add(&file, format!("{id}: {error}")),
                }
            }
            winners.insert(id, (at, object));
        }
        for (at, objects) in changed.into_iter().filter(|(_, objects)| !objects.is_empty()) {
            self.record(&addons[at].file, "Applied", format!("applied {}", abridged(&objects)));
        }
        self.save_definitions(addons, winners.iter().map(|(id, (at, _))| (id.key(), *at)).collect()).await;
    }

    /// Returns whether the object's definition differs from the one that was last applied, from this file or from any other.
    fn has_changed(&mut self, addons: &[Addon], at: usize, object: &Object) -> bool {
        let (key, file) = (object.id.key(), &addons[at].file);
        let last = addons[at].applied.get(&key).or_else(|| addons.iter().find_map(|addon| addon.applied.get(&key)));
        if last.is_some_and(|last| last == UNKNOWN) {
            let message = "an earlier version of Xebec may have run it; to apply it, change its definition";
            self.record(file, "JobSkipped", format!("did not apply {}: {message}", object.id));
        } else if last != Some(&object.digest) {
            return true;
        }
        self.note_applied(file, object);
        false
    }

    /// Returns whether the add-on's record is up to date. `known` holds the answers of this round.
    async fn is_current(&mut self, addon: &Addon, known: &mut BTreeMap<String, bool>) -> bool {
        if !known.contains_key(&addon.file) {
            let found = secrets::is_current(&self.client, addon).await;
            let found = found.map_err(|status| self.problems.add(&addon.file, status.message));
            known.insert(addon.file.clone(), found == Ok(true));
        }
        known[&addon.file]
    }

    fn note_applied(&mut self, file: &str, object: &Object) {
        if !is_bundled(file) {
            self.unsaved.entry(file.to_owned()).or_default().insert(object.id.key(), object.digest.clone());
        }
    }

    /// Stores what was applied. `winners` has the add-on whose definition counts, by the key of each object. Once that one is recorded,
    /// the others forget theirs, because they must apply it again if they win later.
    async fn save_definitions(&mut self, addons: &mut [Addon], mut winners: BTreeMap<String, usize>) {
        for addon in addons.iter_mut() {
            self.update(addon, |_| {}).await;
        }
        winners.retain(|key, at| is_bundled(&addons[*at].file) || addons[*at].applied.contains_key(key));
        for (at, addon) in addons.iter_mut().enumerate() {
            let is_own = |key: &String| winners.get(key).is_none_or(|winner| *winner == at);
            self.update(addon, |addon| addon.applied.retain(|key, _| is_own(key))).await;
        }
    }
}

fn abridged(objects: &[String]) -> String {
    match objects.split_at(objects.len().min(MAX_NAMED)) {
        (named, []) => named.join(", "),
        (named, rest) => format!("{}, and {} more", named.join(", "), rest.len()),
    }
}
