//! What part of a kind a request is about: which keys, which of the objects there, and in which state.
//!
//! The one place that says so. Lists, watches, deletes of collections and informers in this process hand a [`Scope`] to
//! the cache, and the cache gives out nothing that lies outside of it.

mod keys;

use std::sync::Arc;

use api_machinery::Status;

use crate::answer::Context;
use crate::cache::{CacheEvent, CachedObject, EventType, Interest};
use crate::options::{Query, VersionMatch};
use crate::resource::Resource;
use crate::selection::Selection;
use crate::store::Revision;

pub(crate) use keys::Keys;

/// A part of a kind.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    namespace: String,
    keys: Keys,
    selection: Selection,
    pub moment: Moment,
}

/// Which state a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// Any that is at hand.
    Any,
    /// One with every write that was acknowledged before.
    Newest,
    NotOlderThan(Revision),
    /// The state at this revision: a list shows it, a watch tells what came after.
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
            moment: Moment::Any,
        }
    }

    /// What a list, a watch or a delete of a collection is about.
    ///
    /// # Errors
    /// 400 or 422 for parameters that mean nothing, or that the kind does not know.
    pub fn of(cx: &Context, resource: &Resource) -> Result<Self, Status> {
        let (info, query) = (&cx.info, &cx.query);
        let is_watch = info.verb == "watch";
        query.check_list(is_watch)?;
        // A cluster-scoped kind lies in no namespace, though the path of a Namespace names one.
        let namespace = match resource.kind.namespaced {
            true => info.namespace.as_str(),
            false => "",
        };
        let selection =
            Selection::new(&resource.kind, &query.label_selector, &query.field_selector)?;
        let name = match info.is_named {
            true => Some(info.name.as_str()),
            false => selection.name(),
        };
        if info.is_named && !query.field_selector.is_empty() && selection.name() != name {
            let why = "fieldSelector metadata.name doesn't match requested name";
            return Err(Status::bad_request(why));
        }
        let mut keys = Keys::in_namespace(namespace);
        if let Some(name) = name
            && resource.kind.namespaced != namespace.is_empty()
        {
            keys = keys.of_object(name);
        }
        Ok(Self {
            namespace: namespace.to_owned(),
            keys,
            selection,
            moment: moment(query, is_watch)?,
        })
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

    /// By what the feed tells whom to wake: never less than the scope, and as little more as it can sort by.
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

fn moment(query: &Query, is_watch: bool) -> Result<Moment, Status> {
    let exact = match query.version_match() {
        _ if is_watch => query.send_initial_events != Some(true),
        Some(matched) => matched == VersionMatch::Exact,
        // The pages of a list have always been of one revision.
        None => query.limit > 0,
    };
    Ok(match query.revision()? {
        None => Moment::Newest,
        Some(0) => Moment::Any,
        Some(revision) if exact => Moment::At(revision),
        Some(revision) => Moment::NotOlderThan(revision),
    })
}
