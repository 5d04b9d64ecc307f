//! One rule of a webhook or a policy: operations, groups, versions, resources, scope, names.

use api_machinery::ObjectExt;
use serde_json::Value;

use crate::interfaces::Attributes;

const ANY: &str = "*";

#[derive(Clone, Debug)]
pub(super) struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// The resources that the rule matches, each as a plural name and a subresource.
    resources: Vec<(String, String)>,
    scope: Scope,
    /// The object names that the rule matches. An empty list matches all names.
    names: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    All,
    Cluster,
    Namespaced,
}

impl Rule {
    pub fn all(rules: &[Value]) -> Vec<Self> {
        rules.iter().map(Self::new).collect()
    }

    fn new(rule: &Value) -> Self {
        let texts = |field: &str| -> Vec<String> {
            let texts = rule.list(&[field]).iter();
            texts.filter_map(|v| v.as_str().map(str::to_owned)).collect()
        };
        let split = |resource: String| match resource.split_once('/') {
            Some((plural, subresource)) => (plural.to_owned(), subresource.to_owned()),
            None => (resource, String::new()),
        };
        Self {
            operations: texts("operations"),
            groups: texts("apiGroups"),
            versions: texts("apiVersions"),
            resources: texts("resources").into_iter().map(split).collect(),
            scope: match rule.text(&["scope"]) {
                "Cluster" => Scope::Cluster,
                "Namespaced" => Scope::Namespaced,
                _ => Scope::All,
            },
            names: texts("resourceNames"),
        }
    }

    /// Returns whether the admission rule would match the write if the write were made in the given API group and version.
    pub fn matches(&self, write: &Attributes, (group, version): (&str, &str)) -> bool {
        has(&self.groups, group) && has(&self.versions, version) && self.may_match(write)
    }

    /// Returns whether the rule matches the write, ignoring group and version.
    pub fn may_match(&self, write: &Attributes) -> bool {
        self.covers_request(write) && (self.names.is_empty() || self.names.contains(&write.name))
    }

    /// Returns whether the rule matches the write's operation, resource and scope, ignoring group, version and object name.
    pub fn covers_request(&self, write: &Attributes) -> bool {
        let is = |wanted: &str, given: &str| wanted == ANY || wanted == given;
        let mut resources = self.resources.iter();
        has(&self.operations, write.operation.as_str())
            && resources.any(|(p, s)| is(p, &write.resource) && is(s, &write.subresource))
            && self.covers_scope(write)
    }

    fn covers_scope(&self, write: &Attributes) -> bool {
        // A namespace is in itself, but it is no namespaced object.
        let is_namespace = write.group.is_empty() && write.resource == "namespaces";
        let is_namespaced = !is_namespace && !write.namespace.is_empty();
        match self.scope {
            Scope::All => true,
            Scope::Namespaced => is_namespaced,
            Scope::Cluster => !is_namespaced,
        }
    }
}

fn has(wanted: &[String], given: &str) -> bool {
    wanted.iter().any(|wanted| wanted == ANY || wanted == given)
}
