//! Finds the parameter objects that a binding passes to its policy: one by name, or all that match a selector.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use api_client::Unparsed;
use api_machinery::{LabelSelector, ObjectExt};
use parking_lot::Mutex;
use serde_json::Value;

use super::Shared;
use crate::interfaces::{GroupVersionKind, ObjectInterfaces, ResourceMapping};

/// The most bytes of converted parameters that are kept. Beyond that, all are forgotten, among them those of deleted objects.
const MAX_CONVERTED_BYTES: usize = 32 << 20;

/// The parameter objects that were converted to another version, so that a write need not wait for a conversion webhook.
#[derive(Default)]
pub(super) struct Converted {
    hasher: RandomState,
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    /// By UID and version, the hash of the stored object with its CRD's state, and the JSON of the converted one.
    objects: HashMap<(String, String), (u64, Arc<str>)>,
    bytes: usize,
}

impl Kept {
    fn insert(&mut self, key: (String, String), hash: u64, json: Arc<str>) {
        if self.bytes + json.len() > MAX_CONVERTED_BYTES {
            *self = Self::default();
        }
        self.bytes += json.len();
        self.bytes -= self.objects.insert(key, (hash, json)).map_or(0, |(_, former)| former.len());
    }
}

/// A policy's `paramKind`: the kind of the parameter objects that its bindings may pass to it.
#[derive(Clone, Debug)]
pub(super) struct ParamKind(GroupVersionKind);

/// The API resource that serves a policy's parameter objects.
pub(super) struct ParamResource {
    mapping: ResourceMapping,
    is_namespaced: bool,
}

/// A parameter object that is parsed only for its evaluation, because a selector may match all that a tenant has stored.
pub(super) struct Param {
    object: Unparsed,
    mapping: ResourceMapping,
}

impl ParamKind {
    pub fn new(kind: &Value) -> Self {
        let api_version = kind.text(&["apiVersion"]);
        let (group, version) = split(api_version);
        Self(GroupVersionKind {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            kind: kind.text(&["kind"]).to_owned().into(),
        })
    }

    /// Resolves the parameter kind to its resource.
    ///
    /// # Errors
    ///
    /// Fails if the kind is not served.
    pub fn find(&self, interfaces: &dyn ObjectInterfaces) -> Result<ParamResource, String> {
        let (mapping, is_namespaced) = interfaces.resource_of(&self.0).ok_or_else(|| {
            let GroupVersionKind { group, version, kind } = &self.0;
            format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'")
        })?;
        Ok(ParamResource { mapping, is_namespaced })
    }
}

fn split(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}

impl ParamResource {
    /// Returns the objects that `paramRef` selects, for a write in `namespace`.
    ///
    /// # Errors
    ///
    /// Returns the reason why the binding cannot be used.
    pub fn collect(&self, shared: &Shared, reference: &Value, namespace: &str) -> Result<Vec<Option<Param>>, String> {
        let namespace = self.namespace(reference, namespace)?;
        let (group, plural) = (&*self.mapping.group, &*self.mapping.resource);
        let name = reference.text(&["name"]);
        let found: Vec<Unparsed> = match reference.field(&["selector"]) {
            _ if !name.is_empty() => {
                let found = shared.reader.get(group, plural, namespace, name);
                found.into_iter().map(|object| -> Unparsed { Box::new(|| object) }).collect()
            }
            Some(selector) => {
                let selector = LabelSelector::from_object(Some(selector));
                let selector = selector.map_err(|error| error.to_string())?;
                shared.reader.select(group, plural, namespace, &selector)
            }
            None => return Err("one of name or selector must be provided".into()),
        };
        if found.is_empty() && reference.text(&["parameterNotFoundAction"]) == "Deny" {
            return Err("no params found for policy binding with `Deny` parameterNotFoundAction".into());
        }
        Ok(found.into_iter().map(|object| Some(Param { object, mapping: self.mapping.clone() })).collect())
    }

    /// Returns the namespace in which to look for a policy's parameter objects, or an empty string if they are cluster-scoped. `reference`
    /// is the binding's `paramRef`, whose namespace is used if it has one. Otherwise the result is `writes`, which is the namespace of the
    /// object being admitted.
    fn namespace<'n>(&self, reference: &'n Value, writes: &'n str) -> Result<&'n str, String> {
        match (self.is_namespaced, reference.text(&["namespace"])) {
            (false, "") => Ok(""),
            (false, _) => Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".into()),
            (true, "") if writes.is_empty() => {
                Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".into())
            }
            (true, "") => Ok(writes),
            (true, own) => Ok(own),
        }
    }
}

impl Param {
    /// Parses the object, and converts it from the stored version, which the cache has, to the version that the policy expects.
    ///
    /// # Errors
    ///
    /// Fails if the conversion does.
    pub async fn load(self, shared: &Shared) -> Result<Arc<Value>, String> {
        let object = (self.object)();
        let (group, version) = split(object.api_version());
        if (group, version) == (&*self.mapping.kind.group, &*self.mapping.kind.version) {
            return Ok(object);
        }
        let key = (object.uid().to_owned(), self.mapping.kind.version.to_string());
        let hash = shared.converted.hasher.hash_one((object.to_string(), shared.interfaces.definition(&self.mapping)));
        let known = shared.converted.kept.lock().objects.get(&key).filter(|(of, _)| *of == hash).cloned();
        if let Some((_, json)) = known {
            return serde_json::from_str(&json).map(Arc::new).map_err(|error| error.to_string());
        }
        let converted = shared.interfaces.convert_stored(Value::clone(&object), &self.mapping).await;
        let converted = converted.map_err(|status| status.message)?;
        shared.converted.kept.lock().insert(key, hash, converted.to_string().into());
        Ok(Arc::new(converted))
    }
}
