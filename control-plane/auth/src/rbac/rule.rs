//! Evaluates the rules of RBAC roles: whether a rule allows a request, and whether one set of rules covers another.
//!
//! Upstream: `staging/src/k8s.io/component-helpers/auth/rbac/validation`.

use std::collections::{BTreeMap, BTreeSet};

use api_machinery::go_quote;
use serde::{Deserialize, Serialize};

use crate::authz::AccessQuery;

/// The maximum total size in bytes of a role's rules when they are expanded into all combinations of verb, group, resource and name. It
/// allows about 100,000 combinations.
const ATOM_BYTES_LIMIT: usize = 24 << 20;
/// The memory overhead in bytes of one atomic permission (a single combination of verb, group, resource and name), in addition to its
/// strings.
const BYTES_PER_ATOM: usize = 200;
/// The maximum number of comparisons for checking that one set of RBAC rules grants everything that another does. It is computed as the
/// requested combinations of verb, group, resource and name, multiplied by the number of strings in the granting rules.
const COMPARISONS_LIMIT: usize = 500_000_000;
const TOO_MANY: &str =
    "(too many combinations to compare: split the role, or ask for the verb \"escalate\" or \"bind\")";

/// `PolicyRule` of `rbac.authorization.k8s.io/v1`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyRule {
    pub verbs: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
}

fn has(set: &[String], wanted: &str) -> bool {
    set.iter().any(|v| v == wanted)
}

fn has_or_all(set: &[String], wanted: &str) -> bool {
    set.iter().any(|v| v == "*" || v == wanted)
}

/// Returns whether a non-resource path matches a pattern, in which a trailing `*` matches any suffix.
fn path_matches(pattern: &str, path: &str) -> bool {
    pattern == path || (pattern.ends_with('*') && path.starts_with(pattern.trim_end_matches('*')))
}

impl PolicyRule {
    /// Returns the rules that allow everything with `*`, as the superuser's role has them.
    pub fn everything() -> [Self; 2] {
        let all = || vec!["*".to_owned()];
        [
            Self { verbs: all(), api_groups: all(), resources: all(), ..Self::default() },
            Self { verbs: all(), non_resource_urls: all(), ..Self::default() },
        ]
    }

    pub fn allows(&self, query: &AccessQuery<'_>) -> bool {
        if !has_or_all(&self.verbs, query.verb) {
            return false;
        }
        if !query.is_resource {
            return self.non_resource_urls.iter().any(|pattern| path_matches(pattern, query.path));
        }
        has_or_all(&self.api_groups, query.group)
            && self.resources.iter().any(|r| resource_matches(r, query.resource, query.subresource))
            && (self.resource_names.is_empty() || has(&self.resource_names, query.name))
    }

    /// Returns whether this rule allows everything that `atom` allows. `atom` is a rule with one verb, one resource and at most one name.
    fn covers(&self, atom: &Self) -> bool {
        let all = |mine: &[String], theirs: &[String]| has(mine, "*") || theirs.iter().all(|v| has(mine, v));
        let resource = |wanted: &String| {
            has_or_all(&self.resources, wanted)
                || wanted.split_once('/').is_some_and(|(_, sub)| has(&self.resources, &format!("*/{sub}")))
        };
        all(&self.verbs, &atom.verbs)
            && all(&self.api_groups, &atom.api_groups)
            && atom.resources.iter().all(resource)
            && atom.non_resource_urls.iter().all(|u| self.non_resource_urls.iter().any(|p| path_matches(p, u)))
            && (self.resource_names.is_empty()
                || (!atom.resource_names.is_empty()
                    && atom.resource_names.iter().all(|n| has(&self.resource_names, n))))
    }

    fn lists(&self) -> [&[String]; 5] {
        [&self.verbs, &self.api_groups, &self.resources, &self.resource_names, &self.non_resource_urls]
    }

    /// Returns upper bounds on the number of rules that [`Self::atoms`] splits this rule into, and on their total size in bytes. Each of
    /// those rules grants a single permission.
    fn atoms_size(&self) -> (usize, usize) {
        let count = self.lists().iter().map(|list| list.len().max(1)).fold(1, usize::saturating_mul);
        let longest = self.lists().map(|list| list.iter().map(String::len).max().unwrap_or(0));
        (count, count.saturating_mul(BYTES_PER_ATOM + longest.iter().sum::<usize>()))
    }

    fn atoms(&self) -> Vec<Self> {
        let one = |v: &String| vec![v.clone()];
        let mut atoms = Vec::new();
        for verb in &self.verbs {
            for (group, resource) in self.api_groups.iter().flat_map(|g| self.resources.iter().map(move |r| (g, r))) {
                let atom =
                    Self { verbs: one(verb), api_groups: one(group), resources: one(resource), ..Self::default() };
                if self.resource_names.is_empty() {
                    atoms.push(atom);
                } else {
                    atoms.extend(self.resource_names.iter().map(|n| Self { resource_names: one(n), ..atom.clone() }));
                }
            }
            atoms.extend(self.non_resource_urls.iter().map(|url| Self {
                verbs: one(verb),
                non_resource_urls: one(url),
                ..Self::default()
            }));
        }
        atoms
    }

