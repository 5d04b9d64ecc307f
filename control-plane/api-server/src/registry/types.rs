//! The type of a resource's objects: an entry of the built-in table, or the schema of a custom resource.
//!
//! Every operation that depends on the type is here, so that request handlers need not distinguish the two.

mod schema_node;

use std::borrow::Cow;
use std::sync::Arc;

use api_machinery::{
    ApplyError, BuiltInType, DecodeError, EmptyField, FieldManager, FieldSet, Form, ObjectType, StrategicMergeError,
    StrictError, TypeId, Versions, apply, apply_defaults, decode_reporting_empty, managed_fields_after_create,
    managed_fields_after_update, merge_configuration, strategic_merge, update_managed_fields,
};
use serde_json::Value;
use structural::{Scale, Version};
use validation::RestStrategy;

use crate::registry::manager_versions::ManagerVersions;

pub(crate) use schema_node::CustomType;

/// The type of a resource's objects: a built-in type, or the schema of a custom resource.
#[derive(Clone)]
pub(crate) enum Types {
    /// A built-in kind, with its type in the schema table and its REST strategy. If the type is `None`, every object is accepted.
    BuiltIn(Option<BuiltInType>, Arc<dyn RestStrategy>),
    Custom(Arc<Version>),
}

/// The options of a [`FieldManager`] that do not depend on the object's type: who writes, in which API version, through which subresource,
/// and when.
pub(crate) struct ManagerOptions<'a> {
    pub api_version: &'a str,
    pub manager: &'a str,
    pub subresource: &'a str,
    pub reset: &'a FieldSet,
    pub now: &'a str,
    /// Converts the object to the API versions in which its field managers wrote it. It is `None` for a new object.
    pub versions: Option<ManagerVersions<'a>>,
}

impl Types {
    pub fn built_in(built_in: Option<BuiltInType>, rules: Arc<dyn RestStrategy>) -> Self {
        Self::BuiltIn(built_in, rules)
    }

    /// Returns the kind-specific REST strategy.
    pub fn strategy(&self) -> &dyn RestStrategy {
        match self {
            Self::BuiltIn(_, rules) => &**rules,
            Self::Custom(version) => &**version,
        }
    }

    /// Returns the schema type id of a built-in kind, or `None` for a custom resource.
    pub fn id(&self) -> Option<TypeId> {
        match self {
            Self::BuiltIn(built_in, _) => built_in.map(|known| known.id),
            Self::Custom(_) => None,
        }
    }

    /// Returns whether the objects can be encoded as protobuf. Their metadata always can.
    pub fn has_protobuf(&self) -> bool {
        matches!(self, Self::BuiltIn(Some(_), _))
    }

    /// Returns the warning for users of a deprecated kind or version.
    pub fn deprecation(&self) -> Option<&str> {
        match self {
            Self::BuiltIn(_, rules) => rules.deprecation(),
            Self::Custom(version) => version.deprecation_warning.as_deref(),
        }
    }

    /// Returns the paths of a custom resource's replica counts, if it has the scale subresource.
    pub fn scale(&self) -> Option<&Scale> {
        match self {
            Self::BuiltIn(..) => None,
            Self::Custom(version) => version.scale.as_ref(),
        }
    }

    /// Brings a client's object into its stored form: checks its types, prunes unknown fields and applies defaults. Returns the pruned
    /// unknown fields. Fields that were dropped because they were empty lists or maps are added to `empty`.
    ///
    /// # Errors
    ///
    /// Returns an error for the first value that does not fit its type.
    pub fn complete(&self, object: &mut Value, empty: &mut Vec<EmptyField>) -> Result<Vec<StrictError>, DecodeError> {
        match self {
            Self::BuiltIn(None, _) => Ok(Vec::new()),
            Self::BuiltIn(Some(BuiltInType { schema, id }), _) => {
                let unknown = decode_reporting_empty(schema, *id, object, Form::Complete, empty)?;
                apply_defaults(schema, *id, object);
                Ok(unknown)
            }
            Self::Custom(version) => version.schema.complete(object),
        }
    }

