//! A resource at run time: one kind from the table of kinds in one served version, with everything that the request handlers need.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/registry/generic/registry/store.go`.

use std::sync::Arc;

use api_machinery::versions::{DisabledFields, StaleFields};
use api_machinery::{BuiltInType, EmptyField, Kind, Schema, Status, TypeId, forget_empty_lists};
use bytes::Bytes;
use features::Features;
use serde_json::Value;
use validation::{RestStrategy, StrategyOptions, strategy_for, strategy_options_for};

use crate::registry::conversion::{Conversion, CustomVersions, conversion_for};
use crate::registry::crd::{CrdState, View, is_stored_in, with_defaults};
use crate::registry::types::Types;
use crate::storage::cache::{CachedObject, Caches, GrowthBudget, KindCache};
use crate::storage::codec;
use crate::storage::errors::{from_feed, from_store};
use crate::storage::scope::ReadRevision;
use crate::storage::store::Revision;

/// An API resource that the server serves: one kind in one API version, with its schema and its watch cache.
pub(crate) struct Resource {
    pub kind: Arc<Kind>,
    pub version: String,
    /// The group and version, such as `v1` or `apps/v1`.
    pub api_version: String,
    /// The conversion between this version and the storage version, or `None` if they are the same.
    pub conversion: Option<Conversion>,
    /// The watch cache of this resource's objects, or `None` for a kind that is not stored. The cache holds the objects in this resource's
    /// API version, unless `conversion` is set.
    pub cache: Option<Arc<KindCache>>,
    /// The [`View`] that fills this resource's cache with converted objects, if a webhook converts the stored objects to this version.
    pub view: Option<Arc<View>>,
    pub strategy_options: &'static StrategyOptions,
    /// The schema of the resource's objects in this API version: a built-in type, or a version of a CRD.
    pub types: Types,
    /// The schema type of a built-in kind in its storage version, which is the version that validation works on. It is `None` for custom
    /// resources.
    pub stored_type: Option<TypeId>,
    /// The fields of the stored type whose feature gates are disabled.
    pub disabled_fields: DisabledFields,
    pub stale_fields: StaleFields,
    /// The state of the CRD, if this is a custom resource.
    pub crd_state: Option<Arc<CrdState>>,
    /// All versions of the CRD, if this is a custom resource.
    pub versions: Option<Arc<CustomVersions>>,
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
}

impl Resource {
    /// Creates the resource for one version of a built-in kind.
    pub fn built_in(kind: &Arc<Kind>, version: &str, caches: &Caches, features: Features) -> Self {
        let cache = kind.storage_list_prefix(None).and_then(|prefix| caches.by_prefix(&prefix));

        let schema = Schema::of(features.version());
        let served_type = BuiltInType::of(schema, &kind.group, version, &kind.kind);
        let stored_type = schema.kind(&kind.storage_group, &kind.storage_version, &kind.kind);
        let disabled_fields = stored_type.map(|id| DisabledFields::new(id, features));
        let stale_fields = stored_type.map(|id| StaleFields::new(id, features.version()));
        Self {
            kind: kind.clone(),
            version: version.to_owned(),
            api_version: kind.api_version(version),
            conversion: conversion_for(&kind.group, version, &kind.kind, features),
            cache,
            view: None,
            strategy_options: strategy_options_for(&kind.group, &kind.plural),
            types: Types::built_in(served_type, strategy_for(&kind.group, &kind.kind, features)),
            stored_type,
            disabled_fields: disabled_fields.unwrap_or_default(),
            stale_fields: stale_fields.unwrap_or_default(),
            crd_state: None,
            versions: None,
            features,
        }
    }

    /// Returns the kind-specific REST strategy.
    pub fn strategy(&self) -> &dyn RestStrategy {
        self.types.strategy()
    }

    /// Returns the value that upstream's Go encoder writes for the top-level `field` when it is unset, such as `{}` for some kinds'
    /// `status`. Returns `None` if the encoder omits the field.
    pub fn unset(&self, field: &str) -> Option<Value> {
        Schema::of(self.features.version()).unset(self.stored_type?, field)
    }

