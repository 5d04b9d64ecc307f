//! Copies the field managers that own the replica count between an object and its Scale. This is needed because a write to the subresource
//! `scale` is tracked in the Scale's `managedFields`.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/managedfields/scalehandler.go`.

use serde_json::Value;

use super::field_set::FieldSet;
use super::managed::{self, Manager, Managers, VersionedSet};
use super::{put_managed_fields, take_managed_fields};
use crate::meta::ObjectExt;

const SCALE_VERSION: &str = "autoscaling/v1";
const REPLICAS: &[&str] = &["spec", "replicas"];

/// Tracks which field managers own the replica count of one resource, for its `scale` subresource.
pub struct ScaleHandler<'a> {
    /// The API version in which the request addresses the object.
    pub api_version: &'a str,
    /// A function that returns the field set with the replica count's field in a given API version. It returns an empty set if that version
    /// has no `scale` subresource, and `None` if the version is unknown.
    pub replicas: &'a dyn Fn(&str) -> Option<FieldSet>,
}

impl ScaleHandler<'_> {
    /// Sets the `managedFields` of `scale` to the field managers that own the replica count of `object`. If there are none, field ownership
    /// is not tracked for updates of the Scale.
    pub fn copy_to_scale(&self, object: &Value, scale: &mut Value) {
        let mut owners = Managers::new();
        for (manager, owned) in managers_of(object) {
            let replicas = (self.replicas)(&owned.api_version).unwrap_or_default();
            if owns(&owned, &replicas) {
                let owned = VersionedSet {
                    fields: FieldSet::of_fields(&[REPLICAS]),
                    api_version: SCALE_VERSION.to_owned(),
                    time: owned.time,
                };
                owners.insert(in_version(&manager, SCALE_VERSION), owned);
            }
        }
        put_managed_fields(scale, &owners);
    }

    /// Copies the ownership of the replica count from the `managedFields` of `scale` to those of `object`. As in upstream, the new entries
    /// have no timestamp.
    ///
    /// If a manager that writes by Update still owns the count, upstream moves the count into a second entry with the same identity, which
    /// the next write drops. Here that manager's entry stays as it is.
    pub fn copy_to_object(&self, scale: &Value, object: &mut Value) {
        let in_scale = managers_of(scale);
        let mut new_owners = in_scale.clone();
        let mut managers = Managers::new();
        for (manager, mut owned) in managers_of(object) {
            let Some(replicas) = (self.replicas)(&owned.api_version) else {
                continue;
            };
            if owns(&owned, &replicas) {
                let key = in_version(&manager, SCALE_VERSION);
                let is_rewritten = !manager.applies && manager.subresource == "scale";
                if in_scale.contains_key(&key) && !is_rewritten {
                    new_owners.remove(&key);
                } else {
                    owned.fields = owned.fields.difference(&replicas);
                    if owned.fields.is_empty() {
                        continue;
                    }
                }
            }
            managers.insert(manager, owned);
        }
        for (manager, owned) in new_owners {
            if owns(&owned, &FieldSet::of_fields(&[REPLICAS])) {
                let owned = VersionedSet {
                    fields: (self.replicas)(self.api_version).unwrap_or_default(),
                    api_version: self.api_version.to_owned(),
                    time: None,
                };
                managers.insert(in_version(&manager, self.api_version), owned);
            }
        }
        take_managed_fields(object);
        put_managed_fields(object, &managers);
    }
}

/// Decodes the managers in an object's `managedFields`. If the entries are invalid, the result is empty, as in any other update.
fn managers_of(object: &Value) -> Managers {
    managed::decode(object.field(&["metadata", "managedFields"])).unwrap_or_default()
}

fn owns(owned: &VersionedSet, field: &FieldSet) -> bool {
    !field.is_empty() && field.clone().difference(&owned.fields).is_empty()
}

fn in_version(manager: &Manager, api_version: &str) -> Manager {
    Manager { name: manager.name.clone(), ..Manager::new("", manager.applies, api_version, &manager.subresource) }
}
