//! `limitedResources`: what a namespace may use only if one of its quotas covers it, such as a reserved priority class.
//!
//! Upstream: `CheckRequest` in `staging/src/k8s.io/apiserver/pkg/admission/plugin/resourcequota/controller.go`.

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Quantity, Reason, Status};
use config_files::{ConfigError, decode_kind, each, require};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{scope, usage};
use crate::interfaces::Attributes;
use crate::plugins::forbid;

const SCOPES: [&str; 7] = [
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Configuration {
    limited_resources: Vec<Limited>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Limited {
    api_group: String,
    resource: String,
    match_contains: Vec<String>,
    match_scopes: Vec<Scope>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Scope {
    scope_name: String,
    operator: String,
    values: Vec<String>,
}

impl Scope {
    /// A misspelt scope would limit nothing.
    fn validate(&self) -> Result<(), ConfigError> {
        require(
            SCOPES.contains(&self.scope_name.as_str()),
            "scopeName",
            format!("expected one of {}", SCOPES.join(", ")),
        )?;
        let has_operator = matches!(self.operator.as_str(), "In" | "NotIn" | "Exists" | "DoesNotExist");
        require(
            has_operator || !self.scope_name.ends_with("Class"),
            "operator",
            "expected In, NotIn, Exists or DoesNotExist",
        )
    }
}

impl Configuration {
    pub(crate) fn decode(document: Value) -> Result<Self, ConfigError> {
        let own: Self = decode_kind(document, "ResourceQuotaConfiguration", &["apiserver.config.k8s.io/v1"])?;
        each("limitedResources", own.limited_resources.clone(), |limited| {
            require(!limited.resource.is_empty(), "resource", "required")?;
            each("matchScopes", limited.match_scopes, |scope| scope.validate()).map(drop)
        })?;
        Ok(own)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.limited_resources.is_empty()
    }

    /// Rejects a write that uses more of anything, if its object uses something limited that none of the namespace's `quotas` covers.
    pub(super) fn check(
        &self,
        reader: &dyn ObjectReader,
        attributes: &Attributes,
        quotas: impl Fn() -> Vec<Arc<Value>>,
    ) -> Result<(), Status> {
        let Some(object) = attributes.object.as_ref().filter(|_| !self.is_empty()) else {
            return Ok(());
        };
        let (group, resource, features) =
            (attributes.group.as_str(), attributes.resource.as_str(), attributes.features);
        let used = usage::of(reader, group, resource, object);
        let before = attributes.old.as_deref().map(|old| usage::of(reader, group, resource, old)).unwrap_or_default();
        if used.iter().all(|(name, amount)| *amount <= before.get(name).copied().unwrap_or(Quantity::ZERO)) {
            return Ok(());
        }
        let quotas = quotas();
        let of_kind = self.limited_resources.iter().filter(|one| one.api_group == group && one.resource == resource);
        let parts = Vec::from_iter(of_kind.flat_map(|limited| &limited.match_contains));
        let is_covered = |name: &str| {
            let mut matching = quotas.iter().filter(|quota| scope::matches(quota, group, resource, object, features));
            matching.any(|quota| quota.field(&["spec", "hard", name]).is_some())
        };
        let limited =
            used.iter().filter(|(name, amount)| amount.sign() > 0 && parts.iter().any(|part| name.contains(*part)));
        let uncovered = Vec::from_iter(limited.map(|(name, _)| name.as_str()).filter(|name| !is_covered(name)));
        if !uncovered.is_empty() {
            return Err(forbid(attributes, format!("insufficient quota to consume: {}", uncovered.join(","))));
        }

        let selects = |scope: &Value| scope::selects_object(scope, group, resource, object, features);
        let covered = Vec::from_iter(quotas.iter().flat_map(|quota| scope::of_quota(quota)).filter(selects));
        let scopes = self.limited_resources.iter().flat_map(|limited| &limited.match_scopes);
        let scopes = scopes
            .filter(|scope| selects(&json!(scope)) && covered.iter().all(|one| one["scopeName"] != scope.scope_name));
        let text = |scope: &Scope| format!("{{{} {} [{}]}}", scope.scope_name, scope.operator, scope.values.join(" "));
        match Vec::from_iter(scopes.map(text)).join(" ") {
            uncovered if uncovered.is_empty() => Ok(()),
            uncovered => Err(Status::new(
                500,
                Reason::Unknown,
                format!("insufficient quota to match these scopes: [{uncovered}]"),
            )),
        }
    }
}