    /// Removes empty lists from a validated object, and also the fields listed in `empty`, which the client sent with an empty value.
    /// Upstream's storage preserves neither.
    pub fn forget_empty(&self, object: &mut Value, empty: &[EmptyField]) {
        empty.iter().for_each(|field| field.take_out(object));
        if let Some(id) = self.stored_type {
            forget_empty_lists(Schema::of(self.features.version()), id, object);
        }
    }

    /// Returns the version conversion to apply to a client's object before it is validated. Built-in kinds are validated in their storage
    /// version. Custom resources are validated in the served version, so they need no conversion here.
    pub fn before_rules(&self) -> Option<&Conversion> {
        let conversion = self.conversion.as_ref();
        conversion.filter(|_| self.crd_state.is_none())
    }

    /// Parses a cached object, in the API version that the kind's REST strategy (its defaulting and validation) works on. That is the
    /// storage version for a built-in kind, and the served version for a custom resource.
    pub fn parse(&self, current: &CachedObject) -> Value {
        let mut object = current.parse();
        self.bring_up_to_date(&mut object);
        if let (Some(conversion), Some(_)) = (&self.conversion, &self.crd_state) {
            conversion.to_served(&mut object);
        }
        object
    }

    /// Adjusts a stored object to the cluster's current version, which may differ from the one that wrote it.
    pub fn bring_up_to_date(&self, object: &mut Value) {
        self.stale_fields.remove_from(object);
        self.strategy().default_stored(object);
    }

    /// Encodes an object for the store. The object is in the version on which the kind's strategy works.
    ///
    /// # Errors
    ///
    /// Returns the conversion webhook's errors.
    pub async fn encode(&self, object: &Value) -> Result<Bytes, Status> {
        if let Some(view) = &self.view {
            return codec::encode(&view.to_stored(object).await?);
        }
        match (&self.conversion, &self.crd_state) {
            (Some(conversion), Some(_)) => {
                let mut stored = object.clone();
                conversion.to_stored(&mut stored);
                codec::encode(&stored)
            }
            _ => codec::encode(object),
        }
    }

    /// Returns whether the cached object is identical to the stored one. A cached custom resource may have been converted, or adapted to a
    /// CRD that is newer than its last write.
    pub fn is_cached_as_stored(&self, object: &CachedObject) -> bool {
        self.crd_state.as_ref().is_none_or(|crd_state| {
            let is_converted = self.view.is_some() || self.conversion.is_some();
            !is_converted && object.revision > crd_state.revision()
        })
    }

    /// Converts objects that were read from the store to the form in which the watch cache holds them. Custom resources get their schema's
    /// defaults, or are converted to this version by the conversion webhook.
    ///
    /// # Errors
    ///
    /// Returns the conversion webhook's errors.
    pub async fn present(&self, objects: Vec<Arc<CachedObject>>) -> Result<Vec<Arc<CachedObject>>, Status> {
        if let Some(view) = &self.view {
            return view.present(&objects).await;
        }
        let Types::Custom(version) = &self.types else {
            return Ok(objects);
        };
        // Without a conversion, the objects are served as they are returned here.
        let (kept, stored) = match (&self.conversion, &self.versions) {
            (Some(Conversion::Custom { stored, .. }), Some(all)) => (&all.spec.versions[..], stored),
            _ => (&[][..], version),
        };
        let mut budget = GrowthBudget::default();
        let present = objects.into_iter().map(|object| {
            let version = kept.iter().find(|version| is_stored_in(version, &object)).unwrap_or(stored);
            with_defaults(version, &object, &mut budget).unwrap_or(object)
        });
        Ok(present.collect())
    }

    /// Converts one object that was read from the store to the form in which this resource's watch cache would hold it. A custom resource
    /// gets its defaults, or is converted by its conversion webhook.
    ///
    /// # Errors
    ///
    /// Returns the conversion webhook's errors.
    pub async fn present_one(&self, object: Arc<CachedObject>) -> Result<Arc<CachedObject>, Status> {
        let present = self.present(vec![object]).await?.pop();
        present.ok_or_else(|| Status::internal_error("the object has no metadata"))
    }

