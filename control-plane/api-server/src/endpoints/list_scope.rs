//! Converts the path and query of a list, watch or deletecollection request to the [`Scope`] that the watch cache takes.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/get.go`.

use api_machinery::Status;
use features::Gate;

use crate::endpoints::Context;
use crate::endpoints::options::{Query, VersionMatch};
use crate::registry::Resource;
use crate::storage::scope::{Keys, ReadRevision, Scope};
use crate::storage::selection::Selection;

impl Context {
    /// Returns the `Scope` of a list, a watch or a deletecollection request: which objects the request covers, and at which revision it
    /// reads them.
    ///
    /// # Errors
    ///
    /// Returns 400 or 422 for parameters that are invalid or that the kind does not support.
    pub fn scope(&self, resource: &Resource) -> Result<Scope, Status> {
        let (info, query) = (&self.info, &self.query);
        let is_watch = info.verb == "watch";
        query.check_list(is_watch)?;
        // A cluster-scoped kind is in no namespace, though the path of a Namespace names one.
        let namespace = if resource.kind.namespaced { info.namespace.as_str() } else { "" };
        let mut selection = Selection::new(&resource.kind, &query.label_selector, &query.field_selector)?;
        if !query.shard_selector.is_empty() && self.features.enabled(Gate::ShardedListAndWatch) {
            selection = selection.in_shard(&query.shard_selector)?;
        }
        let name = if info.is_named { Some(info.name.as_str()) } else { selection.name() };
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
        Ok(Scope::new(namespace, keys, selection, read_revision(query, is_watch)?))
    }
}

fn read_revision(query: &Query, is_watch: bool) -> Result<ReadRevision, Status> {
    let exact = match query.version_match() {
        _ if is_watch => query.send_initial_events != Some(true),
        Some(matched) => matched == VersionMatch::Exact,
        // The pages of a list have always been of one revision.
        None => query.limit > 0,
    };
    Ok(match query.revision()? {
        None => ReadRevision::Newest,
        Some(0) => ReadRevision::Any,
        Some(revision) if exact => ReadRevision::At(revision),
        Some(revision) => ReadRevision::NotOlderThan(revision),
    })
}
