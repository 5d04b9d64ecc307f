//! The audit policy (`audit.k8s.io/v1` Policy): for a request, the first rule that matches says how much is recorded.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/audit/policy`.

use std::collections::BTreeMap;
use std::path::Path;

use api_machinery::dns_subdomain_errors;
use auth::{RequestInfo, UserInfo};
use file_util::text_file;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::AuditError;

const STANDARD: &str = include_str!("standard_policy.yaml");
const API_VERSION: &str = "audit.k8s.io/v1";

/// The audit level, which determines how much of a request is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

impl Level {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::None => "None",
            Self::Metadata => "Metadata",
            Self::Request => "Request",
            Self::RequestResponse => "RequestResponse",
        }
    }
}

/// The stage of a request's handling at which an audit event is generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum Stage {
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

impl Stage {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::RequestReceived => "RequestReceived",
            Self::ResponseStarted => "ResponseStarted",
            Self::ResponseComplete => "ResponseComplete",
            Self::Panic => "Panic",
        }
    }
}

/// The audit settings that the policy selects for one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RequestAuditConfig {
    pub(super) level: Level,
    pub(super) omit_stages: Vec<Stage>,
    pub(super) omit_managed_fields: bool,
}

#[derive(Default, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Policy {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    rules: Vec<Rule>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
    #[serde(flatten)]
    unknown: BTreeMap<String, IgnoredAny>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<GroupResources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
    #[serde(flatten)]
    unknown: BTreeMap<String, IgnoredAny>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupResources {
    #[serde(default)]
    group: String,
    #[serde(default)]
    resources: Vec<String>,
    #[serde(default)]
    resource_names: Vec<String>,
    #[serde(flatten)]
    unknown: BTreeMap<String, IgnoredAny>,
}

/// Why an audit policy is invalid, in upstream's words.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    #[error("failed decoding: {0}")]
    Decode(#[source] config_files::ConfigError),
    #[error("unknown group version field {api_version}, Kind={kind} in policy")]
    Kind { api_version: String, kind: String },
    #[error("rules[{index}].{field}: Invalid value: {detail}")]
    Rule { index: usize, field: String, detail: String },
    #[error("loaded illegal policy with 0 rules")]
    NoRules,
}

impl Policy {
    pub(super) fn load(path: &Path) -> Result<Self, AuditError> {
        let text = text_file::read(path).map_err(|source| AuditError::Read { path: path.to_owned(), source })?;
        Self::parse(&text).map_err(|source| AuditError::Policy { path: path.to_owned(), source })
    }

    /// Returns the audit policy that applies unless an administrator configures one.
    pub(super) fn standard() -> Self {
        Self::parse(STANDARD).expect("the policy that is built in is a good one")
    }

    pub(super) fn parse(text: &str) -> Result<Self, PolicyError> {
        let policy: Self = config_files::single_document(text).map_err(PolicyError::Decode)?;
        if policy.api_version != API_VERSION || policy.kind != "Policy" {
            return Err(PolicyError::Kind { api_version: policy.api_version, kind: policy.kind });
        }
        for (index, rule) in policy.rules.iter().enumerate() {
            rule.check().map_err(|(field, detail)| PolicyError::Rule { index, field: field.to_owned(), detail })?;
        }
        if policy.rules.is_empty() {
            return Err(PolicyError::NoRules);
        }
        Ok(policy)
    }

    /// Returns the paths of the audit policy's unknown fields. As in upstream, such fields are not an error.
    pub(super) fn unknown_fields(&self) -> Vec<String> {
        let mut paths = Vec::from_iter(self.unknown.keys().filter(|key| *key != "metadata").cloned());
        for (i, rule) in self.rules.iter().enumerate() {
            paths.extend(rule.unknown.keys().map(|key| format!("rules[{i}].{key}")));
            for (j, group) in rule.resources.iter().enumerate() {
                paths.extend(group.unknown.keys().map(|key| format!("rules[{i}].resources[{j}].{key}")));
            }
        }
        paths
    }

    /// Returns the audit settings for a request, or `None` if the request is not audited.
    pub(super) fn evaluate(&self, user: Option<&UserInfo>, info: &RequestInfo) -> Option<RequestAuditConfig> {
        let rule = self.rules.iter().find(|rule| rule.matches(user, info))?;
        if rule.level == Level::None {
            return None;
        }
        let mut omit_stages = self.omit_stages.clone();
        omit_stages.extend(&rule.omit_stages);
        Some(RequestAuditConfig {
            level: rule.level,
            omit_stages,
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        })
    }
}

