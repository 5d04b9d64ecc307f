//! A resource at run time: a row of the table of kinds in one served version, with what the verbs need at hand.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/registry/generic/registry/store.go`.

use std::sync::Arc;

use api_machinery::{EmptyField, Kind, Schema, Status, TypeId, forget_empty_lists};
use bytes::Bytes;
use serde_json::Value;
use validation::{RestStrategy, StrategyOptions, strategy_for, strategy_options_for};

use crate::registry::conversion::{Conversion, CustomVersions, conversion_for};
use crate::registry::crd::{CrdState, Defaulting, View};
use crate::registry::types::Types;
use crate::storage::cache::{CachedObject, Caches, KindCache};
use crate::storage::codec;
use crate::storage::errors::{from_feed, from_store};
use crate::storage::scope::ReadRevision;
use crate::storage::store::Revision;

/// One kind in one served version.
pub(crate) struct Resource {
    pub kind: Arc<Kind>,
    pub version: String,
    /// `v1`, `apps/v1`.
    pub api_version: String,
    /// Between this version and the stored one; none where they are the same.
    pub conversion: Option<Conversion>,
    /// The objects in this version (unless there is a `conversion`). None for kinds that are not stored.
    pub cache: Option<Arc<KindCache>>,
    /// Where a webhook makes the objects of this version, what fills the cache.
    pub view: Option<Arc<View>>,
    pub strategy_options: &'static StrategyOptions,
    /// The type in this version.
    pub types: Types,
    /// The type in the stored version, which the kind's rules know; none for custom resources.
    pub stored_type: Option<TypeId>,
    /// For a custom resource the state of its CRD.
    pub crd_state: Option<Arc<CrdState>>,
    /// For a custom resource all its versions.
    pub versions: Option<Arc<CustomVersions>>,
}

impl Resource {
    /// A built-in kind in one of its versions.
    pub fn built_in(kind: &Arc<Kind>, version: &str, caches: &Caches) -> Self {
        let cache = kind
            .storage_list_prefix(None)
            .and_then(|prefix| caches.by_prefix(&prefix));
        let id = Schema::global().kind(&kind.group, version, &kind.kind);
        Self {
            kind: kind.clone(),
            version: version.to_owned(),
            api_version: kind.api_version(version),
            conversion: conversion_for(&kind.group, version, &kind.kind),
            cache,
            view: None,
            strategy_options: strategy_options_for(&kind.group, &kind.plural),
            types: Types::built_in(id, strategy_for(&kind.group, &kind.kind)),
            stored_type: Schema::global().kind(
                &kind.storage_group,
                &kind.storage_version,
                &kind.kind,
            ),
            crd_state: None,
            versions: None,
        }
    }

    /// What is particular to the kind.
    pub fn strategy(&self) -> &dyn RestStrategy {
        self.types.strategy()
    }

    /// What a new object has in a field that nobody set, if it is written at all.
    pub fn unset(&self, field: &str) -> Option<Value> {
        Schema::global().unset(self.stored_type?, field)
    }

    /// Makes a checked object what can be read back: upstream's store knows no empty lists, nor the `empty` fields that the
    /// client stated.
    pub fn forget_empty(&self, object: &mut Value, empty: &[EmptyField]) {
        empty.iter().for_each(|field| field.take_out(object));
        if let Some(id) = self.stored_type {
            forget_empty_lists(Schema::global(), id, object);
        }
    }

    /// The conversion to be made before the kind's rules run: those of built-in kinds know the stored version alone, those of
    /// custom resources the served one.
    pub fn before_rules(&self) -> Option<&Conversion> {
        let conversion = self.conversion.as_ref();
        conversion.filter(|_| self.crd_state.is_none())
    }

    /// An object from the cache in the version that the kind's rules know.
    pub fn parse(&self, current: &CachedObject) -> Value {
        let mut object = current.parse();
        if let (Some(conversion), Some(_)) = (&self.conversion, &self.crd_state) {
            conversion.to_served(&mut object);
        }
        object
    }

    /// The bytes that the store holds for an object in the version that the kind's rules know.
    ///
    /// # Errors
    /// Those of a webhook that converts.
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

