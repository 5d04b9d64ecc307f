//! A write's objects in the version that a webhook or a policy matched, converted once per version.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/conversion.go`.

use std::sync::{Arc, OnceLock};

use api_machinery::Status;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use super::matching::request_mapping;
use crate::interfaces::{Attributes, ObjectInterfaces, ResourceMapping};

/// The new and the old object of an admission request, both in one API version.
pub(crate) struct VersionedAttributes {
    pub mapping: ResourceMapping,
    /// The admission request's new and old object after conversion to the API version in `mapping`. It is `None` if the request's objects
    /// are already in that version.
    converted: Option<Converted>,
    serialized: OnceLock<Serialized>,
}

/// A write's new and old object, converted to a version other than the request's.
pub(crate) struct Converted {
    pub object: Option<Value>,
    pub old: Option<Value>,
}

/// A write's new and old object as JSON. A missing object is `null`.
pub(crate) struct Serialized {
    pub object: Box<RawValue>,
    pub old: Box<RawValue>,
}

impl VersionedAttributes {
    pub fn new(mapping: ResourceMapping, converted: Option<Converted>) -> Self {
        Self { mapping, converted, serialized: OnceLock::new() }
    }

    /// Converts the write's objects to the version of `mapping`.
    ///
    /// # Errors
    ///
    /// Fails if an object cannot be converted.
    async fn of(
        interfaces: &dyn ObjectInterfaces,
        write: &Attributes,
        mapping: ResourceMapping,
    ) -> Result<Self, Status> {
        let own = request_mapping(write);
        let converted = if own.kind == mapping.kind {
            None
        } else {
            Some(Converted {
                object: converted(interfaces, write.object.as_ref(), &own, &mapping).await?,
                old: converted(interfaces, write.old.as_deref(), &own, &mapping).await?,
            })
        };
        Ok(Self::new(mapping, converted))
    }

    /// Returns the write's new object, in the API version of these attributes. `write` must be the write from which these attributes were
    /// built.
    pub fn object<'w>(&'w self, write: &'w Attributes) -> Option<&'w Value> {
        match &self.converted {
            Some(converted) => converted.object.as_ref(),
            None => write.object.as_ref(),
        }
    }

    /// Returns the object as it was before the write, in the API version of these attributes. Returns `None` if the write has no old
    /// object.
    pub fn old<'w>(&'w self, write: &'w Attributes) -> Option<&'w Value> {
        match &self.converted {
            Some(converted) => converted.old.as_ref(),
            None => write.old.as_deref(),
        }
    }

    /// Returns the new and the old object as JSON. They are serialized on the first call.
    pub fn serialized(&self, write: &Attributes) -> &Serialized {
        let raw =
            |object: Option<&Value>| to_raw_value(&object).expect("what was read from JSON can be written as JSON");
        self.serialized.get_or_init(|| Serialized { object: raw(self.object(write)), old: raw(self.old(write)) })
    }
}

async fn converted(
    interfaces: &dyn ObjectInterfaces,
    object: Option<&Value>,
    own: &ResourceMapping,
    mapping: &ResourceMapping,
) -> Result<Option<Value>, Status> {
    match object {
        Some(object) => interfaces.convert(object.clone(), own, mapping).await.map(Some),
        None => Ok(None),
    }
}

/// A cache of one write's objects in each version that was requested.
#[derive(Default)]
pub(crate) struct VersionedAttributesCache(Vec<Arc<VersionedAttributes>>);

impl VersionedAttributesCache {
    /// Returns the write's objects in the version of `mapping`, and converts them on first use.
    ///
    /// # Errors
    ///
    /// Fails if an object cannot be converted.
    pub async fn get(
        &mut self,
        interfaces: &dyn ObjectInterfaces,
        write: &Attributes,
        mapping: ResourceMapping,
    ) -> Result<Arc<VersionedAttributes>, Status> {
        if let Some(known) = self.0.iter().find(|versioned| versioned.mapping == mapping) {
            return Ok(known.clone());
        }
        let versioned = Arc::new(VersionedAttributes::of(interfaces, write, mapping).await?);
        self.0.push(versioned.clone());
        Ok(versioned)
    }

    /// Discards the cached conversions of the write's objects to other API versions. Call it when the write's object has changed.
    pub fn forget(&mut self) {
        self.0.clear();
    }
}
