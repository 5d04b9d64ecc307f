//! The scope of a request within a kind: which keys, which of their objects, and at which revision.
//!
//! This is defined only here. Lists, watches, collection deletes and in-process informers pass a [`Scope`] to the cache, and the cache
//! returns nothing outside it.

mod keys;

use std::sync::Arc;

use crate::storage::cache::{CacheEvent, CachedObject, EventType, Interest};
use crate::storage::selection::Selection;
use crate::storage::store::Revision;

pub(crate) use keys::Keys;

/// The size in bytes up to which the task that distributes store changes matches a changed object against the watchers' selectors. Each
/// watcher matches a larger object itself, because that one task serves all kinds and must not scan a large object thousands of times.
const FEED_SELECTS_BYTES: usize = 64 << 10;

/// The subset of a kind's objects that a request covers, and the revision at which it reads them.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    namespace: String,
    keys: Keys,
    selection: Selection,
    /// The fields of `metadata` that the scope watches: an update is reported only if it changes one of them. With `None`, every update is
    /// reported.
    metadata: Option<&'static [&'static str]>,
    pub read_revision: ReadRevision,
}

/// The revision at which a request reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadRevision {
    /// The request accepts any revision that is available, even a stale one.
    Any,
    /// A revision that includes every write acknowledged before the request.
    Newest,
    NotOlderThan(Revision),
    /// The request reads at exactly this revision: a list returns the objects as they were then, and a watch sends the changes after it.
    At(Revision),
}

impl Scope {
    /// Returns the scope that covers all objects of a kind, in all namespaces.
    pub fn everything() -> Self {
        Self::in_namespace("")
    }

    /// Returns the scope of all objects in a namespace, or in all namespaces if `namespace` is empty.
    pub fn in_namespace(namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            keys: Keys::in_namespace(namespace),
            selection: Selection::everything(),
            metadata: None,
            read_revision: ReadRevision::Any,
        }
    }

    /// Creates a scope that covers the objects among `keys` that `selection` matches. `namespace` is the namespace that the keys are in, or
    /// empty.
    pub fn new(namespace: &str, keys: Keys, selection: Selection, read_revision: ReadRevision) -> Self {
        Self { namespace: namespace.to_owned(), keys, selection, metadata: None, read_revision }
    }

    /// Returns a watch scope that covers all objects of a kind, but reports an update only if it changes one of the `metadata` fields in
    /// `members`.
    pub fn of_metadata(members: &'static [&'static str]) -> Self {
        Self { metadata: Some(members), ..Self::everything() }
    }

    /// Returns the scope with the same keys and no selectors.
    pub fn unfiltered(&self) -> Self {
        Self { selection: Selection::everything(), ..self.clone() }
    }

    /// Returns the range of keys that the scope covers.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns the node to which objects must be bound, if the scope selects one.
    pub fn node(&self) -> Option<&str> {
        self.selection.node()
    }

    pub fn shard(&self) -> Option<&cel::ShardSelector> {
        self.selection.shard()
    }

    /// Returns whether the scope has no selector that filters objects, so that it covers every object in its range of keys.
    pub fn is_unfiltered(&self) -> bool {
        self.selection.is_everything()
    }

    /// Returns whether `object` matches the scope's selectors. It does not check that the object's key is within the scope.
    pub fn selects(&self, object: &CachedObject) -> bool {
        self.selection.matches(object)
    }

    /// Returns the event type that a watcher of this scope sees for a change, if any. An object is added when it starts to match the scope,
    /// and deleted when it stops matching.
    pub fn change(&self, event: &CacheEvent) -> Option<EventType> {
        if !self.keys.contain(event.key()) {
            return None;
        }
        let shown = |object: &Option<Arc<CachedObject>>| object.as_ref().is_some_and(|object| self.selects(object));
        match (shown(&event.previous), shown(&event.current)) {
            (false, true) => Some(EventType::Added),
            (true, true) => {
                self.metadata.is_none_or(|members| event.changes_metadata(members)).then_some(EventType::Modified)
            }
            (true, false) => Some(EventType::Deleted),
            (false, false) => None,
        }
    }

    /// Returns whether a watcher of this scope must be woken for `event`. If the scope has selectors and the changed object is large, it
    /// returns true without evaluating them. The watcher then evaluates them itself, so that the task that feeds all watchers does not have
    /// to.
    pub fn may_see(&self, event: &CacheEvent) -> bool {
        let is_costly = !self.is_unfiltered() && event.weight() > FEED_SELECTS_BYTES;
        is_costly || self.change(event).is_some()
    }

    /// Returns the key under which a watcher of this scope is indexed. It is the narrowest key that covers the whole scope: a node, an
    /// object, a namespace, or everything.
    ///
    /// A change to an object is offered only to the watchers that are indexed under the object itself, its node, its namespace, or
    /// everything.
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