    /// Whether the cache has an object as it is in the store. A custom resource may be converted, or adapted to a CRD that is
    /// newer than its last write.
    pub fn is_cached_as_stored(&self, object: &CachedObject) -> bool {
        self.crd_state.as_ref().is_none_or(|crd_state| {
            let is_converted = self.view.is_some() || self.conversion.is_some();
            !is_converted && object.revision > crd_state.revision()
        })
    }

    /// Objects that were read from the store, in the form in which the cache would hold them.
    ///
    /// # Errors
    /// Those of a webhook that converts.
    pub async fn present(
        &self,
        objects: Vec<Arc<CachedObject>>,
    ) -> Result<Vec<Arc<CachedObject>>, Status> {
        if let Some(view) = &self.view {
            return view.present(&objects).await;
        }
        let Types::Custom(version) = &self.types else {
            return Ok(objects);
        };
        let stored = match &self.conversion {
            Some(Conversion::Custom { stored, .. }) => stored,
            _ => version,
        };
        let defaulting = Defaulting::new(stored);
        let present = objects.into_iter().map(|o| defaulting.of(&o).unwrap_or(o));
        Ok(present.collect())
    }

    /// The same for one object.
    ///
    /// # Errors
    /// Those of a webhook that converts.
    pub async fn present_one(
        &self,
        object: Arc<CachedObject>,
    ) -> Result<Arc<CachedObject>, Status> {
        let present = self.present(vec![object]).await?.pop();
        present.ok_or_else(|| Status::internal_error("the object has no metadata"))
    }

    /// The bytes of a stored object, in the version in which the cache has them.
    ///
    /// # Errors
    /// Those of a webhook that converts.
    pub async fn shown(&self, stored: Bytes) -> Result<Bytes, Status> {
        match &self.view {
            Some(view) => view.shown(&stored).await,
            None => Ok(stored),
        }
    }

    /// Waits until the cache holds the state that is asked for.
    ///
    /// # Errors
    /// Those of the store, and of a webhook that converts.
    pub async fn wait_until_fresh(
        &self,
        caches: &Caches,
        read_revision: ReadRevision,
    ) -> Result<(), Status> {
        caches
            .wait_until_fresh(read_revision)
            .await
            .map_err(from_feed)?;
        match &self.view {
            Some(view) => view.wait_until_fresh(caches).await,
            None => Ok(()),
        }
    }

    /// The same for who reads some objects only. While a webhook refuses one, others can still be read: then this returns
    /// the cache of the objects as they are stored, for `present` to convert those that are asked for.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn wait_until_fresh_or_source(
        &self,
        caches: &Caches,
        read_revision: ReadRevision,
    ) -> Result<Option<&Arc<KindCache>>, Status> {
        caches
            .wait_until_fresh(read_revision)
            .await
            .map_err(from_feed)?;
        let Some(view) = &self.view else {
            return Ok(None);
        };
        match view.wait_until_fresh(caches).await {
            Err(status) if status.code == 500 => Ok(Some(&view.source)),
            reached => reached.map(|()| None),
        }
    }

    /// One object as it is at a moment, if there is one.
    ///
    /// # Errors
    /// 405 for kinds that are not stored, those of the store, and of a webhook that does not convert this object.
    pub async fn read(
        &self,
        caches: &Caches,
        read_revision: ReadRevision,
        key: &str,
    ) -> Result<Option<Arc<CachedObject>>, Status> {
        let Some(source) = self
            .wait_until_fresh_or_source(caches, read_revision)
            .await?
        else {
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

    /// The revision that the cache is exact at.
    pub fn revision(&self, caches: &Caches) -> Revision {
        match &self.view {
            Some(view) => view.revision(caches),
            None => caches.revision(),
        }
    }

    /// The cache of the objects as they are stored.
    pub fn source(&self) -> Option<&Arc<KindCache>> {
        match &self.view {
            Some(view) => Some(&view.source),
            None => self.cache.as_ref(),
        }
    }

    /// The cache, for verbs that only stored kinds have.
    ///
    /// # Errors
    /// 405 for kinds that are not stored.
    pub fn stored(&self, action: &str) -> Result<&Arc<KindCache>, Status> {
        self.cache.as_ref().ok_or_else(|| {
            Status::method_not_supported(&self.kind.group, &self.kind.plural, action)
        })
    }

    /// The key below the kind's prefix.
    pub fn key(&self, namespace: &str, name: &str) -> String {
        if self.kind.namespaced {
            [namespace, "/", name].concat()
        } else {
            name.to_owned()
        }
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
