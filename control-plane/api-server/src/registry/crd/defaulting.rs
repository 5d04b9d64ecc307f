//! Applies the current defaults and pruning to the objects in a cache, each by the version that it is stored in.
//!
//! Upstream does this on every read. Here a cache holds objects as clients get them, so that lists and watches need not parse them. The
//! objects are processed when their CRD changes, and when they are read from the store.

use std::sync::Arc;

use api_machinery::{ObjectMutExt, parse_stored, scan};
use structural::{Conversion, Version};

use super::{CrdInfo, reverse_patch};
use crate::registry::conversion::convert_to;
use crate::storage::cache::{CachedObject, GrowthBudget, Presentation};
use crate::storage::store::Revision;

/// Applies the CRD's schema to the custom resources that were written before the CRD's latest change, now and whenever they are read from
/// the store. Even a new CRD may have some, which have outlived its predecessor.
pub(crate) fn apply_defaults(crd: &CrdInfo) {
    let has_webhook = !matches!(crd.spec.conversion, Conversion::None);
    match crd.spec.storage_version() {
        Some(version) => crd.cache.present(Some(Arc::new(CurrentSchema {
            kept: if has_webhook || crd.is_mixed { crd.spec.versions.clone() } else { Vec::new() },
            fallback: (!has_webhook).then(|| version.clone()),
            since: crd.object.revision,
        }))),
        None => crd.cache.present(None),
    }
}

#[derive(Debug)]
struct CurrentSchema {
    /// The versions in which objects stay until somebody asks for them in another.
    kept: Vec<Arc<Version>>,
    /// The version that all other objects get: the storage version, unless only a webhook can convert them.
    fallback: Option<Arc<Version>>,
    /// The revision of the CRD. Later objects were written under this schema.
    since: Revision,
}

impl Presentation for CurrentSchema {
    fn of(&self, object: &CachedObject, budget: &mut GrowthBudget) -> Option<Arc<CachedObject>> {
        if object.revision >= self.since {
            return None;
        }
        // An earlier schema may have pruned what this one keeps.
        let reverted = as_stored(object);
        let stored = reverted.as_deref().unwrap_or(object);
        let version = self.kept.iter().find(|version| is_stored_in(version, stored)).or(self.fallback.as_ref());
        let shown = version.and_then(|version| with_defaults(version, stored, budget));
        shown.or(reverted).filter(|shown| shown.json() != object.json())
    }
}

/// Returns whether both the cache and the store have the object in `version`.
pub(crate) fn is_stored_in(version: &Version, object: &CachedObject) -> bool {
    object.field("apiVersion").as_deref() == Some(&version.api_version)
        && object.reverse_patch.as_deref().is_none_or(|patch| scan::find(patch, &["apiVersion"]).is_none())
}

/// Returns the object as the store has it, or `None` if no schema has changed it.
fn as_stored(object: &CachedObject) -> Option<Arc<CachedObject>> {
    let patch = parse_stored(object.reverse_patch.as_deref()?).unwrap_or_default();
    let mut value = object.parse();
    reverse_patch::apply(&mut value, patch);
    CachedObject::new(object.key.clone(), &object.rewritten(value)).map(Arc::new)
}

/// Returns a copy of the custom resource `object` with the defaults and the pruning of `version`, or `None` if they change nothing.
pub(crate) fn with_defaults(
    version: &Version,
    object: &CachedObject,
    budget: &mut GrowthBudget,
) -> Option<Arc<CachedObject>> {
    let old = object.parse();
    let mut new = old.clone();
    if budget.0 > 0 {
        convert_to(version, &mut new);
    } else {
        new.set(&["apiVersion"], &*version.api_version);
        version.schema.fit(&mut new);
    }
    if new == old {
        return None;
    }
    let patch = reverse_patch::between(&new, old).to_string();
    let mut new = CachedObject::new(object.key.clone(), &object.rewritten(new))?;
    new.reverse_patch = Some(patch.into_bytes().into_boxed_slice());
    let added_bytes = new.json_len().saturating_sub(object.json_len());
    if (1..=added_bytes).contains(&budget.0) {
        tracing::warn!(
            kind = &*version.kind,
            limit_bytes = GrowthBudget::LIMIT_BYTES,
            "the CRD's new defaults are too large for all stored objects: further objects are read without them; make the defaults smaller"
        );
    }
    budget.0 = budget.0.saturating_sub(added_bytes);
    Some(Arc::new(new))
}

#[cfg(test)]
mod tests {
    use features::Features;
    use serde_json::json;
    use structural::Crd;

    use super::*;
    use crate::storage::store::Entry;

    #[test]
    fn crd_defaults_are_added_to_cached_objects_only_until_the_byte_limit_is_reached() {
        let text = json!({"type": "string", "default": "x".repeat(100)});
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"text": text}}});
        let versions = json!([{"name": "v2", "storage": true, "schema": schema}]);
        let spec = Crd::new(&json!({"spec": {"group": "a.b", "versions": versions}}), Features::NEWEST);
        let mut budget = GrowthBudget(200);
        let entry = Entry {
            key: "/a".into(),
            value: r#"{"apiVersion":"a.b/v1","metadata":{"generation":1}}"#.into(),
            create_revision: 1,
            mod_revision: 1,
            lease: 0,
        };
        let object = CachedObject::new("a".into(), &entry).expect("an object");
        for has_default in [true, true, false] {
            let renewed = with_defaults(&spec.versions[0], &object, &mut budget).expect("changed").parse();
            assert_eq!(renewed["apiVersion"], "a.b/v2");
            assert_eq!(renewed["text"].is_string(), has_default);
        }
    }
}
