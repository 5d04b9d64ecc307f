//! Which requests a FlowSchema matches, and how it divides them into flows.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/rule.go`.

use serde::Deserialize;

use crate::RequestDigest;

const ALL: &str = "*";

/// The `spec` of a FlowSchema.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SchemaSpec {
    pub priority_level_configuration: Named,
    pub matching_precedence: i64,
    distinguisher_method: Option<Distinguisher>,
    rules: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Named {
    pub name: String,
    namespace: String,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type")]
enum Distinguisher {
    ByUser,
    ByNamespace,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    subjects: Vec<Subject>,
    resource_rules: Vec<ResourceRule>,
    non_resource_rules: Vec<NonResourceRule>,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all_fields = "camelCase")]
enum Subject {
    User { user: Named },
    Group { group: Named },
    ServiceAccount { service_account: Named },
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResourceRule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Vec<String>,
    cluster_scope: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NonResourceRule {
    verbs: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    urls: Vec<String>,
}

impl SchemaSpec {
    pub fn matches(&self, request: &RequestDigest<'_>) -> bool {
        self.rules.iter().any(|rule| rule.matches(request))
    }

    pub fn distinguisher<'a>(&self, request: &RequestDigest<'a>) -> &'a str {
        match self.distinguisher_method {
            Some(Distinguisher::ByUser) => request.user,
            Some(Distinguisher::ByNamespace) => request.namespace,
            None => "",
        }
    }
}

impl Rule {
    fn matches(&self, request: &RequestDigest<'_>) -> bool {
        self.subjects.iter().any(|subject| subject.matches(request))
            && if request.is_resource {
                self.resource_rules.iter().any(|r| r.matches(request))
            } else {
                self.non_resource_rules.iter().any(|r| r.matches(request))
            }
    }
}

impl Subject {
    fn matches(&self, request: &RequestDigest<'_>) -> bool {
        match self {
            Self::User { user } => covers(&user.name, request.user),
            Self::Group { group } => group.name == ALL || request.groups.contains(&group.name),
            Self::ServiceAccount { service_account } => request
                .user
                .strip_prefix("system:serviceaccount:")
                .and_then(|rest| rest.strip_prefix(&service_account.namespace))
                .and_then(|rest| rest.strip_prefix(':'))
                .is_some_and(|name| covers(&service_account.name, name)),
        }
    }
}

impl ResourceRule {
    fn matches(&self, request: &RequestDigest<'_>) -> bool {
        let wanted = (request.resource, request.subresource);
        let is_resource = |name: &String| name == ALL || name.split_once('/').unwrap_or((name, "")) == wanted;
        any_covers(&self.verbs, request.verb)
            && any_covers(&self.api_groups, request.api_group)
            && self.resources.iter().any(is_resource)
            && match request.namespace {
                "" => self.cluster_scope,
                namespace => any_covers(&self.namespaces, namespace),
            }
    }
}

impl NonResourceRule {
    /// Returns whether this non-resource rule of a FlowSchema matches the request's verb and path. A URL in the rule also matches every
    /// path below it, whether or not it ends in `/*`.
    fn matches(&self, request: &RequestDigest<'_>) -> bool {
        let is_path = |url: &String| {
            let rest = request.path.strip_prefix(url.trim_end_matches(['*', '/']));
            covers(url, request.path) || rest.is_some_and(|rest| rest.starts_with('/'))
        };
        any_covers(&self.verbs, request.verb) && self.urls.iter().any(is_path)
    }
}

fn covers(pattern: &str, value: &str) -> bool {
    pattern == ALL || pattern == value
}

fn any_covers(patterns: &[String], value: &str) -> bool {
    patterns.iter().any(|pattern| covers(pattern, value))
}