    /// Formats the rule for error messages.
    fn describe(&self) -> String {
        let parts = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.non_resource_urls),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ];
        let parts = parts.iter().filter(|(_, values)| !values.is_empty());
        let parts: Vec<_> = parts.map(|(name, values)| format!("{name}:{}", quoted_list(values))).collect();
        format!("{{{}}}", parts.join(", "))
    }
}

/// Returns whether a rule's resource pattern matches. A rule names `RESOURCE/SUBRESOURCE` as one string, and an access review may have that
/// whole string in `resource`.
///
/// Upstream: `ResourceMatches` in `pkg/apis/rbac/v1/evaluation_helpers.go`.
fn resource_matches(pattern: &str, resource: &str, subresource: &str) -> bool {
    let is_subresource_of = |parent: &str| {
        let rest = pattern.strip_prefix(parent);
        rest.and_then(|rest| rest.strip_prefix('/')) == Some(subresource)
    };
    match subresource {
        _ if pattern == "*" => true,
        "" => pattern == resource,
        _ => is_subresource_of(resource) || is_subresource_of("*"),
    }
}

/// A list of strings as Go's `%q` shows it.
pub fn quoted_list(values: &[String]) -> String {
    format!("[{}]", values.iter().map(|v| go_quote(v)).collect::<Vec<_>>().join(" "))
}

/// Returns whether the RBAC rules are small enough for the server to check that `held` grants everything in `wanted`. The work of that
/// check grows with the product of the lengths of a rule's lists. It must be limited, because the admin of a namespace can write both sets
/// of rules.
fn is_comparable(held: &[PolicyRule], wanted: &[PolicyRule]) -> bool {
    let (counts, bytes): (Vec<_>, Vec<_>) = wanted.iter().map(PolicyRule::atoms_size).unzip();
    let [count, bytes] = [counts, bytes].map(|all| all.into_iter().fold(0, usize::saturating_add));
    let words = held.iter().flat_map(PolicyRule::lists).map(<[_]>::len).sum();
    bytes <= ATOM_BYTES_LIMIT && count.saturating_mul(words) <= COMPARISONS_LIMIT
}

