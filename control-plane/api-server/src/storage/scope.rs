//! What part of a kind a request is about: which keys, which of the objects there, and in which state.
//!
//! The one place that says so. Lists, watches, deletes of collections and informers in this process hand a [`Scope`] to
//! the cache, and the cache gives out nothing outside it.

mod keys;

use std::sync::Arc;

use crate::storage::cache::{CacheEvent, CachedObject, EventType, Interest};
use crate::storage::selection::Selection;
use crate::storage::store::Revision;

pub(crate) use keys::Keys;

/// A part of a kind.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    namespace: String,
    keys: Keys,
    selection: Selection,
    pub read_revision: ReadRevision,
}

/// Which state a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadRevision {
    /// Any that is at hand.
    Any,
    /// One with every write that was acknowledged before.
    Newest,
    NotOlderThan(Revision),
    /// The state at this revision: a list shows it, a watch sends what came after.
    At(Revision),
}

impl Scope {
    /// All objects of a kind.
    pub fn everything() -> Self {
        Self::in_namespace("")
    }

    /// All objects in a namespace, in every one if it is empty.
    pub fn in_namespace(namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            keys: Keys::in_namespace(namespace),
            selection: Selection::everything(),
            read_revision: ReadRevision::Any,
        }
    }

    /// The objects among `keys` that `selection` matches. `namespace` is that of the keys, or empty.
    pub fn new(
        namespace: &str,
        keys: Keys,
        selection: Selection,
        read_revision: ReadRevision,
    ) -> Self {
        Self {
            namespace: namespace.to_owned(),
            keys,
            selection,
            read_revision,
        }
    }

    /// Every object among the same keys.
    pub fn unfiltered(&self) -> Self {
        Self {
            selection: Selection::everything(),
            ..self.clone()
        }
    }

    /// The scope's keys.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// The one node that objects must be bound to, if the scope says so.
    pub fn node(&self) -> Option<&str> {
        self.selection.node()
    }

    /// Whether every object among the keys is meant.
    pub fn is_unfiltered(&self) -> bool {
        self.selection.is_everything()
    }

    /// Whether an object among the keys is meant.
    pub fn selects(&self, object: &CachedObject) -> bool {
        self.selection.matches(object)
    }

    /// What a change means to who sees this scope alone: objects appear when they begin to belong to it, and go when they
    /// cease to.
    pub fn change(&self, event: &CacheEvent) -> Option<EventType> {
        if !self.keys.contain(event.key()) {
            return None;
        }
        let shown = |object: &Option<Arc<CachedObject>>| {
            object.as_ref().is_some_and(|object| self.selects(object))
        };
        match (shown(&event.previous), shown(&event.current)) {
            (false, true) => Some(EventType::Added),
            (true, true) => Some(EventType::Modified),
            (true, false) => Some(EventType::Deleted),
            (false, false) => None,
        }
    }

    /// By what the feed decides whom to wake: never less than the scope, and as little more as it can sort by.
    pub fn interest(&self) -> Interest {
        if let Some(node) = self.selection.node() {
            return Interest::Node(node.into());
        }
        match self.keys.object() {
            Some(key) => Interest::Object(key.into()),
            None if self.namespace.is_empty() => Interest::All,
            None => Interest::Namespace(self.namespace.as_str().into()),
        }
    }
}
