//! Reinvocation: a mutating webhook or policy may be called once more if the object was changed after its call.
//!
//! Webhooks and policies say whether they want that (`reinvocationPolicy`). All other plugins run again in any case. This module does no
//! I/O.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/reinvocation.go`.

use std::collections::{BTreeMap, HashSet};

use serde_json::Value;

/// The reinvocation state of one write.
#[derive(Debug, Default)]
pub struct ReinvocationContext {
    is_reinvocation: bool,
    wanted: bool,
    plugins: BTreeMap<&'static str, Calls>,
}

/// The state with which one admission plugin decides which of its webhooks or policies to call a second time. It covers those whose
/// `reinvocationPolicy` asks for another call if the object changes after their first call.
#[derive(Debug, Default)]
struct Calls {
    /// The webhooks or policies that were called since the object last changed.
    called: HashSet<String>,
    /// The webhooks or policies to call again in the reinvocation round of mutating admission.
    again: HashSet<String>,
    /// The admitted object as it was when the admission plugin had called its last webhook or policy of the first round.
    output: Option<Value>,
}

impl Calls {
    fn changed(&mut self) {
        self.again.extend(self.called.drain());
    }
}

impl ReinvocationContext {
    pub fn is_reinvocation(&self) -> bool {
        self.is_reinvocation
    }

    /// Starts the second round of mutating admission if a reinvocation is needed, and returns whether it is. There is no third round.
    pub fn begin_reinvocation(&mut self) -> bool {
        let begins = self.wanted && !self.is_reinvocation;
        self.is_reinvocation |= begins;
        begins
    }

    /// Records that an admission plugin is about to call its webhooks or policies. If other plugins have changed the object since this
    /// plugin last ran, it marks those of them that asked for reinvocation to be called again.
    pub fn enter(&mut self, plugin: &'static str, object: Option<&Value>) {
        let calls = self.plugins.entry(plugin).or_default();
        if self.is_reinvocation && !calls.called.is_empty() && calls.output.as_ref() != object {
            calls.changed();
        }
    }

    /// Returns whether the webhook or policy `id` of `plugin` must be called in the current round of mutating admission. All are called in
    /// the first round. In the reinvocation round, only those that were marked for reinvocation are called.
    pub fn wants(&self, plugin: &'static str, id: &str) -> bool {
        let again = || self.plugins.get(plugin).is_some_and(|c| c.again.contains(id));
        !self.is_reinvocation || again()
    }

    /// Notes that a webhook or policy of this plugin has changed the object.
    pub fn changed(&mut self, plugin: &'static str) {
        self.wanted = true;
        self.plugins.entry(plugin).or_default().changed();
    }

    /// Records that the webhook or policy `id`, whose `reinvocationPolicy` asks for reinvocation, was called. If that call changed the
    /// object, call [`ReinvocationContext::changed`] first, so that the webhook is not reinvoked because of its own change.
    pub fn called(&mut self, plugin: &'static str, id: &str) {
        let calls = self.plugins.entry(plugin).or_default();
        calls.called.insert(id.to_owned());
    }

    /// Records that the admission plugin `plugin` has finished calling its webhooks or policies, and that `object` is the result.
    pub fn leave(&mut self, plugin: &'static str, object: Option<&Value>) {
        let calls = self.plugins.entry(plugin).or_default();
        if !self.is_reinvocation && !calls.called.is_empty() {
            calls.output = object.cloned();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PLUGIN: &str = "webhooks";

    /// Asserts that the second admission round reinvokes exactly the webhooks in `expect`. The first round calls the webhooks `a` and `b`,
    /// which both ask for reinvocation, and those in `changes` report a mutation. `between` is the object at the start of the second round;
    /// any value but `1` means that another plugin changed it.
    fn check(changes: &[&str], between: Value, expect: &[&str]) {
        let mut reinvocation = ReinvocationContext::default();
        let object = json!(1);
        reinvocation.enter(PLUGIN, Some(&object));
        for id in ["a", "b"] {
            assert!(reinvocation.wants(PLUGIN, id));
            if changes.contains(&id) {
                reinvocation.changed(PLUGIN);
            }
            reinvocation.called(PLUGIN, id);
        }
        reinvocation.leave(PLUGIN, Some(&object));
        assert_eq!(reinvocation.begin_reinvocation(), !changes.is_empty());
        reinvocation.enter(PLUGIN, Some(&between));
        let again = ["a", "b", "c"].into_iter();
        let again: Vec<_> = again.filter(|id| reinvocation.wants(PLUGIN, id)).collect();
        assert_eq!(again, expect, "{changes:?}");
        assert!(!reinvocation.begin_reinvocation(), "there is no third round");
    }

    #[test]
    fn webhook_is_reinvoked_if_the_object_changed_after_its_call() {
        check(&["b"], json!(1), &["a"]);
        check(&["a"], json!(1), &[]);
        check(&["a", "b"], json!(1), &["a"]);
        check(&["a"], json!(2), &["a", "b"]);
    }
}
