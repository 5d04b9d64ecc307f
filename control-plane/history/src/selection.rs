//! Which entries a request asks for.

use std::sync::Arc;

use api_machinery::Kind;
use api_server::Host;

use crate::api::Query;
use crate::caller::{Caller, namespace_uid};
use crate::journal::{Entry, NAMESPACES, Scan};

pub(crate) struct Selection<'a> {
    host: &'a dyn Host,
    query: Query,
    /// None if no served kind has the query's name, as after the deletion of a CRD.
    kind: Option<Arc<Kind>>,
    /// Empty for all scopes.
    namespace: &'a str,
    /// That of the namespace which has the name now. Entries of its predecessors are left out.
    namespace_uid: Option<String>,
}

/// Whether `word`, such as `deploy` or `deployments.apps`, is one of a kind's names.
fn names<'a>(word: &str, group: &str, mut all: impl Iterator<Item = &'a str>) -> bool {
    let (name, asked_group) = word.split_once('.').unwrap_or((word, group));
    asked_group == group && all.any(|one| one.eq_ignore_ascii_case(name))
}

impl<'a> Selection<'a> {
    pub fn of(caller: &Caller<'a>) -> Self {
        let (host, query) = (caller.host, caller.query.clone());
        let kind = query.resource.as_deref().and_then(|word| {
            host.find_kind(&|kind| {
                let all = [&kind.plural, &kind.singular, &kind.kind]
                    .into_iter()
                    .chain(&kind.short_names);
                kind.is_stored() && names(word, &kind.group, all.map(|name| &**name))
            })
        });
        // As with kubectl, the namespace does not matter for what is outside of all.
        let is_anywhere =
            query.change.is_some() || kind.as_ref().is_some_and(|kind| !kind.namespaced);
        let namespace = if is_anywhere {
            ""
        } else {
            caller.request.info.namespace.as_str()
        };
        Self {
            host,
            query,
            kind,
            namespace,
            namespace_uid: namespace_uid(host, namespace),
        }
    }

    pub fn with_earlier_namespaces(self) -> Self {
        Self {
            namespace_uid: None,
            ..self
        }
    }

    pub fn scan(&self) -> Scan<'a> {
        let scopes = match &self.kind {
            Some(kind) if (&*kind.group, &*kind.plural) == NAMESPACES => {
                Vec::from_iter(self.query.name.as_deref())
            }
            Some(kind) if !kind.namespaced => vec![""],
            _ if self.namespace.is_empty() => Vec::new(),
            None if self.query.resource.is_some() => vec![self.namespace, ""],
            _ => vec![self.namespace],
        };
        Scan::new(self.host.store(), &scopes)
    }

    pub fn matches(&self, entry: &Entry) -> bool {
        let (query, change) = (&self.query, &entry.change);
        let is_of_kind = |word: &str| match &self.kind {
            Some(kind) => (&*kind.group, &*kind.plural) == change.group_resource(),
            None => names(
                word,
                &change.group,
                [change.resource.as_str(), &change.kind].into_iter(),
            ),
        };
        query.resource.as_deref().is_none_or(is_of_kind)
            && query.name.as_ref().is_none_or(|name| *name == change.name)
            && query.change.is_none_or(|id| id == change.id)
            && query.since.is_none_or(|since| since <= change.time)
            && query.before.is_none_or(|id| change.id < id)
            && (entry.scope().is_empty()
                || self
                    .namespace_uid
                    .as_ref()
                    .is_none_or(|uid| *uid == entry.namespace_uid))
    }
}