    /// Prunes and defaults a custom resource that the server itself has changed. Upstream does that when it reads the object, but our caches
    /// serve it as it was written.
    pub fn restored(&self, mut object: Value) -> Value {
        if let Self::Custom(version) = self {
            version.schema.restore(&mut object);
        }
        object
    }

    /// Applies a strategic merge patch to an object. Returns `None` if the type does not define how its lists merge.
    pub fn strategic_merge(&self, object: &Value, patch: &Value) -> Option<Result<Value, StrategicMergeError>> {
        let Self::BuiltIn(Some(BuiltInType { schema, id }), _) = self else {
            return None;
        };
        let merged = strategic_merge(schema, *id, object.clone(), patch.clone());
        Some(merged)
    }

    /// Merges an apply configuration into `live`, or into an empty object if there is none.
    ///
    /// # Errors
    ///
    /// Fails on conflicts unless `force` is set, and for a configuration that does not fit the type.
    pub fn apply(
        &self,
        author: &ManagerOptions<'_>,
        live: Option<&Value>,
        config: &Value,
        force: bool,
    ) -> Option<Result<Value, ApplyError>> {
        match self {
            Self::BuiltIn(None, _) => None,
            Self::BuiltIn(Some(built_in), _) => Some(apply(&typed(author, *built_in), live, config, force)),
            Self::Custom(version) => {
                let writer = typed(author, CustomType(&version.schema));
                Some(apply(&writer, live, config, force))
            }
        }
    }

    /// Merges a mutating policy's apply configuration into an object. Returns `None` if the type does not define how values merge.
    pub fn merge(&self, object: &Value, config: &Value) -> Option<Result<Value, String>> {
        match self {
            Self::BuiltIn(None, _) => None,
            Self::BuiltIn(Some(built_in), _) => Some(merge_configuration(*built_in, object, config)),
            Self::Custom(version) => {
                let object_type = CustomType(&version.schema);
                Some(merge_configuration(object_type, object, config))
            }
        }
    }

    /// Returns a new or changed object with its `managedFields` updated.
    pub fn track(&self, author: &ManagerOptions<'_>, live: Option<&Value>, new: Value) -> Value {
        match self {
            Self::BuiltIn(None, _) => new,
            Self::BuiltIn(Some(built_in), _) => update_managed_fields(&typed(author, *built_in), live, new),
            Self::Custom(version) => {
                let writer = typed(author, CustomType(&version.schema));
                update_managed_fields(&writer, live, new)
            }
        }
    }

    /// Computes a new object's `managedFields` as JSON by a fast path. Returns `None` if the fast path does not apply, in which case
    /// [`Self::track`] must compute them.
    pub fn track_created(&self, author: &ManagerOptions<'_>, new: &Value) -> Option<Vec<u8>> {
        match self {
            Self::BuiltIn(built_in, _) => managed_fields_after_create(&typed(author, (*built_in)?), new),
            Self::Custom(version) => managed_fields_after_create(&typed(author, CustomType(&version.schema)), new),
        }
    }

    /// Computes an object's `managedFields` after the update from `live` to `new`, by a fast path. `list` is the JSON of the
    /// `managedFields` before the update, and the result is JSON too. Returns `None` if the fast path does not apply, in which case
    /// [`Self::track`] must compute the result.
    pub fn track_updated<'l>(
        &self,
        author: &ManagerOptions<'_>,
        list: &'l [u8],
        live: &Value,
        new: &Value,
    ) -> Option<Cow<'l, [u8]>> {
        match self {
            Self::BuiltIn(built_in, _) => managed_fields_after_update(&typed(author, (*built_in)?), list, live, new),
            Self::Custom(version) => {
                let writer = typed(author, CustomType(&version.schema));
                managed_fields_after_update(&writer, list, live, new)
            }
        }
    }
}

fn typed<'a, T: ObjectType>(author: &'a ManagerOptions<'a>, object_type: T) -> FieldManager<'a, T>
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
