//! Selects the journal entries that match a history request.

use std::collections::BTreeSet;

use api_machinery::Status;
use api_server::Host;

use crate::api::{ObjectFilter, Query};
use crate::caller::{Caller, namespace_uid};
use crate::journal::{Entry, NAMESPACES, Scan};
use crate::types::Type;

pub(crate) struct Selection<'a> {
    query: Query,
    /// For each object filter in `query.objects`, the resource types that the filter names.
    types: Vec<Vec<Type>>,
    /// The requested namespace. Empty means all namespaces and the cluster scope.
    namespace: &'a str,
    /// The current UID of the namespace that the history request names. Journal entries from earlier namespaces with that name are left
    /// out.
    namespace_uid: Option<String>,
}

impl<'a> Selection<'a> {
    /// Builds the filter that selects the change journal's entries for the caller's history request. Fails if the request names a resource
    /// type that neither the API nor the journal knows.
    pub async fn of(caller: &mut Caller<'a>) -> Result<Self, Status> {
        let (host, query) = (caller.host, caller.query.clone());
        let kinds = host.kinds();
        let resolve = |object: &ObjectFilter| {
            let words = object.types.split(',').filter(|_| !object.types.is_empty());
            Vec::from_iter(words.map(|word| Type::resolve(word, &kinds)))
        };
        let types = Vec::from_iter(query.objects.iter().map(resolve));
        for one in types.iter().flatten() {
            require_known(caller, one).await?;
        }
        let namespace = if query.changes.is_empty() { caller.request.info.namespace.as_str() } else { "" };
        Ok(Self { query, types, namespace, namespace_uid: namespace_uid(host, namespace) })
    }

    pub fn with_earlier_namespaces(self) -> Self {
        Self { namespace_uid: None, ..self }
    }

    /// Returns the namespaces whose journal entries can match the query, or `None` if all namespaces can. An empty string stands for the
    /// entries of cluster-scoped objects. As with kubectl, the query's namespace is ignored for cluster-scoped objects.
    fn scopes(&self) -> Option<BTreeSet<&str>> {
        let own = Some(self.namespace).filter(|name| !name.is_empty());
        let mut scopes = BTreeSet::new();
        if self.types.is_empty() || self.types.iter().any(Vec::is_empty) {
            scopes.insert(own?);
        }
        for (object, types) in self.query.objects.iter().zip(&self.types) {
            for one in types {
                let Type::Served(kinds) = one else {
                    scopes.extend([own?, ""]);
                    continue;
                };
                for kind in kinds {
                    scopes.insert(match (&*kind.group, &*kind.plural) {
                        NAMESPACES => object.name.as_deref()?,
                        _ if kind.namespaced => own?,
                        _ => "",
                    });
                }
            }
        }
        Some(scopes)
    }

    pub fn scan<'h>(&self, host: &'h dyn Host) -> Scan<'h> {
        let scopes = Vec::from_iter(self.scopes().unwrap_or_default());
        Scan::new(host.store(), &scopes)
    }

    /// Returns whether the journal entry passes the query's filters on change ID, user and time.
    pub fn passes_filters(&self, entry: &Entry) -> bool {
        let (query, change) = (&self.query, &entry.change);
        // The leader runs Helm with the administrator's certificate, as a chart's ServiceAccount.
        let account = change.user.strip_prefix("system:serviceaccount:");
        let is_of_helm = account.is_some_and(|account| account.contains(":helm-"));
        let impersonator = change.impersonator.as_ref().filter(|_| !is_of_helm);
        let is_author = |user: &String| *user == change.user || impersonator == Some(user);
        (query.changes.is_empty() || query.changes.contains(&change.id))
            && query.user.as_ref().is_none_or(is_author)
            && query.since.is_none_or(|since| since <= change.time)
            && query.before.is_none_or(|id| change.id < id)
    }

    fn is_in_namespace(&self, entry: &Entry) -> bool {
        let uid = self.namespace_uid.as_ref();
        self.namespace.is_empty()
            || self.namespace == entry.scope() && uid.is_none_or(|uid| *uid == entry.namespace_uid)
    }

    /// Returns whether the journal entry matches the object filter `query.objects[position]`.
    pub fn is_of_object(&self, position: usize, entry: &Entry) -> bool {
        let (name, types) = (&self.query.objects[position].name, &self.types[position]);
        name.as_ref().is_none_or(|name| *name == entry.change.name)
            && if types.is_empty() {
                self.is_in_namespace(entry)
            } else {
                types.iter().any(|one| one.matches(entry))
                    && (entry.change.namespace.is_empty() || self.is_in_namespace(entry))
            }
    }

    pub fn matches(&self, entry: &Entry) -> bool {
        self.passes_filters(entry)
            && match self.types.len() {
                0 => self.is_in_namespace(entry),
                count => (0..count).any(|position| self.is_of_object(position, entry)),
            }
    }
}