    /// Converts the bytes of a stored object to the API version that this resource's cache holds. The bytes are returned unchanged unless
    /// that needs a conversion webhook.
    ///
    /// # Errors
    ///
    /// Returns the conversion webhook's errors.
    pub async fn shown(&self, stored: Bytes) -> Result<Bytes, Status> {
        match &self.view {
            Some(view) => view.shown(&stored).await,
            None => Ok(stored),
        }
    }

    /// Waits until the cache is as recent as `read_revision` requires.
    ///
    /// # Errors
    ///
    /// Returns the errors of the store and of the conversion webhook.
    pub async fn wait_until_fresh(&self, caches: &Caches, read_revision: ReadRevision) -> Result<(), Status> {
        caches.wait_until_fresh(read_revision).await.map_err(from_feed)?;
        match &self.view {
            Some(view) => view.wait_until_fresh(caches).await,
            None => Ok(()),
        }
    }

    /// Waits until the cache is as recent as `read_revision` requires, like `wait_until_fresh`, but does not fail if the conversion webhook
    /// cannot convert some object. This keeps the other objects readable.
    ///
    /// Normally returns `None`. If a conversion has failed, returns the cache of unconverted objects, so that the caller can convert only
    /// the objects that it needs with `present`.
    ///
    /// # Errors
    ///
    /// Returns the store's errors.
    pub async fn wait_until_fresh_or_source(
        &self,
        caches: &Caches,
        read_revision: ReadRevision,
    ) -> Result<Option<&Arc<KindCache>>, Status> {
        caches.wait_until_fresh(read_revision).await.map_err(from_feed)?;
        let Some(view) = &self.view else {
            return Ok(None);
        };
        match view.wait_until_fresh(caches).await {
            Err(status) if status.code == 500 => Ok(Some(&view.source)),
            reached => reached.map(|()| None),
        }
    }

    /// Reads one object at `read_revision`. Returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns 405 for kinds that are not stored, the store's errors, and the webhook's error if it cannot convert this object.
    pub async fn read(
        &self,
        caches: &Caches,
        read_revision: ReadRevision,
        key: &str,
    ) -> Result<Option<Arc<CachedObject>>, Status> {
        let Some(source) = self.wait_until_fresh_or_source(caches, read_revision).await? else {
            let cache = self.stored("get")?;
            return if cache.holds_objects() {
                Ok(cache.get(key))
            } else {
                caches.get_stored(cache, key).await.map_err(from_store)
            };
        };
        match source.get(key) {
            Some(object) => self.present_one(object).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the revision up to which the resource's cache is current.
    pub fn revision(&self, caches: &Caches) -> Revision {
        match &self.view {
            Some(view) => view.revision(caches),
            None => caches.revision(),
        }
    }

    /// Returns the cache of this resource's objects in their storage version.
    pub fn source(&self) -> Option<&Arc<KindCache>> {
        match &self.view {
            Some(view) => Some(&view.source),
            None => self.cache.as_ref(),
        }
    }

    /// Returns this resource's watch cache, for an `action` that is supported only by kinds whose objects are stored.
    ///
    /// # Errors
    ///
    /// Returns 405 for kinds that are not stored.
    pub fn stored(&self, action: &str) -> Result<&Arc<KindCache>, Status> {
        self.cache.as_ref().ok_or_else(|| Status::method_not_supported(&self.kind.group, &self.kind.plural, action))
    }

    /// Returns an object's key, relative to the kind's key prefix.
    pub fn key(&self, namespace: &str, name: &str) -> String {
        if self.kind.namespaced { [namespace, "/", name].concat() } else { name.to_owned() }
    }

    pub fn is(&self, group: &str, plural: &str) -> bool {
        self.kind.group == group && self.kind.plural == plural
    }

    pub fn not_found(&self, name: &str) -> Status {
        Status::not_found(&self.kind.group, &self.kind.plural, name)
    }

    pub fn modified(&self, name: &str) -> Status {
        Status::object_modified(&self.kind.group, &self.kind.plural, name)
    }
}
