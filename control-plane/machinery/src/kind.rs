//! The description of a kind: everything about a type of object that is not in its schema or its validation rules.
//!
//! The table of kinds has one row per group and kind. A custom resource has one row for each version, because its versions differ in what
//! they offer. The request pipeline, discovery, the store's keys and the watch caches all read these rows, and nothing branches on a kind's
//! name. Rows are plain data and can be created at run time, so custom resources are handled like built-in kinds.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/runtime/schema`.

mod table;
mod verbs;

use std::borrow::Cow;

use features::{Features, Gate};

use crate::schema::Schema;

pub use table::{KindConflict, KindTable, version_priority};
pub use verbs::{Verb, Verbs};

/// A string in a kind's description: static for built-in kinds, owned for kinds added at run time.
pub type Text = Cow<'static, str>;

/// The prefix of every object's key in the store.
pub const STORAGE_ROOT: &str = "/registry";

/// The description of one API kind: its names, versions, storage and verbs. It is one row of the table of kinds.
#[derive(Debug, Clone)]
pub struct Kind {
    /// API group; empty for the core group.
    pub group: Text,
    pub kind: Text,
    pub list_kind: Text,
    /// The resource's name in URLs.
    pub plural: Text,
    pub singular: Text,
    pub short_names: Vec<Text>,
    pub categories: Vec<Text>,
    pub namespaced: bool,
    /// The served API versions that this entry of the kind table describes, with the preferred version first.
    pub versions: Vec<Text>,
    /// The group in which objects are stored. It differs from `group` if the kind shares its storage with a kind of another group.
    pub storage_group: Text,
    pub storage_version: Text,
    /// The version from which discovery's `storageVersionHash` is computed, if upstream uses one other than `storage_version`.
    pub hash_version: Option<Text>,
    pub verbs: Verbs,
    pub subresources: Vec<Subresource>,
    /// The prefix of the store keys of this kind's objects, without a trailing slash, such as `/registry/pods`. It is `None` for kinds that
    /// are not stored.
    pub storage_prefix: Option<Text>,
    /// Whether `metadata.generation` counts changes to the desired state.
    pub generation: bool,
    /// The fields that field selectors support in addition to `metadata.name` and `metadata.namespace`.
    pub selectable_fields: Vec<SelectableField>,
    /// The style of the error message for a field selector that this kind does not support.
    pub field_selector_errors: FieldSelectorErrors,
    /// For a custom resource, a value that identifies the current state of its CRD. `None` for built-in kinds.
    pub definition: Option<Text>,
    /// The feature gate without which the kind is not served.
    pub gate: Option<Gate>,
}

/// A subresource such as `status`, `scale` or `log`.
#[derive(Debug, Clone)]
pub struct Subresource {
    pub name: Text,
    pub verbs: Verbs,
    /// The API group of the subresource's request and response body, if it differs from that of the parent resource. For `scale`, it is
    /// `autoscaling`.
    pub group: Option<Text>,
    pub version: Option<Text>,
    /// The kind of the subresource's request and response body.
    pub kind: Text,
}

/// A field by which lists and watches may be filtered.
#[derive(Debug, Clone)]
pub struct SelectableField {
    /// The name by which a field selector refers to this field.
    pub label: Text,
    /// The dotted paths of the field in the stored form. The first that is set and not empty is used.
    pub paths: Vec<Text>,
    /// The value that selectors see for this field if the object has no value at any of `paths`.
    pub absent: Text,
}

/// Selects which of upstream's three error messages a kind uses to reject an unsupported field selector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldSelectorErrors {
    /// Selects upstream's error message for an unsupported field selector on a kind whose only selectable fields are in its metadata.
    OnlyMetadata,
    /// An unsupported field selector is rejected with the error message that upstream uses for kinds that have selectable fields besides
    /// those in `metadata`.
    NotSupported,
    /// The error message for an unsupported field also names the kind, as upstream's message does for `Job`.
    NotSupportedForKind,
}

impl Kind {
    /// Returns whether this kind is served in `version`.
    pub fn serves(&self, version: &str) -> bool {
        self.versions.iter().any(|v| v == version)
    }

    /// Returns whether a cluster with `features` serves this kind. If the kind has a feature gate, the gate must be enabled, and the schema
    /// of the cluster's Kubernetes version must have the kind.
    pub fn is_served(&self, features: Features) -> bool {
        self.gate.is_none_or(|gate| {
            let schema = Schema::of(features.version());
            let stored = schema.kind(&self.storage_group, &self.storage_version, &self.kind);
            features.enabled(gate) && stored.is_some()
        })
    }

    /// The subresource called `name`.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }

    /// Returns whether the kind has a `status` subresource.
    pub fn has_status(&self) -> bool {
        self.subresource("status").is_some()
    }

