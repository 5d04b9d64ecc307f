//! Resolves a resource type from a command line to the kinds that it means, by kubectl's rules. It does no I/O.
//!
//! Upstream: `staging/src/k8s.io/cli-runtime/pkg/resource/builder.go`.

use std::sync::Arc;

use api_machinery::Kind;

use crate::journal::Entry;

/// What a resource type name on a command line resolves to, such as `deploy` or `ing` in the list `deploy,ing`.
pub(crate) enum Type {
    /// The served kinds that the name refers to: a single kind, or all kinds of a category.
    Served(Vec<Arc<Kind>>),
    /// A type name that matches no kind that the API serves. The journal may still have entries of that type, from a CRD that was deleted.
    Unserved(String),
}

/// Ranks how well `suffix`, the part after the name in `NAME[.VERSION][.GROUP]`, matches a kind's group and versions. The lowest value is
/// the best match, and `None` means no match. `serves` says whether the kind is served in a version.
fn group_rank(suffix: &str, group: &str, serves: impl Fn(&str) -> bool) -> Option<usize> {
    let versioned = suffix.split_once('.');
    [
        versioned.is_some_and(|(version, rest)| rest == group && serves(version)),
        suffix == group,
        group.starts_with(suffix),
    ]
    .iter()
    .position(|fits| *fits)
}

impl Type {
    /// Resolves a type name to the kinds that it means. Among kinds that match equally well, the first in `kinds` wins.
    pub fn resolve(word: &str, kinds: &[Arc<Kind>]) -> Self {
        let (name, suffix) = word.split_once('.').unwrap_or((word, ""));
        let stored = || kinds.iter().filter(|kind| kind.is_stored());
        let is_name = |one: &str| one.eq_ignore_ascii_case(name);
        let ranked = stored().filter_map(|kind| {
            let is_full = [&kind.plural, &kind.singular, &kind.kind].into_iter().any(|one| is_name(one));
            let rank = group_rank(suffix, &kind.group, |version| kind.serves(version))?;
            // As for kubectl, a full name goes before another kind's short name.
            (is_full || kind.short_names.iter().any(|one| is_name(one))).then_some(((!is_full, rank), kind))
        });
        if let Some((_, kind)) = ranked.min_by_key(|(rank, _)| *rank) {
            return Self::Served(vec![kind.clone()]);
        }
        let in_category = stored().filter(|kind| kind.categories.iter().any(|one| *one == word));
        let in_category = Vec::from_iter(in_category.cloned());
        if in_category.is_empty() { Self::Unserved(word.to_owned()) } else { Self::Served(in_category) }
    }

    pub fn matches(&self, entry: &Entry) -> bool {
        let change = &entry.change;
        match self {
            Self::Served(kinds) => kinds.iter().any(|kind| (&*kind.group, &*kind.plural) == change.group_resource()),
            Self::Unserved(word) => {
                let (name, suffix) = word.split_once('.').unwrap_or((word, ""));
                let names = [&change.resource, &change.kind];
                names.iter().any(|one| one.eq_ignore_ascii_case(name))
                    && group_rank(suffix, &change.group, |_| true).is_some()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api_machinery::KindTable;
    use features::Features;

    use super::*;

    #[test]
    fn type_name_resolves_to_the_same_kinds_as_in_kubectl() {
        let table = KindTable::of(Features::NEWEST);
        let kinds = [("", "services"), ("", "configmaps"), ("apps", "deployments"), ("networking.k8s.io", "ingresses")]
            .map(|(group, plural)| table.resource(group, "v1", plural).unwrap().clone());
        for (word, expected) in [
            ("svc", "services"),
            ("Deployment", "deployments"),
            ("deploy.apps", "deployments"),
            ("deployments.v1.apps", "deployments"),
            ("ing.networking", "ingresses"),
            ("all", "services deployments"),
            ("deployments.v2.apps", ""),
            ("deploy.batch", ""),
            ("widgets", ""),
        ] {
            let found = match Type::resolve(word, &kinds) {
                Type::Served(kinds) => Vec::from_iter(kinds.iter().map(|kind| kind.plural.to_string())),
                Type::Unserved(_) => Vec::new(),
            };
            assert_eq!(found.join(" "), expected, "{word}");
        }
    }
}