/// Returns the permissions in `wanted` that `held` does not cover, as sorted lines. The result is empty if all are covered.
pub fn missing_permissions(held: &[PolicyRule], wanted: &[PolicyRule]) -> Vec<String> {
    if !is_comparable(held, wanted) {
        return vec![TOO_MANY.to_owned()];
    }
    let uncovered = wanted.iter().flat_map(PolicyRule::atoms).filter(|atom| !held.iter().any(|r| r.covers(atom)));
    let mut lines = BTreeSet::new();
    // Atoms that differ only by their verb are said together.
    let mut together: BTreeMap<PolicyRule, Vec<String>> = BTreeMap::new();
    for mut atom in uncovered {
        if atom.non_resource_urls.is_empty() {
            let verbs = std::mem::take(&mut atom.verbs);
            together.entry(atom).or_default().extend(verbs);
        } else {
            lines.insert(atom.describe());
        }
    }
    for (rule, verbs) in together {
        lines.insert(PolicyRule { verbs, ..rule }.describe());
    }
    lines.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rules(value: serde_json::Value) -> Vec<PolicyRule> {
        serde_json::from_value(value).expect("rules")
    }

    fn check(rule: serde_json::Value, allowed: &[&str], refused: &[&str]) {
        let rule = rules(json!([rule])).remove(0);
        let query = |text: &str| {
            let parts: Vec<String> = text.split(' ').map(String::from).collect();
            let [verb, group, resource, name] = [0, 1, 2, 3].map(|i| parts.get(i).cloned().unwrap_or_default());
            if group.starts_with('/') {
                return rule.allows(&AccessQuery { verb: &verb, path: &group, ..AccessQuery::default() });
            }
            let (resource, subresource) = resource.split_once('/').unwrap_or((&resource, ""));
            let group = group.replace("core", "");
            rule.allows(&AccessQuery {
                verb: &verb,
                group: &group,
                resource,
                subresource,
                name: &name,
                is_resource: true,
                ..AccessQuery::default()
            })
        };
        allowed.iter().for_each(|text| assert!(query(text), "{text}"));
        refused.iter().for_each(|text| assert!(!query(text), "{text}"));
    }

    #[test]
    fn rbac_rules_match_the_requests_that_they_describe() {
        check(
            json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods", "*/scale"]}),
            &["get core pods", "get core pods x", "get core things/scale"],
            &["list core pods", "get apps pods", "get core pods/log", "get core scale"],
        );
        check(
            json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["configmaps"], "resourceNames": ["a"]}),
            &["delete core configmaps a"],
            &["list core configmaps", "get core configmaps b", "get /healthz"],
        );
        check(
            json!({"verbs": ["get"], "nonResourceURLs": ["/healthz", "/apis/*"]}),
            &["get /healthz", "get /apis/apps"],
            &["post /healthz", "get /healthz/x", "get /api"],
        );
    }

    #[test]
    fn rbac_escalation_check_lists_the_permissions_that_the_user_does_not_hold() {
        let held = rules(json!([{"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods"]}]));
        let check = |wanted: serde_json::Value, expect: &[&str]| {
            assert_eq!(missing_permissions(&held, &rules(wanted)), expect);
        };
        check(json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"], "resourceNames": ["a"]}]), &[]);
        check(
            json!([{"verbs": ["get", "delete", "update"], "apiGroups": [""], "resources": ["pods"]}]),
            &[r#"{APIGroups:[""], Resources:["pods"], Verbs:["delete" "update"]}"#],
        );
        check(
            json!([{"verbs": ["get"], "nonResourceURLs": ["/metrics"]}]),
            &[r#"{NonResourceURLs:["/metrics"], Verbs:["get"]}"#],
        );
    }

    #[test]
    fn rbac_escalation_check_rejects_a_rule_with_too_many_combinations() {
        let check = |length: usize, expect: &[&str]| {
            let list = vec!["a"; length];
            let wanted = rules(json!([{"verbs": list, "apiGroups": list, "resources": list, "resourceNames": list}]));
            assert_eq!(missing_permissions(&PolicyRule::everything(), &wanted), expect);
        };
        check(5, &[]);
        check(20, &[TOO_MANY]);
    }

    #[test]
    fn rbac_rules_match_a_resource_and_its_subresource_as_one_string_joined_by_a_slash() {
        // The rule's resource, the request's resource and subresource, and whether they match.
        let table = [
            ("pods/status", "pods", "status", true),
            ("pods/status", "pods/status", "", true),
            ("pods/status", "pods", "", false),
            ("pods/status", "pods/status", "status", false),
            ("pods", "pods/status", "", false),
            ("pods", "pods", "status", false),
            ("pods/", "pods", "", false),
            ("pods/*", "pods", "log", false),
            ("pods/*", "pods", "*", true),
            ("*/", "pods", "", false),
            ("*/*", "pods", "log", false),
            ("*/scale", "things", "scale", true),
            ("*/scale", "things/scale", "", false),
            ("*/scale", "*/scale", "", true),
            ("*/a/b", "things", "a/b", true),
            ("a/b/c", "a/b", "c", true),
            ("a/b/c", "a", "b/c", true),
            ("*", "a/b", "c", true),
            ("pods", "*", "", false),
        ];
        for (pattern, resource, subresource, expected) in table {
            let found = resource_matches(pattern, resource, subresource);
            assert_eq!(found, expected, "{pattern} {resource:?} {subresource:?}");
        }
    }

    /// Checks that if one RBAC rule covers another, as the privilege escalation check determines, it also authorizes every request that the
    /// other rule authorizes. Otherwise a user could grant more permissions than the user holds.
    #[test]
    fn if_one_rule_covers_another_it_allows_every_request_that_the_other_allows() {
        let resources = ["*", "a", "b", "a/", "a/s", "a/*", "*/s", "*/*", "a/s/t", "*/s/t"];
        let names: [&[&str]; 3] = [&[], &["x"], &["x", ""]];
        let all: Vec<PolicyRule> = (resources.iter())
            .flat_map(|resource| {
                names.map(|names| {
                    json!([{"verbs": ["get"], "apiGroups": [""],
                "resources": [resource], "resourceNames": names}])
                })
            })
            .flat_map(rules)
            .collect();
        let parts = ["a", "b"].map(|resource| ["", "s", "*", "s/t"].map(|sub| (resource, sub)));
        let queries = parts.as_flattened().iter().flat_map(|&(resource, subresource)| {
            ["", "x", "y"].map(|name| AccessQuery {
                verb: "get",
                resource,
                subresource,
                name,
                is_resource: true,
                ..AccessQuery::default()
            })
        });
        let queries: Vec<_> = queries.collect();
        for (held, wanted) in all.chunks(1).flat_map(|held| all.chunks(1).map(move |w| (held, w))) {
            let is_covered = missing_permissions(held, wanted).is_empty();
            assert!(is_covered || held != wanted, "{held:?}");
            for query in queries.iter().filter(|query| is_covered && wanted[0].allows(query)) {
                assert!(held[0].allows(query), "{held:?} {wanted:?} {query:?}");
            }
        }
    }
}