    /// Returns whether a CustomResourceDefinition defines this kind. Discovery and field ownership follow different conventions for such
    /// kinds.
    pub fn is_custom(&self) -> bool {
        self.definition.is_some()
    }

    /// Whether objects of this kind are kept in the store.
    pub fn is_stored(&self) -> bool {
        self.storage_prefix.is_some()
    }

    /// Returns the kind's `apiVersion` for a served version, such as `v1` or `apps/v1`.
    pub fn api_version(&self, version: &str) -> String {
        group_version(&self.group, version)
    }

    /// The store's key of an object. `namespace` is empty for cluster-scoped kinds.
    ///
    /// Returns `None` for kinds that are not stored.
    pub fn storage_key(&self, namespace: &str, name: &str) -> Option<String> {
        let prefix = self.storage_prefix.as_ref()?;
        let mut key = String::with_capacity(prefix.len() + namespace.len() + name.len() + 2);
        key.push_str(prefix);
        if self.namespaced {
            key.push('/');
            key.push_str(namespace);
        }
        key.push('/');
        key.push_str(name);
        Some(key)
    }

    /// The store's key prefix, with its slash, of all objects or of those in one namespace.
    ///
    /// Returns `None` for kinds that are not stored.
    pub fn storage_list_prefix(&self, namespace: Option<&str>) -> Option<String> {
        let prefix = self.storage_prefix.as_ref()?;
        Some(match namespace {
            Some(namespace) if self.namespaced => format!("{prefix}/{namespace}/"),
            _ => format!("{prefix}/"),
        })
    }

    /// Looks up the selectable field called `label`, including the `metadata.*` fields.
    ///
    /// # Errors
    ///
    /// Returns upstream's message if the kind cannot be filtered by this field. The caller responds with 400.
    pub fn selectable_field(&self, label: &str) -> Result<FieldRef<'_>, String> {
        match label {
            "metadata.name" => return Ok(FieldRef::Name),
            "metadata.namespace" => return Ok(FieldRef::Namespace),
            _ => {}
        }
        if let Some(field) = self.selectable_fields.iter().find(|f| f.label == label) {
            return Ok(FieldRef::Field(field));
        }
        Err(match self.field_selector_errors {
            FieldSelectorErrors::OnlyMetadata => format!(
                "{} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
                crate::status::go_quote(label)
            ),
            FieldSelectorErrors::NotSupported => format!("field label not supported: {label}"),
            FieldSelectorErrors::NotSupportedForKind => {
                format!("field label {} not supported for {}", crate::status::go_quote(label), self.kind)
            }
        })
    }
}

/// The field that a label in a field selector refers to.
#[derive(Debug, Clone, Copy)]
pub enum FieldRef<'a> {
    Name,
    Namespace,
    Field(&'a SelectableField),
}

/// Returns the `apiVersion` for a group and version: `GROUP/VERSION`, or just `VERSION` for the core group.
pub fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_keys_are_the_same_as_in_upstream_kubernetes() {
        let table = KindTable::of(Features::NEWEST);
        for (group, kind, namespace, name, expected) in [
            ("", "Pod", "default", "web", "/registry/pods/default/web"),
            ("", "Service", "default", "web", "/registry/services/specs/default/web"),
            ("", "Endpoints", "default", "web", "/registry/services/endpoints/default/web"),
            ("", "Node", "", "n1", "/registry/minions/n1"),
            ("", "ReplicationController", "default", "web", "/registry/controllers/default/web"),
            ("apps", "Deployment", "default", "web", "/registry/deployments/default/web"),
            ("networking.k8s.io", "Ingress", "default", "web", "/registry/ingress/default/web"),
            ("events.k8s.io", "Event", "default", "e", "/registry/events/default/e"),
            (
                "apiextensions.k8s.io",
                "CustomResourceDefinition",
                "",
                "x.example.com",
                "/registry/apiextensions.k8s.io/customresourcedefinitions/x.example.com",
            ),
        ] {
            let row = table.kind(group, kind).expect(kind);
            let key = row.storage_key(namespace, name).expect("stored");
            assert_eq!(key, expected);
        }
    }

    #[test]
    fn unsupported_field_selectors_are_rejected_with_the_same_messages_as_upstream() {
        let table = KindTable::of(Features::NEWEST);
        let rejection = |group, kind, label| {
            table.kind(group, kind).expect(kind).selectable_field(label).map(|_| ()).expect_err("unsupported")
        };
        assert_eq!(
            rejection("", "ConfigMap", "a"),
            r#""a" is not a known field selector: only "metadata.name", "metadata.namespace""#
        );
        assert_eq!(rejection("", "Pod", "a"), "field label not supported: a");
        assert_eq!(rejection("batch", "Job", "a"), r#"field label "a" not supported for Job"#);
        assert!(table.kind("", "Pod").expect("Pod").selectable_field("spec.nodeName").is_ok());
    }
}
