//! Isolates panics in the work on single objects. Work on other objects continues, and a health check fails until the work on that object
//! has succeeded.

use std::any::Any;
use std::collections::BTreeMap;

use health::Check;
use parking_lot::Mutex;

use crate::informer::ObjectKey;

/// The maximum number of objects whose panics are tracked. Panics on further objects are only logged.
const REMEMBERED_LIMIT: usize = 1000;

/// Tracks the objects whose last processing attempt panicked, and reports them in a health check.
pub struct Panics {
    check: Check,
    messages: Mutex<BTreeMap<(&'static str, ObjectKey), String>>,
}

impl Panics {
    pub fn new(check: Check) -> Self {
        let messages = Mutex::default();
        Self { check, messages }
    }

    /// Records whether the component `who` panicked while it processed the object `key`. `outcome` is the result of `catch_unwind`. Returns
    /// the value of the work, or `None` if it panicked.
    pub fn record<T>(&self, who: &'static str, key: &ObjectKey, outcome: Result<T, Box<dyn Any + Send>>) -> Option<T> {
        let panic = match outcome {
            Ok(value) => {
                self.forget(who, key);
                return Some(value);
            }
            Err(panic) => panic,
        };
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let text = formatted.or(panic.downcast_ref::<&str>().copied());
        self.fail(who, key, format!("{who} panicked on {key}: {}", text.unwrap_or("no message")));
        None
    }

    /// Reports an internal error, other than a panic, that occurred while `who` handled the object `key`. The health check shows it until
    /// [`Self::forget`] is called or handling the object succeeds.
    pub(crate) fn fail(&self, who: &'static str, key: &ObjectKey, message: String) {
        tracing::error!("{message}");
        let mut messages = self.messages.lock();
        if messages.len() < REMEMBERED_LIMIT {
            self.check.fail(&message);
            messages.insert((who, key.clone()), message);
        }
    }

    /// Clears the failure that was recorded for an object.
    pub fn forget(&self, who: &'static str, key: &ObjectKey) {
        let mut messages = self.messages.lock();
        if !messages.is_empty() && messages.remove(&(who, key.clone())).is_some() {
            match messages.values().next() {
                Some(message) => self.check.fail(message),
                None => self.check.pass(),
            }
        }
    }
}
