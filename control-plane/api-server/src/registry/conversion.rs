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
    Custom { served: Arc<Version>, stored: Arc<Version> },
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

impl Conversion {
    /// Returns whether the cached object `json` must be converted before it is served. A custom resource that is stored in the served
    /// version need not, because its cache has applied that version's schema.
    pub fn changes(&self, json: &[u8]) -> bool {
        match self {
            Self::BuiltIn(..) => true,
            Self::Custom { served, .. } => {
                scan::find(json, &["apiVersion"]).and_then(scan::text).as_deref() != Some(&served.api_version)
            }
        }
    }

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
