//! Applies the current schema's defaults and pruning to the objects in a cache.
//!
//! Upstream does this on every read. Here a cache holds objects as clients get them, so that lists and watches need not parse them. The
//! objects are processed once, when their CRD changes.

use std::cell::Cell;
use std::sync::Arc;

use api_machinery::{ObjectExt, ObjectMutExt};
use structural::{Conversion, Version};

use super::CrdInfo;
use crate::registry::conversion::convert_to;
use crate::storage::cache::CachedObject;

/// The maximum total number of bytes that the defaults of a changed CRD may add to its cached custom resources. Once the limit is reached,
/// the remaining objects are served without those defaults.
const ADDED_BYTES_LIMIT: usize = 256 << 20;

/// Applies the defaults of the CRD's schema to the cached custom resources that were written before the CRD's latest change. Does nothing
/// for a CRD that was never changed.
pub(crate) fn apply_defaults(crd: &CrdInfo) {
    let Some(version) = crd.spec.storage_version() else {
        return;
    };
    if crd.cache.len() == 0 || crd.object.parse().generation() <= 1 {
        return;
    }
    let since = crd.object.revision;
    // What a webhook has to convert stays as it is until somebody asks for it.
    let converts = matches!(crd.spec.conversion, Conversion::None);
    let is_meant = |object: &CachedObject| {
        object.revision < since && (converts || object.field("apiVersion").as_deref() == Some(&version.api_version))
    };
    let defaulting = Defaulting::new(version);
    crd.cache.renew(|object| if is_meant(object) { defaulting.of(object) } else { None });
}

/// One defaulting pass over the objects of a resource.
pub(crate) struct Defaulting<'v> {
    version: &'v Version,
    /// The number of bytes by which defaulting may still enlarge the objects.
    budget: Cell<usize>,
}

impl<'v> Defaulting<'v> {
    pub fn new(version: &'v Version) -> Self {
        let budget = Cell::new(ADDED_BYTES_LIMIT);
        Self { version, budget }
    }

    /// Returns a copy of the custom resource `object` with the defaults and the pruning of its CRD's current schema applied, or `None` if
    /// that changes nothing.
    pub fn of(&self, object: &CachedObject) -> Option<Arc<CachedObject>> {
        let (old, budget) = (object.parse(), self.budget.get());
        let mut new = old.clone();
        if budget > 0 {
            convert_to(self.version, &mut new);
        } else {
            new.set(&["apiVersion"], &*self.version.api_version);
            self.version.schema.fit(&mut new);
        }
        if new == old {
            return None;
        }
        let new = CachedObject::new(object.key.clone(), &object.rewritten(new))?;
        let added_bytes = new.json_len().saturating_sub(object.json_len());
        self.budget.set(budget.saturating_sub(added_bytes));
        if (1..=added_bytes).contains(&budget) {
            tracing::warn!(
                kind = &*self.version.kind,
                limit_bytes = ADDED_BYTES_LIMIT,
                "the CRD's new defaults are too large for all stored objects: further objects are read without them; make the defaults smaller"
            );
        }
        Some(Arc::new(new))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use structural::Crd;

    use super::*;
    use crate::storage::store::Entry;

    #[test]
    fn crd_defaults_are_added_to_cached_objects_only_until_the_byte_limit_is_reached() {
        let text = json!({"type": "string", "default": "x".repeat(100)});
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"text": text}}});
        let versions = json!([{"name": "v2", "storage": true, "schema": schema}]);
        let spec = Crd::new(&json!({"spec": {"group": "a.b", "versions": versions}}));
        let defaulting = Defaulting::new(&spec.versions[0]);
        defaulting.budget.set(200);
        let entry = Entry {
            key: "/a".into(),
            value: r#"{"apiVersion":"a.b/v1","metadata":{"generation":1}}"#.into(),
            create_revision: 1,
            mod_revision: 1,
            lease: 0,
        };
        let object = CachedObject::new("a".into(), &entry).expect("an object");
        for has_default in [true, true, false] {
            let renewed = defaulting.of(&object).expect("changed").parse();
            assert_eq!(renewed["apiVersion"], "a.b/v2");
            assert_eq!(renewed["text"].is_string(), has_default);
        }
    }
}
