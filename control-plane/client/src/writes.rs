//! Counts the writes that one reconciliation makes through any [`Client`](crate::Client), so that its key can be paced.

use std::cell::RefCell;

use crate::backend::Verb;

tokio::task_local! {
    static WRITES: RefCell<Writes>;
}

/// What one reconciliation has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    /// Whether it has sent a write, even one that failed.
    pub(crate) has_written: bool,
    /// Whether it has created an object of any kind.
    pub(crate) has_created: bool,
    pub(crate) created_pods: u32,
}

impl Writes {
    /// Runs `work`, and returns its output with its writes. Writes of tasks that it spawns are not counted.
    pub async fn of<T>(work: impl Future<Output = T>) -> (T, Self) {
        WRITES.scope(RefCell::default(), async { (work.await, WRITES.with(RefCell::take)) }).await
    }

    pub fn is_empty(&self) -> bool {
        !self.has_written
    }

    /// Counts a finished request, if the caller runs inside [`Self::of`].
    pub(crate) fn count(verb: Verb, is_for_pods: bool, has_succeeded: bool) {
        let has_created = verb == Verb::Post && has_succeeded;
        let _ = WRITES.try_with(|writes| {
            let mut writes = writes.borrow_mut();
            writes.has_written |= verb != Verb::Get;
            writes.has_created |= has_created;
            writes.created_pods += u32::from(has_created && is_for_pods);
        });
    }
}
