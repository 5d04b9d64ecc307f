//! A CustomResourceDefinition (CRD), parsed into the form that the server uses.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apis/apiextensions`.

use std::sync::Arc;

use api_machinery::{ObjectExt, SelectableField, group_version, version_priority};
use bytes::Bytes;
use features::Features;
use serde_json::Value;

use crate::props::Props;
use crate::schema::Schemas;
use crate::{Columns, Scale, Schema, Version};

/// The names of a custom resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    pub plural: Box<str>,
    pub singular: Box<str>,
    pub kind: Box<str>,
    pub list_kind: Box<str>,
    pub short_names: Box<[Box<str>]>,
    pub categories: Box<[Box<str>]>,
}

impl Names {
    /// Returns the names that a CRD requests, including the defaulted ones, which older servers did not store.
    pub(crate) fn requested(object: &Value) -> Names {
        let mut names = Names::new(object.field(&["spec", "names"]));
        if names.singular.is_empty() {
            names.singular = names.kind.to_lowercase().into();
        }
        if names.list_kind.is_empty() && !names.kind.is_empty() {
            names.list_kind = format!("{}List", names.kind).into();
        }
        names
    }

    /// Reads the names from `spec.names` or `status.acceptedNames`.
    pub(crate) fn new(names: Option<&Value>) -> Names {
        let names = Props(names.unwrap_or(&Value::Null));
        Names {
            plural: names.text("plural").into(),
            singular: names.text("singular").into(),
            kind: names.text("kind").into(),
            list_kind: names.text("listKind").into(),
            short_names: names.texts("shortNames").map(Box::from).collect(),
            categories: names.texts("categories").map(Box::from).collect(),
        }
    }
}

/// The strategy by which custom resources are converted between versions.
#[derive(Debug, Clone, PartialEq)]
pub enum Conversion {
    /// The conversion strategy `None`: only `apiVersion` changes. [`Schema::fit`] then prunes the fields that the target version does not
    /// have.
    None,
    /// A webhook converts the objects. The value is `spec.conversion.webhook` as it is stored.
    Webhook(Arc<Value>),
}

/// A parsed CustomResourceDefinition. It is built once for each change of the stored CRD, and then shared.
#[derive(Debug)]
pub struct Crd {
    /// The CRD's name, such as `widgets.example.org`.
    pub name: Box<str>,
    pub uid: Box<str>,
    pub group: Box<str>,
    /// The names under which the resource is served: the accepted names, or the requested ones until any are accepted.
    pub names: Names,
    /// The CRD's `status.acceptedNames`: the names that it has claimed, and that other CRDs of the same group therefore cannot use.
    pub accepted: Names,
    pub namespaced: bool,
    /// The CRD's versions in discovery order, the preferred one first. Some may be neither served nor stored.
    pub versions: Vec<Arc<Version>>,
    pub conversion: Conversion,
    /// The status of the condition `NamesAccepted`, or `None` until it is set.
    pub names_accepted: Option<bool>,
    /// Whether the CRD's resources are served (condition `Established`).
    pub established: bool,
    /// Whether the CRD is being deleted, so that no more objects can be created.
    pub terminating: bool,
}

/// Returns whether a condition of a stored CRD is true, or `None` if the CRD does not have it.
pub fn condition(object: &Value, condition_type: &str) -> Option<bool> {
    let mut conditions = object.list(&["status", "conditions"]).iter();
    let found = conditions.find(|one| one.text(&["type"]) == condition_type)?;
    Some(found.text(&["status"]) == "True")
}

/// Whether a CRD has a condition of this type that is true.
pub(crate) fn has_condition(object: &Value, condition_type: &str) -> bool {
    condition(object, condition_type) == Some(true)
}

impl Crd {
    /// Parses a stored CRD. Malformed parts are left out, because older servers accepted anything.
    pub fn new(object: &Value, features: Features) -> Crd {
        Crd::with_text(object, object.to_string().into(), features)
    }

    /// Parses a stored CRD whose JSON text is available. The text is kept until the schemas are needed.
    pub fn with_text(object: &Value, text: Bytes, features: Features) -> Crd {
        let accepted = Names::new(object.field(&["status", "acceptedNames"]));
        let names = if accepted.plural.is_empty() { Names::requested(object) } else { accepted.clone() };
        let group = object.text(&["spec", "group"]);
        let conversion = object.field(&["spec", "conversion"]).map(Props);
        let webhook = conversion.filter(|conversion| conversion.text("strategy") == "Webhook");
        Crd {
            name: object.name().into(),
            uid: object.uid().into(),
            group: group.into(),
            versions: versions(object, text, group, &names.kind, features),
            names,
            accepted,
            namespaced: object.text(&["spec", "scope"]) != "Cluster",
            conversion: match webhook.and_then(|conversion| conversion.get("webhook")) {
                Some(webhook) => Conversion::Webhook(Arc::new(webhook.clone())),
                None => Conversion::None,
            },
            names_accepted: condition(object, "NamesAccepted"),
            established: has_condition(object, "Established"),
            terminating: has_condition(object, "Terminating") || object.is_being_deleted(),
        }
    }

