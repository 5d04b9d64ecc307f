//! Type-checks the expressions of ValidatingAdmissionPolicies against the types that they match, and reports in their status what can never
//! work. It does not change a policy's behavior.
//!
//! Upstream: `pkg/controller/validatingadmissionpolicystatus`.

mod check;
mod schema;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use api_client::{Client, Informer, ObjectKey, Patch, Verb};
use api_machinery::Status;
use bytes::Bytes;
use dyn_async::dyn_async;
use features::Features;
use k8s_openapi::api::admissionregistration::v1::{NamedRuleWithOperations, ParamKind, ValidatingAdmissionPolicy};
use serde_json::{Value, json};

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::Outcome;
use crate::resources::kinds;
use check::{CheckedType, warnings};

/// The maximum number of resource types against which the expressions of a ValidatingAdmissionPolicy are type-checked. Once one of the
/// policy's rules has matched this many types, no further types are searched for.
const TYPES_LIMIT: usize = 10;

/// The group, version and kind of a type.
type TypeName = (String, String, String);
/// The plurals and kinds that the API serves, by group and version.
type ServedKinds = HashMap<(String, String), Vec<(String, String)>>;

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let policies = context.informer::<ValidatingAdmissionPolicy>();
    enqueue_on_change(&policies, queue);
    Arc::new(PolicyTypes { client: context.client.clone(), policies, features: context.options.features })
}

struct PolicyTypes {
    client: Client,
    policies: Informer<ValidatingAdmissionPolicy>,
    features: Features,
}

#[dyn_async]
impl Controller for PolicyTypes {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(policy) = self.policies.get(key) else {
            return Ok(());
        };
        let status = policy.status.as_ref();
        let observed = status.and_then(|status| status.observed_generation);
        let generation = policy.metadata.generation.unwrap_or_default();
        if generation <= observed.unwrap_or_default() {
            return Ok(());
        }
        let warnings = self.warnings(&policy).await?;
        let mut checking = json!({});
        let before = status.and_then(|s| s.type_checking.as_ref()?.expression_warnings.as_ref());
        // Earlier warnings may belong to another field manager, and would stay.
        if !warnings.is_empty() || before.is_some_and(|before| !before.is_empty()) {
            checking["expressionWarnings"] = warnings.into();
        }
        let status = json!({"observedGeneration": generation, "typeChecking": checking});
        let object = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
            "metadata": {"name": key.name}, "status": status});
        let manager = "validatingadmissionpolicy-status";
        let patch = Patch::Apply { manager, object };
        let client = &self.client;
        let patched = client.patch::<ValidatingAdmissionPolicy>(None, &key.name, "status", &patch);
        match patched.await {
            Err(status) if !status.is_not_found() => Err(status.into()),
            _ => Ok(()),
        }
    }
}

impl PolicyTypes {
    async fn warnings(&self, policy: &ValidatingAdmissionPolicy) -> Result<Vec<Value>, Status> {
        let Some(spec) = &policy.spec else {
            return Ok(Vec::new());
        };
        let constraints = spec.match_constraints.as_ref();
        let rules = constraints.and_then(|constraints| constraints.resource_rules.as_deref());
        let mut documents = Documents { client: &self.client, known: HashMap::new() };
        let params = match &spec.param_kind {
            Some(kind) => documents.schema(&named(kind)).await,
            None => None,
        };
        let mut types = Vec::new();
        for name in self.types(rules.unwrap_or_default()).await {
            if let Some(schema) = documents.schema(&name).await {
                types.push(CheckedType { name, schema });
            }
        }
        // Many expressions and large types take a while.
        let spec = spec.clone();
        let features = self.features;
        let work = tokio::task::spawn_blocking(move || warnings(&spec, &types, params.as_ref(), features));
        work.await.map_err(Status::internal_error)
    }

    /// Returns the API types that an admission policy's match `rules` name. The types of an unavailable API are left out, so that the
    /// policy still gets its status.
    async fn types(&self, rules: &[NamedRuleWithOperations]) -> BTreeSet<TypeName> {
        let versions: BTreeSet<(String, String)> =
            rules.iter().flat_map(plain).map(|(group, version, _)| (group, version)).collect();
        let mut served = ServedKinds::new();
        for (group, version) in versions {
            let found = kinds(&self.client, &group, &version).await;
            if let Err(error) = &found {
                tracing::warn!(%group, %version, %error, "failed to discover a policy's types");
            }
            served.insert((group, version), found.unwrap_or_default());
        }
        types_to_check(rules, &served)
    }
}

