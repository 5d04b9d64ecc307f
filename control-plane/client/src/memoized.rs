//! Memoizes a value computed from all objects of some kinds. It is recomputed once per change of any of them, however often it is read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::ObjectReader;

/// A memoized value computed from the objects of `N` built-in kinds. Reading it costs a few atomic loads.
pub struct Memoized<T, const N: usize> {
    changes: [Arc<AtomicU64>; N],
    /// The memoized value, together with the change counter that each of its `N` input kinds had when it was computed.
    current: ArcSwap<([u64; N], T)>,
    preparing: Mutex<()>,
}

impl<T: Clone + Default, const N: usize> Memoized<T, N> {
    pub fn new(reader: &dyn ObjectReader, group: &str, plurals: [&str; N]) -> Self {
        Self {
            changes: plurals.map(|plural| reader.changes(group, plural)),
            // No kind has come so far: the first question prepares.
            current: ArcSwap::from_pointee(([u64::MAX; N], T::default())),
            preparing: Mutex::default(),
        }
    }

    /// Returns the value for the current objects, recomputing it with `prepare` if they have changed.
    pub fn get(&self, prepare: impl FnOnce() -> T) -> T {
        let current = self.current.load();
        if current.0 == self.now() {
            return current.1.clone();
        }
        let _alone = self.preparing.lock();
        // Read before the objects: what comes between is seen the next time.
        let now = self.now();
        let current = self.current.load();
        if current.0 == now {
            return current.1.clone();
        }
        let value = prepare();
        self.current.store(Arc::new((now, value.clone())));
        value
    }

    fn now(&self) -> [u64; N] {
        std::array::from_fn(|i| self.changes[i].load(Ordering::Acquire))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake::Objects;

    #[test]
    fn memoized_value_is_recomputed_only_after_its_objects_change() {
        let objects = Objects::default();
        let prepared: Memoized<usize, 1> = Memoized::new(&objects, "", ["things"]);
        let mut computed = 0;
        for count in 0..3 {
            for _ in 0..2 {
                let found = prepared.get(|| {
                    computed += 1;
                    objects.count("", "things", None)
                });
                assert_eq!((found, computed), (count, count + 1));
            }
            objects.put("", "things", json!({"metadata": {"name": count.to_string()}}));
        }
    }
}
