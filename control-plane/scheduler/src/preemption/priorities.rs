//! Counts the assigned pods of each priority, to tell at once that a pod has no lower-priority pods to preempt.

use std::collections::BTreeMap;

/// The number of assigned pods of each priority.
#[derive(Debug, Default)]
pub struct Priorities(BTreeMap<i32, usize>);

impl Priorities {
    pub fn add(&mut self, priority: i32) {
        *self.0.entry(priority).or_default() += 1;
    }

    pub fn remove(&mut self, priority: i32) {
        if let Some(count) = self.0.get_mut(&priority) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&priority);
            }
        }
    }

    pub fn any_below(&self, priority: i32) -> bool {
        self.0.keys().next().is_some_and(|lowest| *lowest < priority)
    }
}