fn has(list: &[String], value: &str) -> bool {
    list.iter().any(|item| item == value)
}

impl Rule {
    fn check(&self) -> Result<(), (&'static str, String)> {
        for url in self.non_resource_urls.iter().filter(|url| *url != "*") {
            if !url.starts_with('/') {
                let why = format!("{url:?}: non-resource URL rules must begin with a '/' character");
                return Err(("nonResourceURLs", why));
            }
            if url.strip_suffix('*').unwrap_or(url).contains('*') {
                let why = format!("{url:?}: non-resource URL wildcards '*' must be the final character of the rule");
                return Err(("nonResourceURLs", why));
            }
        }
        for GroupResources { group, resources, resource_names, .. } in &self.resources {
            let errors = match group.as_str() {
                "" | "*" => Vec::new(),
                group => dns_subdomain_errors(group),
            };
            if !errors.is_empty() {
                return Err(("resources.group", format!("{group:?}: {}", errors.join(","))));
            }
            if !resource_names.is_empty() && resources.is_empty() {
                let why = "using resourceNames requires at least one resource";
                return Err(("resources.resourceNames", why.into()));
            }
        }
        let about_resources = !self.resources.is_empty() || !self.namespaces.is_empty();
        if !self.non_resource_urls.is_empty() && about_resources {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            return Err(("nonResourceURLs", why.into()));
        }
        Ok(())
    }

    fn matches(&self, user: Option<&UserInfo>, info: &RequestInfo) -> bool {
        if !self.users.is_empty() && !user.is_some_and(|u| has(&self.users, &u.name)) {
            return false;
        }
        if !self.user_groups.is_empty() && !user.is_some_and(|u| u.groups.iter().any(|g| has(&self.user_groups, g))) {
            return false;
        }
        if !self.verbs.is_empty() && !has(&self.verbs, info.verb) {
            return false;
        }
        if !self.namespaces.is_empty() || !self.resources.is_empty() {
            return self.matches_resource(info);
        }
        self.non_resource_urls.is_empty()
            || !info.is_resource && self.non_resource_urls.iter().any(|url| path_matches(&info.path, url))
    }

    fn matches_resource(&self, info: &RequestInfo) -> bool {
        if !info.is_resource {
            return false;
        }
        if !self.namespaces.is_empty() && !has(&self.namespaces, &info.namespace) {
            return false;
        }
        self.resources.is_empty() || self.resources.iter().any(|r| r.matches(info))
    }
}

impl GroupResources {
    fn matches(&self, info: &RequestInfo) -> bool {
        if self.group != info.group && self.group != "*" {
            return false;
        }
        if self.resources.is_empty() {
            return true;
        }
        if !self.resource_names.is_empty() && !has(&self.resource_names, &info.name) {
            return false;
        }
        let (resource, subresource) = (info.resource.as_str(), info.subresource.as_str());
        self.resources.iter().any(|audit_config| match audit_config.split_once('/') {
            None => audit_config == "*" || subresource.is_empty() && audit_config == resource,
            // As upstream: `pods/*` is also the pods themselves, `*/status` only a subresource.
            Some((audit_config, "*")) if audit_config == resource => true,
            Some(("*", audit_config)) => !subresource.is_empty() && audit_config == subresource,
            Some(audit_config) => audit_config == (resource, subresource),
        })
    }
}