/// Returns the served types that the rules match by name. If one rule names [`TYPES_LIMIT`] or more types, only that many of them are
/// included, and the rules after it are ignored.
fn types_to_check(rules: &[NamedRuleWithOperations], served: &ServedKinds) -> BTreeSet<TypeName> {
    let mut found = BTreeSet::new();
    for rule in rules {
        let mut of_rule: Vec<TypeName> = Vec::new();
        for (group, version, plurals) in plain(rule) {
            let Some(known) = served.get(&(group.clone(), version.clone())) else {
                continue;
            };
            for plural in &plurals {
                if let Some((_, kind)) = known.iter().find(|(name, _)| name == plural) {
                    of_rule.push((group.clone(), version.clone(), kind.clone()));
                }
            }
        }
        let is_last = of_rule.len() >= TYPES_LIMIT;
        found.extend(of_rule.into_iter().take(TYPES_LIMIT));
        if is_last {
            break;
        }
    }
    found
}

/// Expands a rule into tuples of an API group, a version and the resources that the rule names, all sorted. Wildcards are not expanded, and
/// yield no entries.
fn plain(rule: &NamedRuleWithOperations) -> Vec<(String, String, Vec<String>)> {
    let texts = |texts: &Option<Vec<String>>| {
        let mut texts = texts.clone().unwrap_or_default();
        texts.sort();
        let has_wildcard = texts.iter().any(|text| text.contains('*'));
        if has_wildcard { Vec::new() } else { texts }
    };
    let mut plurals = rule.resources.clone().unwrap_or_default();
    plurals.retain(|plural| !plural.contains(['*', '/']));
    plurals.sort();
    let mut found = Vec::new();
    for group in texts(&rule.api_groups) {
        for version in texts(&rule.api_versions) {
            found.push((group.clone(), version, plurals.clone()));
        }
    }
    found
}

fn named(kind: &ParamKind) -> TypeName {
    let api_version = kind.api_version.as_deref().unwrap_or_default();
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = kind.kind.clone().unwrap_or_default();
    (group.to_owned(), version.to_owned(), kind)
}

/// The API's OpenAPI documents, fetched once for each group version.
struct Documents<'c> {
    client: &'c Client,
    known: HashMap<String, Value>,
}

impl Documents<'_> {
    /// Returns the schema of a type, or `None` if the type is not served or its API is unavailable.
    async fn schema(&mut self, name: &TypeName) -> Option<structural::Schema> {
        let (group, version, _) = name;
        let path = match group.as_str() {
            "" => format!("/openapi/v3/api/{version}"),
            group => format!("/openapi/v3/apis/{group}/{version}"),
        };
        if !self.known.contains_key(&path) {
            let result = self.client.raw(Verb::Get, path.clone(), "application/json", Bytes::new()).await;
            let document = match result {
                // It may come from an aggregated API. Without a usable one, its types are not checked.
                Ok(text) => api_machinery::parse_json(&text)
                    .inspect_err(|error| tracing::warn!(path, %error, "failed to parse OpenAPI document"))
                    .map_or(Value::Null, |parsed| parsed.value),
                Err(status) if status.is_not_found() => Value::Null,
                Err(error) => {
                    tracing::warn!(path, %error, "failed to fetch OpenAPI document");
                    Value::Null
                }
            };
            self.known.insert(path.clone(), document);
        }
        schema::of_kind(&self.known[&path], name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the names of the kinds that the admission policy `rules` select for type checking, concatenated. In this test, the API group
    /// version `g/v1` serves the resources `a` to `l`, whose kinds are `A` to `L`.
    fn checked_kinds(rules: Vec<Value>) -> String {
        let known = ('a'..='l').map(|c| (c.to_string(), c.to_ascii_uppercase().to_string()));
        let mut served = ServedKinds::new();
        served.insert(("g".to_owned(), "v1".to_owned()), known.collect());
        let rules: Vec<NamedRuleWithOperations> = serde_json::from_value(Value::Array(rules)).expect("rules");
        let types = types_to_check(&rules, &served);
        types.into_iter().map(|(_, _, kind)| kind).collect()
    }

    #[test]
    fn policy_type_checking_skips_wildcards_subresources_and_unknown_resources() {
        for (groups, versions, resources, expect) in [
            ("g", "v1", "b a", "AB"),
            ("g *", "v1", "a", ""),
            ("g", "v1 *", "a", ""),
            ("g", "v1", "* a/status b", "B"),
            ("g", "v1", "a unknown", "A"),
            ("unavailable g", "v1 v2", "a", "A"),
        ] {
            let [groups, versions, resources] =
                [groups, versions, resources].map(|names| names.split(' ').collect::<Vec<_>>());
            let rule = json!({"apiGroups": groups, "apiVersions": versions, "resources": resources});
            assert_eq!(checked_kinds(vec![rule.clone()]), expect, "{rule}");
        }
    }

    #[test]
    fn admission_policy_type_checking_limits_the_kinds_only_if_a_single_rule_matches_too_many() {
        let rule = |resources: Vec<char>| json!({"apiGroups": ["g"], "apiVersions": ["v1"], "resources": resources});
        let separate = ('a'..='l').map(|resource| rule(vec![resource]));
        assert_eq!(checked_kinds(separate.collect()), "ABCDEFGHIJKL");
        let large = rule(('a'..='k').rev().collect());
        assert_eq!(checked_kinds(vec![large, rule(vec!['l'])]), "ABCDEFGHIJ");
    }
}
