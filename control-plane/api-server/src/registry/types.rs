//! The type of a resource's objects, in two forms: the built-in table, and the schema of a custom resource.
//!
//! All that is asked of a type is asked here, so that verbs know nothing of the form.

mod schema_node;

use std::sync::Arc;

use api_machinery::{
    ApplyError, DecodeError, EmptyField, FieldManager, FieldSet, Form, ObjectType, Schema,
    StrategicMergeError, StrictError, TypeId, Versions, apply, apply_defaults,
    decode_reporting_empty, merge_configuration, strategic_merge, update_managed_fields,
};
use serde_json::Value;
use structural::{Scale, Version};
use validation::RestStrategy;

use crate::registry::manager_versions::ManagerVersions;

pub(crate) use schema_node::CustomType;

/// See the module's documentation.
#[derive(Clone)]
pub(crate) enum Types {
    /// Kinds without a type of their own take every object.
    BuiltIn(Option<TypeId>, &'static dyn RestStrategy),
    Custom(Arc<Version>),
}

/// Who writes, for the ownership of fields: a [`FieldManager`] that does not name the type.
pub(crate) struct ManagerOptions<'a> {
    pub api_version: &'a str,
    pub manager: &'a str,
    pub subresource: &'a str,
    pub reset: &'a FieldSet,
    pub now: &'a str,
    /// `None` for a new object.
    pub versions: Option<ManagerVersions<'a>>,
}

impl Types {
    pub fn built_in(id: Option<TypeId>, rules: &'static dyn RestStrategy) -> Self {
        Self::BuiltIn(id, rules)
    }

    /// What is particular to the kind.
    pub fn strategy(&self) -> &dyn RestStrategy {
        match self {
            Self::BuiltIn(_, rules) => *rules,
            Self::Custom(version) => &**version,
        }
    }

    /// The type of a built-in kind.
    pub fn id(&self) -> Option<TypeId> {
        match self {
            Self::BuiltIn(id, _) => *id,
            Self::Custom(_) => None,
        }
    }

    /// Whether objects have a protobuf form; their metadata always have.
    pub fn has_protobuf(&self) -> bool {
        matches!(self, Self::BuiltIn(Some(_), _))
    }

    /// What users of a kind or version that is deprecated are warned of.
    pub fn deprecation(&self) -> Option<&str> {
        match self {
            Self::BuiltIn(_, rules) => rules.deprecation(),
            Self::Custom(version) => version.deprecation_warning.as_deref(),
        }
    }

    /// Where a custom resource has its numbers of replicas, if it can be scaled.
    pub fn scale(&self) -> Option<&Scale> {
        match self {
            Self::BuiltIn(..) => None,
            Self::Custom(version) => version.scale.as_ref(),
        }
    }

    /// Brings an object from a client into its stored form: checked, without unknown fields, with all defaults. Returns the
    /// fields that went; `empty` gets the empty ones.
    ///
    /// # Errors
    /// The first value that does not fit.
    pub fn complete(
        &self,
        object: &mut Value,
        empty: &mut Vec<EmptyField>,
    ) -> Result<Vec<StrictError>, DecodeError> {
        match self {
            Self::BuiltIn(None, _) => Ok(Vec::new()),
            Self::BuiltIn(Some(id), _) => {
                let schema = Schema::global();
                let unknown = decode_reporting_empty(schema, *id, object, Form::Complete, empty)?;
                apply_defaults(schema, *id, object);
                Ok(unknown)
            }
            Self::Custom(version) => version.schema.complete(object),
        }
    }

    /// A strategic merge patch of an object; none where the type does not say how its lists merge.
    pub fn strategic_merge(
        &self,
        object: &Value,
        patch: &Value,
    ) -> Option<Result<Value, StrategicMergeError>> {
        let Self::BuiltIn(Some(id), _) = self else {
            return None;
        };
        let merged = strategic_merge(Schema::global(), *id, object.clone(), patch.clone());
        Some(merged)
    }

    /// An applied configuration merged into an object, or into none.
    ///
    /// # Errors
    /// Conflicts unless `force`; a configuration that does not fit.
    pub fn apply(
        &self,
        author: &ManagerOptions<'_>,
        live: Option<&Value>,
        config: &Value,
        force: bool,
    ) -> Option<Result<Value, ApplyError>> {
        match self {
            Self::BuiltIn(None, _) => None,
            Self::BuiltIn(Some(id), _) => Some(apply(&typed(author, *id), live, config, force)),
            Self::Custom(version) => {
                let writer = typed(author, CustomType(&version.schema));
                Some(apply(&writer, live, config, force))
            }
        }
    }

    /// An object with everything that a policy's configuration states; none where the type does not say how values merge.
    pub fn merge(&self, object: &Value, config: &Value) -> Option<Result<Value, String>> {
        match self {
            Self::BuiltIn(None, _) => None,
            Self::BuiltIn(Some(id), _) => Some(merge_configuration(*id, object, config)),
            Self::Custom(version) => {
                let object_type = CustomType(&version.schema);
                Some(merge_configuration(object_type, object, config))
            }
        }
    }

    /// A new or changed object with the owners of its fields brought up to date.
    pub fn track(&self, author: &ManagerOptions<'_>, live: Option<&Value>, new: Value) -> Value {
        match self {
            Self::BuiltIn(None, _) => new,
            Self::BuiltIn(Some(id), _) => update_managed_fields(&typed(author, *id), live, new),
            Self::Custom(version) => {
                let writer = typed(author, CustomType(&version.schema));
                update_managed_fields(&writer, live, new)
            }
        }
    }
}

pub(crate) fn typed<'a, T: ObjectType>(
    author: &'a ManagerOptions<'a>,
    object_type: T,
) -> FieldManager<'a, T>
where
    ManagerVersions<'a>: Versions<T>,
{
    FieldManager {
        object_type,
        api_version: author.api_version,
        manager: author.manager,
        subresource: author.subresource,
        reset: author.reset,
        now: author.now,
        versions: author.versions.as_ref().map(|v| v as &dyn Versions<T>),
    }
}