fn path_matches(path: &str, audit_config: &str) -> bool {
    audit_config == "*"
        || audit_config == path
        || audit_config.strip_suffix('*').is_some_and(|prefix| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Method;

    fn evaluate(policy: &Policy, user: &str, groups: &[&str], method: Method, url: &str) -> Level {
        let user = UserInfo {
            name: user.into(),
            groups: groups.iter().map(|g| (*g).to_owned()).collect(),
            ..UserInfo::default()
        };
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let info = RequestInfo::parse(&method, path, query);
        policy.evaluate(Some(&user), &info).map_or(Level::None, |w| w.level)
    }

    #[test]
    fn default_audit_policy_records_writes() {
        let policy = Policy::standard();
        let node = ["system:nodes"];
        let check = |groups: &[&str], method, url, expect| {
            assert_eq!(evaluate(&policy, "u", groups, method, url), expect, "{url}");
        };
        check(&[], Method::GET, "/api/v1/pods", Level::None);
        check(&[], Method::GET, "/healthz", Level::None);
        check(&[], Method::GET, "/api/v1/secrets?watch=1", Level::Metadata);
        check(&node, Method::GET, "/api/v1/namespaces/a/secrets/b", Level::None);
        check(&[], Method::POST, "/api/v1/namespaces/a/pods", Level::Metadata);
        check(&[], Method::POST, "/api/v1/namespaces/a/pods/b/exec", Level::Metadata);
        check(&[], Method::GET, "/api/v1/namespaces/a/pods/b/exec", Level::Metadata);
        check(&[], Method::GET, "/api/v1/namespaces/a/services/b/proxy/c", Level::Metadata);
        check(&node, Method::PATCH, "/api/v1/nodes/n/status", Level::None);
        check(&node, Method::PATCH, "/api/v1/nodes/n", Level::Metadata);
        check(&[], Method::PATCH, "/api/v1/nodes/n/status", Level::Metadata);
        check(&[], Method::POST, "/api/v1/namespaces/a/events", Level::None);
        let lease = "/apis/coordination.k8s.io/v1/namespaces/a/leases/b";
        check(&[], Method::PUT, lease, Level::None);
        let review = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        check(&[], Method::POST, review, Level::None);
        check(&[], Method::POST, "/xebec/secrets-encryption", Level::Metadata);
    }

    fn one_rule(rule: &str) -> Policy {
        let text =
            format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- {{level: Request, {rule}}}\n- level: None\n");
        Policy::parse(&text).expect("a policy")
    }

    #[test]
    fn audit_rules_match_requests_as_upstream_does() {
        let check = |rule: &str, url: &str, expect: bool| {
            let level = evaluate(&one_rule(rule), "alice", &["staff"], Method::GET, url);
            assert_eq!(level == Level::Request, expect, "{rule} {url}");
        };
        let (pod, log) = ("/api/v1/namespaces/a/pods/b", "/api/v1/namespaces/a/pods/b/log");
        check("users: [alice]", pod, true);
        check("users: [bob]", pod, false);
        check("userGroups: [other, staff]", "/healthz", true);
        check("verbs: [get]", pod, true);
        check("verbs: [list]", pod, false);
        check("namespaces: [a]", pod, true);
        check("namespaces: ['']", "/api/v1/nodes", true);
        check("namespaces: ['']", "/healthz", false);
        check("resources: [{resources: [pods]}]", pod, true);
        check("resources: [{resources: [pods]}]", log, false);
        check("resources: [{resources: [pods/log]}]", log, true);
        check("resources: [{resources: [pods/*]}]", log, true);
        check("resources: [{resources: [pods/*]}]", pod, true);
        check("resources: [{resources: ['*/log']}]", log, true);
        check("resources: [{resources: ['*/log']}]", pod, false);
        check("resources: [{resources: ['*']}]", log, true);
        check("resources: [{group: apps}]", pod, false);
        check("resources: [{group: '*'}]", pod, true);
        check("resources: [{resources: [pods], resourceNames: [b]}]", pod, true);
        check("resources: [{resources: [pods], resourceNames: [c]}]", pod, false);
        check("nonResourceURLs: [/health*]", "/healthz", true);
        check("nonResourceURLs: ['*']", pod, false);
    }

    #[test]
    fn an_invalid_audit_policy_is_rejected_with_the_reason() {
        let check = |rules: &str, expect: &str| {
            let text = format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: {rules}\n");
            let error = Policy::parse(&text).expect_err(rules).to_string();
            assert!(error.contains(expect), "{rules}: {error}");
        };
        check("[]", "loaded illegal policy with 0 rules");
        check("[{level: Everything}]", "Everything");
        check("[{users: [a]}]", "level");
        check(
            "[{level: None, nonResourceURLs: [health]}]",
            "rules[0].nonResourceURLs: Invalid value: \"health\": non-resource URL rules must begin with a '/' character",
        );
        check(
            "[{level: None, nonResourceURLs: [/a], namespaces: [b]}]",
            "rules cannot apply to both regular resources and non-resource URLs",
        );
        check(
            "[{level: None, resources: [{resourceNames: [a]}]}]",
            "using resourceNames requires at least one resource",
        );
        check("[{level: None, resources: [{group: A/v1}]}]", "resources.group");
        let error = Policy::parse("apiVersion: v1\nkind: Pod\nrules: [{level: None}]").unwrap_err().to_string();
        assert_eq!(error, "unknown group version field v1, Kind=Pod in policy");
    }
}
