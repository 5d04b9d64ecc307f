//! The objects and indexes of an informer. This code is not generic over the object's kind, so that it is compiled only once.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use corev1_helpers::Labels;
use foldhash::HashMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::ObjectKey;
use crate::label_index::{Label, LabelIndex, LabelInterner, shrink};

pub(super) type AnyArc = Arc<dyn Any + Send + Sync>;

/// The metadata that an informer keeps for every object, readable without parsing the object.
#[derive(Debug, PartialEq, Eq)]
pub struct PartialMetadata {
    pub key: Arc<ObjectKey>,
    pub uid: Box<str>,
    /// The UID of the object's controlling owner.
    pub controller: Option<Box<str>>,
    pub labels: Arc<Labels>,
}

static NO_LABELS: Labels = Labels::new();

fn controller(meta: &ObjectMeta) -> Option<&str> {
    let mut owners = meta.owner_references.iter().flatten();
    Some(&owners.find(|owner| owner.controller == Some(true))?.uid)
}

impl PartialMetadata {
    /// Builds the partial metadata of an object that does not come from an informer.
    pub fn of(meta: &ObjectMeta) -> Arc<Self> {
        Self::with_labels(meta, Arc::new(meta.labels.clone().unwrap_or_default()))
    }

    fn with_labels(meta: &ObjectMeta, labels: Arc<Labels>) -> Arc<Self> {
        Arc::new(Self {
            key: Arc::new(ObjectKey::of_metadata(meta)),
            uid: meta.uid.as_deref().unwrap_or_default().into(),
            controller: controller(meta).map(Box::from),
            labels,
        })
    }

    fn describes(&self, meta: &ObjectMeta) -> bool {
        *self.uid == *meta.uid.as_deref().unwrap_or_default()
            && self.controller.as_deref() == controller(meta)
            && *self.labels == *meta.labels.as_ref().unwrap_or(&NO_LABELS)
    }
}

/// An object in an informer's cache, at one resourceVersion.
pub(super) struct Entry {
    /// A number that identifies this version of the object among all entries in the informer's cache.
    pub serial: u64,
    slot: Slot,
    pub metadata: Arc<PartialMetadata>,
    /// The object's JSON, which shares the watch cache's buffer.
    pub json: Bytes,
    /// The object in parsed form, if the informer keeps the objects of this kind parsed permanently. Otherwise `None`.
    pub parsed: Option<AnyArc>,
    pub summary: OnceLock<AnyArc>,
}

/// An object's position in an informer's cache. The informer's indexes refer to objects by this number.
type Slot = u32;

#[derive(Default)]
pub(super) struct Store {
    slots: Vec<Option<Arc<Entry>>>,
    free: Vec<Slot>,
    by_key: BTreeMap<Arc<ObjectKey>, Slot>,
    by_label: LabelIndex<Slot>,
    indexes: HashMap<&'static str, HashMap<String, BTreeSet<Slot>>>,
    labels: LabelInterner,
    serial: u64,
}

impl Store {
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    fn at(&self, slot: &Slot) -> Option<Arc<Entry>> {
        self.slots[*slot as usize].clone()
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Arc<Entry>> {
        self.at(self.by_key.get(key)?)
    }

    pub fn keys(&self) -> BTreeSet<Arc<ObjectKey>> {
        self.by_key.keys().cloned().collect()
    }

    pub fn all(&self) -> Vec<Arc<Entry>> {
        self.by_key.values().filter_map(|s| self.at(s)).collect()
    }

    pub fn has_namespace(&self, namespace: &str) -> bool {
        self.by_label.candidates(namespace, &[]).next().is_some()
    }

    pub fn select(
        &self,
        namespace: &str,
        required: &[Label<'_>],
        matches: &dyn Fn(&PartialMetadata) -> bool,
    ) -> Vec<Arc<Entry>> {
        let candidates = self.by_label.candidates(namespace, required);
        let entries = candidates.filter_map(|slot| self.at(slot));
        sorted(entries.filter(|e| e.metadata.key.namespace == namespace && matches(&e.metadata)))
    }

    fn indexed(&self, index: &str, value: &str) -> Option<&BTreeSet<Slot>> {
        self.indexes.get(index)?.get(value)
    }

    pub fn by_index(&self, index: &str, value: &str) -> Vec<Arc<Entry>> {
        let slots = self.indexed(index, value).into_iter().flatten();
        sorted(slots.filter_map(|slot| self.at(slot)))
    }

    pub fn count_by_index(&self, index: &str, value: &str) -> usize {
        self.indexed(index, value).map_or(0, BTreeSet::len)
    }

    /// Adds an object, or replaces its `old` version.
    pub fn put(&mut self, old: Option<&Entry>, meta: &ObjectMeta, json: Bytes, parsed: Option<AnyArc>) -> Arc<Entry> {
        let slot = old.map(|old| old.slot).or_else(|| self.free.pop());
        let slot = slot.unwrap_or_else(|| {
            self.slots.push(None);
            (self.slots.len() - 1) as Slot
        });
        let metadata = match old {
            Some(old) if old.metadata.describes(meta) => old.metadata.clone(),
            Some(old) => {
                self.unlink(old);
                self.link(slot, meta)
            }
            None => self.link(slot, meta),
        };
        self.serial += 1;
        let entry = Arc::new(Entry { serial: self.serial, slot, metadata, json, parsed, summary: OnceLock::new() });
        self.slots[slot as usize] = Some(entry.clone());
        entry
    }

    /// Removes an object from the informer's cache. The caller must already have removed it from all named indexes.
    pub fn remove(&mut self, entry: &Entry) {
        self.unlink(entry);
        self.slots[entry.slot as usize] = None;
        self.free.push(entry.slot);
    }

    fn link(&mut self, slot: Slot, meta: &ObjectMeta) -> Arc<PartialMetadata> {
        let labels = meta.labels.as_ref().unwrap_or(&NO_LABELS);
        let metadata = PartialMetadata::with_labels(meta, self.labels.intern(labels));
        self.by_label.insert(&metadata.key.namespace, labels, &slot);
        self.by_key.insert(metadata.key.clone(), slot);
        metadata
    }

    fn unlink(&mut self, entry: &Entry) {
        let PartialMetadata { key, labels, .. } = &*entry.metadata;
        self.by_label.remove(&key.namespace, labels, &entry.slot);
        self.by_key.remove(key);
        self.labels.release();
    }

    pub fn reindex(&mut self, entry: &Entry, name: &'static str, [before, after]: [Vec<String>; 2]) {
        if before == after {
            return;
        }
        let index = self.indexes.entry(name).or_default();
        for value in before {
            if let Some(slots) = index.get_mut(&value)
                && slots.remove(&entry.slot)
                && slots.is_empty()
            {
                index.remove(&value);
                shrink(index);
            }
        }
        for value in after {
            index.entry(value).or_default().insert(entry.slot);
        }
    }
}

fn sorted(entries: impl Iterator<Item = Arc<Entry>>) -> Vec<Arc<Entry>> {
    let mut entries = Vec::from_iter(entries);
    entries.sort_unstable_by(by_key);
    entries
}

fn by_key(a: &Arc<Entry>, b: &Arc<Entry>) -> std::cmp::Ordering {
    a.metadata.key.cmp(&b.metadata.key)
}
