//! A cache that forgets what was least recently used, half of it at a time.

use std::hash::Hash;

use foldhash::HashMap;

/// Values with weights, in two generations.
pub struct Lru<K, V> {
    young: HashMap<K, (V, usize)>,
    old: HashMap<K, (V, usize)>,
    young_weight: usize,
    /// What one generation may weigh.
    pub limit: usize,
}

impl<K: Copy + Eq + Hash, V> Lru<K, V> {
    pub fn new(limit: usize) -> Self {
        Self {
            young: HashMap::default(),
            old: HashMap::default(),
            young_weight: 0,
            limit,
        }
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

    /// Forgets what was not used since the last time.
    pub fn age(&mut self) {
        self.old = std::mem::take(&mut self.young);
        self.young_weight = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_used_stays_and_the_rest_is_bounded() {
        let mut cache = Lru::new(10);
        for key in 0..1000 {
            cache.insert(key, (), 1);
            assert!(cache.get(0).is_some());
            assert!(cache.young.len() + cache.old.len() <= 20);
        }
    }
}
