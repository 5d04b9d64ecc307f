//! Decides which writes match a webhook or a policy: rules with scopes, object and namespace selectors, and whether an equivalent resource
//! under another name or version matches (`matchPolicy`).
//!
//! Webhooks and policies share this module. It decides from a write's attributes, and looks up any other data only once per write
//! ([`Lookups`]).
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/webhook/predicates`.

mod lookups;
mod rule;

use api_machinery::{LabelSelector, ObjectExt, SelectorError, Status};
use serde_json::Value;

use crate::interfaces::{Attributes, Operation, ResourceMapping};

pub(crate) use lookups::Lookups;
use rule::Rule;

/// The criteria that select the writes to which a webhook or a policy applies.
#[derive(Clone, Debug)]
pub(crate) struct MatchResources {
    /// The resource rules, at least one of which must match the request. A webhook without rules matches nothing, and a policy without
    /// rules matches everything.
    rules: Option<Vec<Rule>>,
    excluded: Vec<Rule>,
    /// Whether a rule for one version also matches equivalent resources in other versions.
    equivalents_count: bool,
    namespaces: Result<LabelSelector, SelectorError>,
    objects: Result<LabelSelector, SelectorError>,
}

impl MatchResources {
    /// Reads the match criteria from a webhook's configuration, in which `rules` is at the same level as the selectors.
    pub fn of_webhook(webhook: &Value) -> Self {
        let rules = Some(Rule::all(webhook.list(&["rules"])));
        Self::new(webhook, rules, Vec::new())
    }

    /// Reads the criteria of a policy's `matchConstraints` or a binding's `matchResources`.
    pub fn of_policy(resources: &Value) -> Self {
        let rules = Rule::all(resources.list(&["resourceRules"]));
        let rules = Some(rules).filter(|rules| !rules.is_empty());
        let excluded = Rule::all(resources.list(&["excludeResourceRules"]));
        Self::new(resources, rules, excluded)
    }

    fn new(value: &Value, rules: Option<Vec<Rule>>, excluded: Vec<Rule>) -> Self {
        let selector = |field: &str| match value.field(&[field]) {
            Some(selector) => LabelSelector::from_object(Some(selector)),
            None => Ok(LabelSelector::everything()),
        };
        Self {
            rules,
            excluded,
            equivalents_count: value.text(&["matchPolicy"]) != "Exact",
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// Returns whether the write could match the rules of this webhook or policy, considering only its operation, resource and scope, and
    /// not its object.
    pub fn may_match(&self, write: &Attributes) -> bool {
        let rules = self.rules.as_ref();
        rules.is_none_or(|rules| rules.iter().any(|rule| rule.covers_request(write)))
    }

    /// Returns the group, version and resource under which the write matches these rules and selectors, or `None` if it does not match.
    ///
    /// # Errors
    ///
    /// Returns 404 if the namespace whose labels are needed does not exist, and 500 for an invalid selector.
    pub async fn matches(&self, write: &Attributes, lookups: &Lookups<'_>) -> Result<Option<ResourceMapping>, Status> {
        let mapping = match &self.rules {
            Some(rules) => self.find(rules, write, lookups),
            None => Some(request_mapping(write)),
        };
        let Some(mapping) = mapping else {
            return Ok(None);
        };
        let is_match = self.find(&self.excluded, write, lookups).is_none()
            && selects_object(understood(&self.objects)?, write)
            && selects_namespace(understood(&self.namespaces)?, write, lookups).await?;
        Ok(is_match.then_some(mapping))
    }

    /// Returns the resource and version under which one of `rules` matches the write. It first tries those of the request, and then
    /// equivalent ones if the `matchPolicy` allows them. Returns `None` if no rule matches.
    fn find(&self, rules: &[Rule], write: &Attributes, lookups: &Lookups<'_>) -> Option<ResourceMapping> {
        let own = (write.group.as_str(), write.version.as_str());
        if rules.iter().any(|rule| rule.matches(write, own)) {
            return Some(request_mapping(write));
        }
        // All equivalents have the same plural: most rules are out of the question without looking.
        if !self.equivalents_count || !rules.iter().any(|rule| rule.may_match(write)) {
            return None;
        }
        let equivalents = lookups.equivalents(write);
        let others = || {
            let mappings = equivalents.iter();
            mappings.filter(|mapping| (mapping.group.as_ref(), mapping.version.as_ref()) != own)
        };
        rules
            .iter()
            .find_map(|rule| others().find(|mapping| rule.matches(write, (&mapping.group, &mapping.version))))
            .cloned()
    }
}

fn understood(selector: &Result<LabelSelector, SelectorError>) -> Result<&LabelSelector, Status> {
    selector.as_ref().map_err(Status::internal_error)
}

/// Returns whether `selector` matches the labels of the new or the old object of the write.
fn selects_object(selector: &LabelSelector, write: &Attributes) -> bool {
    let selects = |object: &Value| {
        let metadata = object.field(&["metadata"]);
        metadata.is_some_and(|metadata| selector.matches(&metadata.map(&["labels"])))
    };
    selector.is_everything() || write.object.as_ref().is_some_and(selects) || write.old.as_deref().is_some_and(selects)
}

async fn selects_namespace(
    selector: &LabelSelector,
    write: &Attributes,
    lookups: &Lookups<'_>,
) -> Result<bool, Status> {
    let is_namespace = write.resource == "namespaces";
    if selector.is_everything() || write.namespace.is_empty() && !is_namespace {
        return Ok(true);
    }
    // Nobody else knows the labels that a namespace is getting.
    let changes = matches!(write.operation, Operation::Create | Operation::Update);
    if is_namespace && write.subresource.is_empty() && changes {
        let labels = write.object.as_ref();
        let labels = labels.and_then(|object| object.map(&["metadata", "labels"]));
        return Ok(selector.matches(&labels));
    }
    let namespace = lookups.namespace(write).await?;
    Ok(selector.matches(&namespace.map(&["metadata", "labels"])))
}

/// Returns the group, version, resource and kind that the request itself used.
pub(crate) fn request_mapping(write: &Attributes) -> ResourceMapping {
    ResourceMapping {
        group: write.group.clone().into(),
        version: write.version.clone().into(),
        resource: write.resource.clone().into(),
        subresource: write.subresource.clone().into(),
        kind: write.kind.clone(),
    }
}

#[cfg(test)]
mod tests;