    pub fn version(&self, name: &str) -> Option<&Arc<Version>> {
        self.versions.iter().find(|version| &*version.name == name)
    }

    /// The version in which objects are stored.
    pub fn storage_version(&self) -> Option<&Arc<Version>> {
        self.versions.iter().find(|version| version.storage)
    }
}

fn versions(object: &Value, text: Bytes, group: &str, kind: &str, features: Features) -> Vec<Arc<Version>> {
    let schemas = Arc::new(Schemas::new(text));
    let specs = object.list(&["spec", "versions"]);
    let version = |(index, spec)| {
        let schema = Schema::later(schemas.clone(), index);
        Arc::new(version(Props(spec), schema, group, kind, specs, features))
    };
    let mut versions: Vec<Arc<Version>> = specs.iter().enumerate().map(version).collect();
    versions.sort_by_cached_key(|version| std::cmp::Reverse(version_priority(&version.name)));
    versions
}

fn version(spec: Props<'_>, schema: Schema, group: &str, kind: &str, all: &[Value], features: Features) -> Version {
    let name = spec.text("name");
    let subresources = spec.schema("subresources");
    let scale = subresources.and_then(|all| all.schema("scale"));
    let warning = || match spec.get("deprecationWarning").and_then(Value::as_str) {
        Some(given) => given.to_owned(),
        None => default_warning(group, name, kind, all),
    };
    Version {
        name: name.into(),
        api_version: group_version(group, name).into(),
        kind: kind.into(),
        served: spec.flag("served"),
        storage: spec.flag("storage"),
        deprecation_warning: spec.flag("deprecated").then(|| warning().into()),
        schema,
        has_status: subresources.is_some_and(|all| all.get("status").is_some()),
        scale: scale.map(|scale| Scale {
            spec_replicas_path: scale.text("specReplicasPath").into(),
            status_replicas_path: scale.text("statusReplicasPath").into(),
            label_selector_path: match scale.text("labelSelectorPath") {
                "" => None,
                path => Some(path.into()),
            },
        }),
        columns: Columns::new(spec.list("additionalPrinterColumns")),
        selectable_fields: spec
            .list("selectableFields")
            .iter()
            .map(|field| selectable(Props(field).text("jsonPath")))
            .collect(),
        features,
    }
}

fn selectable(path: &str) -> SelectableField {
    let label = path.strip_prefix('.').unwrap_or(path).to_owned();
    SelectableField { label: label.clone().into(), paths: vec![label.into()], absent: "".into() }
}

/// Builds the default deprecation warning for the CRD version `name`. If `all` has served versions of a higher priority that are not
/// deprecated, the warning recommends the one with the highest priority.
fn default_warning(group: &str, name: &str, kind: &str, all: &[Value]) -> String {
    let mut warning = format!("{group}/{name} {kind} is deprecated");
    let better = all
        .iter()
        .map(Props)
        .filter(|other| other.flag("served") && !other.flag("deprecated"))
        .map(|other| other.text("name"))
        .filter(|other| version_priority(other) > version_priority(name))
        .max_by_key(|other| version_priority(other));
    if let Some(better) = better {
        warning += &format!("; use {group}/{better} {kind}");
    }
    warning
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn crd_versions_are_sorted_in_discovery_order() {
        let object = json!({
            "metadata": {"name": "widgets.example.org", "uid": "u"},
            "spec": {
                "group": "example.org",
                "scope": "Cluster",
                "names": {"plural": "widgets", "kind": "Widget"},
                "versions": [
                    {"name": "v1alpha1", "served": true, "deprecated": true},
                    {"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                     "selectableFields": [{"jsonPath": ".spec.a"}]},
                    {"name": "v2beta1", "served": false, "deprecated": true, "deprecationWarning": "gone soon"},
                ],
            },
        });
        let crd = Crd::new(&object, Features::NEWEST);
        let names: Vec<&str> = crd.versions.iter().map(|v| &*v.name).collect();
        assert_eq!(names, ["v1", "v2beta1", "v1alpha1"]);
        assert_eq!(&*crd.names.plural, "widgets");
        assert!(!crd.namespaced && !crd.established);
        let warning = |name: &str| crd.version(name)?.deprecation_warning.clone();
        assert_eq!(
            warning("v1alpha1").as_deref(),
            Some("example.org/v1alpha1 Widget is deprecated; use example.org/v1 Widget")
        );
        assert_eq!(warning("v2beta1").as_deref(), Some("gone soon"));
        let stored = crd.storage_version().expect("v1");
        assert_eq!((&*stored.api_version, stored.has_status), ("example.org/v1", true));
        assert_eq!(stored.selectable_fields[0].label, "spec.a");
    }

    #[test]
    fn malformed_crd_is_parsed_without_panicking() {
        for object in [json!(null), json!({"spec": {"versions": [null, 1, {"schema": "x"}]}})] {
            let crd = Crd::new(&object, Features::NEWEST);
            for version in &crd.versions {
                version.schema.complete(&mut json!({})).expect("empty");
            }
        }
    }
}
