//! A cache that evicts its least recently used entries, half of the cache at a time.

use std::hash::Hash;

use foldhash::HashMap;

/// An approximate LRU cache in which each value has a weight. The entries are kept in two maps, a young generation for recently used
/// entries and an old generation for the rest, and the total weight of each is limited.
pub struct Lru<K, V> {
    young: HashMap<K, (V, usize)>,
    old: HashMap<K, (V, usize)>,
    young_weight: usize,
    /// The maximum total weight of the values in each of the cache's two generations, `young` and `old`.
    pub limit: usize,
}

impl<K: Copy + Eq + Hash, V> Lru<K, V> {
    pub fn new(limit: usize) -> Self {
        Self { young: HashMap::default(), old: HashMap::default(), young_weight: 0, limit }
    }

    pub fn get(&mut self, key: K) -> Option<&V> {
        if let Some((value, weight)) = self.old.remove(&key) {
            self.insert(key, value, weight);
        }
        self.young.get(&key).map(|(value, _)| value)
    }

    pub fn insert(&mut self, key: K, value: V, weight: usize) {
        self.remove(key);
        if self.young_weight >= self.limit {
            self.age();
        }
        self.young_weight += weight;
        self.young.insert(key, (value, weight));
    }

    pub fn remove(&mut self, key: K) -> Option<V> {
        let young = self.young.remove(&key);
        self.young_weight -= young.as_ref().map_or(0, |(_, weight)| *weight);
        let (value, _) = young.or_else(|| self.old.remove(&key))?;
        Some(value)
    }

    /// Evicts the cache entries that have not been used since the previous call of this method.
    pub fn age(&mut self) {
        self.old = std::mem::take(&mut self.young);
        self.young_weight = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_keeps_recently_used_entries_and_stays_bounded() {
        let mut cache = Lru::new(10);
        for key in 0..1000 {
            cache.insert(key, (), 1);
            assert!(cache.get(0).is_some());
            assert!(cache.young.len() + cache.old.len() <= 20);
        }
    }
}
