//! Converts between the served versions of a kind and its storage version.
//!
//! Two built-in kinds have more than one version: Events, whose two API groups share one storage, and HorizontalPodAutoscalers. A table in
//! this module lists their conversion functions for both directions. For a custom resource without a conversion webhook, only `apiVersion`
//! changes, and fields that the other version lacks are pruned.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/conversion`.

mod autoscaling;
mod events;
mod webhook;

use std::borrow::Cow;
use std::sync::Arc;

use api_machinery::{ObjectExt, ObjectMutExt, Schema, Status, scan};
use features::Features;
use serde_json::Value;
use structural::{Crd, Version};

pub(crate) use webhook::Converter;

/// The conversion between a served version and the stored one. Objects are changed in place, `apiVersion` included.
#[derive(Clone)]
pub(crate) enum Conversion {
    BuiltIn(&'static ConversionFuncs, &'static Schema),
    Custom { served: Arc<Version>, stored: Arc<Version>, all: Arc<CustomVersions> },
}

/// All versions of a custom resource, served or not.
pub(crate) struct CustomVersions {
    pub spec: Arc<Crd>,
    /// The client of the conversion webhook, or `None` for the conversion strategy `None`.
    pub converter: Option<Arc<Converter>>,
}

impl CustomVersions {
    pub fn find(&self, api_version: &str) -> Option<&Arc<Version>> {
        let mut versions = self.spec.versions.iter();
        versions.find(|version| *version.api_version == *api_version)
    }

    /// Converts objects to the version `to` with the webhook, without pruning or defaulting them.
    ///
    /// # Errors
    ///
    /// Returns the conversion webhook's errors.
    pub async fn convert(&self, objects: Vec<Value>, to: &str) -> Result<Vec<Value>, Status> {
        match (&self.converter, self.find(to)) {
            (Some(converter), Some(version)) => converter.convert(objects, version).await,
            _ => Err(Status::internal_error(format!("no webhook converts to {to}"))),
        }
    }
}

/// The functions that convert a built-in kind to and from its storage version.
pub(crate) struct ConversionFuncs {
    pub to_stored: fn(&mut Value, &Schema),
    pub from_stored: fn(&mut Value),
}

/// Returns the cached object `json` as it is served, or `None` if `conversion` must parse it.
///
/// A cache has applied to each custom resource the schema of the version that it is in. So a version with the same schema prunes nothing.
pub(crate) fn served_text<'a>(conversion: Option<&Conversion>, json: &'a [u8]) -> Option<Cow<'a, [u8]>> {
    let (served, all) = match conversion {
        None => return Some(json.into()),
        Some(Conversion::BuiltIn(..)) => return None,
        Some(Conversion::Custom { served, all, .. }) => (served, all),
    };
    let api_version = scan::find(json, &["apiVersion"])?;
    let own = all.find(&scan::text(api_version)?)?;
    if own.name == served.name {
        return Some(json.into());
    }
    if !own.schema.is_same(&served.schema) {
        return None;
    }
    let rest = scan::from(json, &["apiVersion"])?;
    let (before, after) = (&json[..json.len() - rest.len()], rest.strip_prefix(api_version)?);
    Some([before, b"\"", served.api_version.as_bytes(), b"\"", after].concat().into())
}

impl Conversion {
    pub fn to_stored(&self, object: &mut Value) {
        match self {
            Self::BuiltIn(funcs, schema) => (funcs.to_stored)(object, schema),
            Self::Custom { stored, .. } => convert_to(stored, object),
        }
    }

    pub fn to_served(&self, object: &mut Value) {
        match self {
            Self::BuiltIn(funcs, _) => (funcs.from_stored)(object),
            Self::Custom { served, .. } => {
                object.set(&["apiVersion"], &*served.api_version);
                served.schema.fit(object);
            }
        }
    }
}

/// Converts a custom resource to `version`, the storage version of its CRD, and applies that version's current schema.
pub(crate) fn convert_to(version: &Version, object: &mut Value) {
    object.set(&["apiVersion"], &*version.api_version);
    version.schema.restore(object);
}

/// The API group, version and kind of a built-in resource that is served in a version other than its storage version, and the functions
/// that convert between the two versions.
type Row = (&'static str, &'static str, &'static str, ConversionFuncs);

static TABLE: &[Row] =
    &[("autoscaling", "v1", "HorizontalPodAutoscaler", autoscaling::V1), ("events.k8s.io", "v1", "Event", events::V1)];

/// Returns the conversion of a served version, or `None` if it is the storage version.
pub(crate) fn conversion_for(group: &str, version: &str, kind: &str, features: Features) -> Option<Conversion> {
    TABLE
        .iter()
        .find(|(g, v, k, _)| *g == group && *v == version && *k == kind)
        .map(|(.., funcs)| Conversion::BuiltIn(funcs, Schema::of(features.version())))
}

/// Converts an object of a built-in kind from any served version to its storage version, in place.
pub fn to_storage_version(object: &mut Value, features: Features) {
    let (group, version) = object.api_version().split_once('/').unwrap_or_default();
    if let Some(conversion) = conversion_for(group, version, object.kind(), features) {
        conversion.to_stored(object);
    }
}
