//! A set of pod selectors, each with its number of matching pods per node. An index by label finds the selectors for a pod without
//! evaluating all of them.

use std::hash::Hash;
use std::sync::Arc;

use corev1_helpers::Labels;
use foldhash::HashMap;

use crate::selector::Selector;
use crate::topology::{NodeId, Topology};

/// The number of pods on each node that match a pod selector or have a certain affinity term. A node whose count is zero has no entry.
#[derive(Clone, Debug, Default)]
pub struct Counts(HashMap<NodeId, i64>);

impl Counts {
    pub fn add(&mut self, node: NodeId, by: i64) {
        let count = self.0.entry(node).or_default();
        *count += by;
        if *count == 0 {
            self.0.remove(&node);
        }
    }

    pub fn on(&self, node: NodeId) -> i64 {
        self.0.get(&node).copied().unwrap_or(0)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sums the pod counts per topology domain, over the nodes that `counted` accepts.
    pub fn by_domain(&self, topology: &Topology, counted: impl Fn(NodeId) -> bool) -> Vec<i64> {
        let mut sums = vec![0; topology.len()];
        for (node, count) in &self.0 {
            if let Some(domain) = topology.domain(*node).filter(|_| counted(*node)) {
                sums[domain] += count;
            }
        }
        sums
    }
}

/// A type that can be a key in `Selections`. Each key has a label selector, and `Selections` indexes the keys by the labels of their
/// selectors.
pub trait Selects: Clone + Eq + Hash {
    fn selector(&self) -> &Selector;
}

#[derive(Debug)]
struct Entry<K> {
    key: K,
    counts: Arc<Counts>,
    /// The logical time at which this selector's pod counts were last used, so that the least recently used entry can be evicted.
    used: u64,
}

/// A set of pod selectors, each with its number of matching pods per node, indexed by label.
#[derive(Debug)]
pub struct Selections<K> {
    numbers: HashMap<K, usize>,
    entries: Vec<Option<Entry<K>>>,
    free: Vec<usize>,
    /// The indexes of the entries, by the key and value of a label that their selector requires.
    by_label: HashMap<String, HashMap<String, Vec<usize>>>,
    /// The indexes of the entries that are not in `by_label`, because their selector does not require any label to have one particular
    /// value.
    others: Vec<usize>,
    clock: u64,
}

impl<K> Default for Selections<K> {
    fn default() -> Self {
        Self {
            numbers: HashMap::default(),
            entries: Vec::new(),
            free: Vec::new(),
            by_label: HashMap::default(),
            others: Vec::new(),
            clock: 0,
        }
    }
}

impl<K: Selects> Selections<K> {
    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    pub fn get(&mut self, key: &K) -> Option<Arc<Counts>> {
        self.clock += 1;
        let entry = self.entries[*self.numbers.get(key)?].as_mut()?;
        entry.used = self.clock;
        Some(entry.counts.clone())
    }

    pub fn insert(&mut self, key: K, counts: Arc<Counts>) {
        self.clock += 1;
        let at = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() - 1
        });
        self.bucket(&key).push(at);
        self.numbers.insert(key.clone(), at);
        let used = self.clock;
        self.entries[at] = Some(Entry { key, counts, used });
    }

    pub fn remove(&mut self, key: &K) {
        let Some(at) = self.numbers.remove(key) else {
            return;
        };
        self.entries[at] = None;
        self.free.push(at);
        self.bucket(key).retain(|other| *other != at);
        if let Some((name, value)) = key.selector().anchor()
            && let Some(values) = self.by_label.get_mut(name)
        {
            if values.get(value).is_some_and(Vec::is_empty) {
                values.remove(value);
            }
            if values.is_empty() {
                self.by_label.remove(name);
            }
        }
    }

    /// Removes the least recently used pod selector, together with its pod counts.
    pub fn remove_oldest(&mut self) {
        let entries = self.entries.iter().flatten();
        let oldest = entries.min_by_key(|entry| entry.used);
        if let Some(key) = oldest.map(|entry| entry.key.clone()) {
            self.remove(&key);
        }
    }

    /// Adds `by` to the number of pods on `node` that are counted for the pod selector `key`. The selector's entry is created if needed,
    /// and removed once it counts no pods.
    pub fn add(&mut self, key: &K, node: NodeId, by: i64) {
        if !self.numbers.contains_key(key) {
            self.insert(key.clone(), Arc::default());
        }
        let at = self.numbers[key];
        let entry = self.entries[at].as_mut().expect("numbered entries exist");
        let counts = Arc::make_mut(&mut entry.counts);
        counts.add(node, by);
        if counts.is_empty() {
            self.remove(key);
        }
    }

    /// Adds `by` to the pod count of `node` for each pod selector in this set that matches a pod with these `labels`. `selects` is called
    /// with the selectors that may match, and returns whether one does.
    pub fn add_selected(&mut self, labels: &Labels, node: NodeId, by: i64, selects: impl Fn(&K) -> bool) {
        let near: Vec<usize> = self.near(labels).collect();
        for at in near {
            if let Some(entry) = self.entries[at].as_mut().filter(|e| selects(&e.key)) {
                Arc::make_mut(&mut entry.counts).add(node, by);
            }
        }
    }

    /// Returns the selectors that may match a pod with these labels, each with its number of matching pods per node. They come from the
    /// label index, so the caller must still evaluate them.
    pub fn candidates(&self, labels: &Labels) -> impl Iterator<Item = (&K, &Arc<Counts>)> {
        let entries = self.near(labels).filter_map(|at| self.entries[at].as_ref());
        entries.map(|entry| (&entry.key, &entry.counts))
    }

    fn near(&self, labels: &Labels) -> impl Iterator<Item = usize> {
        let labeled = labels.iter().filter_map(|(key, value)| self.by_label.get(key)?.get(value));
        labeled.flatten().chain(&self.others).copied()
    }

    fn bucket(&mut self, key: &K) -> &mut Vec<usize> {
        match key.selector().anchor() {
            Some((name, value)) => {
                let values = self.by_label.entry(name.to_owned()).or_default();
                values.entry(value.to_owned()).or_default()
            }
            None => &mut self.others,
        }
    }
}