/// Fails if the requested type is unknown. Without this check, a misspelt type would look like an object without changes.
async fn require_known(caller: &mut Caller<'_>, one: &Type) -> Result<(), Status> {
    let Type::Unserved(word) = one else {
        return Ok(());
    };
    let mut scan = Scan::new(caller.host.store(), &[]);
    while let Some(mut page) = scan.next_page().await? {
        page.retain(|entry| one.matches(entry));
        if !caller.visible(page).await.is_empty() {
            return Ok(());
        }
    }
    let advice = if word.parse::<u64>().is_ok() {
        format!("name a change with --change {word}")
    } else {
        "for the objects of a deleted CRD, use its kind or its plural".to_owned()
    };
    Err(Status::bad_request(format!("the server doesn't have a resource type {word:?} with a history; {advice}")))
}

#[cfg(test)]
mod tests {
    use api_machinery::{KindTable, Timestamp};
    use features::Features;

    use super::*;
    use crate::api::Change;

    /// Builds a `Selection` for tests, which selects the journal's changes to `objects` in `namespace`. Each object is given as `TYPE` or
    /// `TYPE/NAME`. The current UID of the namespace is set to the placeholder `"now"`.
    fn selection(namespace: &'static str, objects: &[&str]) -> Selection<'static> {
        let table = KindTable::of(Features::NEWEST);
        let kinds = ["secrets", "namespaces", "nodes"].map(|plural| table.resource("", "v1", plural).unwrap().clone());
        let objects = Vec::from_iter(objects.iter().map(|text| ObjectFilter::parse(text)));
        let types = Vec::from_iter(objects.iter().map(|object| vec![Type::resolve(&object.types, &kinds)]));
        Selection {
            query: Query { objects, ..Query::default() },
            types,
            namespace,
            namespace_uid: Some("now".to_owned()),
        }
    }

    fn entry(resource: &str, namespace: &str, name: &str, namespace_uid: &str) -> Entry {
        Entry {
            change: Change {
                resource: resource.into(),
                namespace: namespace.into(),
                name: name.into(),
                ..Change::default()
            },
            namespace_uid: namespace_uid.into(),
            ..Entry::default()
        }
    }

    #[test]
    fn history_query_matches_objects_by_name_but_not_those_of_a_deleted_namespace_of_the_same_name() {
        let entries = [
            entry("secrets", "shop", "a", "now"),
            entry("secrets", "shop", "b", "now"),
            entry("secrets", "shop", "a", "earlier"),
            entry("secrets", "other", "a", "other"),
            entry("namespaces", "", "shop", "now"),
            entry("nodes", "", "a", ""),
        ];
        let check = |selection: Selection<'_>, expected: &[usize]| {
            let matching = (0..entries.len()).filter(|at| selection.matches(&entries[*at]));
            assert_eq!(Vec::from_iter(matching), expected);
        };
        check(selection("", &[]), &[0, 1, 2, 3, 4, 5]);
        check(selection("shop", &[]), &[0, 1, 4]);
        check(selection("shop", &[]).with_earlier_namespaces(), &[0, 1, 2, 4]);
        check(selection("shop", &["secrets"]), &[0, 1]);
        check(selection("shop", &["secrets/a"]), &[0]);
        check(selection("", &["secrets/a"]), &[0, 2, 3]);
        check(selection("shop", &["secrets/b", "nodes/a"]), &[1, 5]);
    }

    #[test]
    fn journal_scan_reads_only_the_namespaces_that_can_hold_a_match() {
        let check = |namespace: &'static str, objects: &[&str], expected: Option<Vec<&str>>| {
            let selection = selection(namespace, objects);
            let scopes = selection.scopes().map(Vec::from_iter);
            assert_eq!(scopes, expected, "{objects:?} in {namespace:?}");
        };
        check("", &[], None);
        check("", &["secrets"], None);
        check("shop", &[], Some(vec!["shop"]));
        check("shop", &["secrets"], Some(vec!["shop"]));
        check("shop", &["nodes"], Some(vec![""]));
        check("shop", &["namespaces"], None);
        check("shop", &["namespaces/other"], Some(vec!["other"]));
        check("shop", &["widgets"], Some(vec!["", "shop"]));
    }

    #[test]
    fn history_user_filter_matches_the_impersonator_too_except_for_helm_service_accounts() {
        let mut selection = selection("", &[]);
        selection.query.user = Some("admin".to_owned());
        for (user, impersonator, expected) in [
            ("admin", None, true),
            ("jane", None, false),
            ("jane", Some("admin"), true),
            ("system:serviceaccount:shop:ci", Some("admin"), true),
            ("system:serviceaccount:shop:helm-db", Some("admin"), false),
        ] {
            let mut entry = Entry::default();
            entry.change.user = user.to_owned();
            entry.change.impersonator = impersonator.map(str::to_owned);
            assert_eq!(selection.passes_filters(&entry), expected, "{user}");
        }
    }

    #[test]
    fn history_filter_since_is_inclusive_and_history_filter_before_is_exclusive() {
        let mut selection = selection("", &[]);
        selection.query.since = Some(Timestamp::from_second(100).unwrap());
        selection.query.before = Some(7);
        for (second, id, expected) in [(99, 6, false), (100, 6, true), (100, 7, false)] {
            let mut entry = Entry::default();
            entry.change.time = Timestamp::from_second(second).unwrap();
            entry.change.id = id;
            assert_eq!(selection.passes_filters(&entry), expected, "{second} {id}");
        }
    }
}
