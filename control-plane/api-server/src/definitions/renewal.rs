//! Brings the objects in a cache into the form that the present schema gives them.
//!
//! Upstream does so each time an object is read. Here a cache holds objects as clients get them, so that lists and watches
//! need not look into them: they are gone through once, when their definition has changed.

use std::cell::Cell;
use std::sync::Arc;

use api_machinery::{ObjectExt, ObjectMutExt};
use structural::{Conversion, Version};

use super::Defined;
use crate::cache::CachedObject;
use crate::conversion::turn_into;

/// Bytes that new defaults may add to all objects of one resource together. The rest is served without them.
const GROWTH_BYTES_LIMIT: usize = 256 << 20;

/// Renews what was written before the definition's newest state. Of a definition that was never changed all objects are as
/// they should be.
pub(super) fn renew(defined: &Defined) {
    let Some(version) = defined.definition.storage_version() else {
        return;
    };
    if defined.cache.len() == 0 || defined.object.parse().generation() <= 1 {
        return;
    }
    let since = defined.object.revision;
    // What a webhook has to convert stays as it is until somebody asks for it.
    let converts = matches!(defined.definition.conversion, Conversion::None);
    let is_meant = |object: &CachedObject| {
        object.revision < since
            && (converts || object.field("apiVersion").as_deref() == Some(&version.api_version))
    };
    let renewal = Renewal::new(version);
    defined.cache.renew(|object| match is_meant(object) {
        true => renewal.of(object),
        false => None,
    });
}

/// One pass over objects of a resource.
pub(crate) struct Renewal<'v> {
    version: &'v Version,
    /// Bytes that the objects may still grow by.
    room: Cell<usize>,
}

impl<'v> Renewal<'v> {
    pub fn new(version: &'v Version) -> Self {
        let room = Cell::new(GROWTH_BYTES_LIMIT);
        Self { version, room }
    }

    /// The object in its present form; none if it has that.
    pub fn of(&self, object: &CachedObject) -> Option<Arc<CachedObject>> {
        let (old, room) = (object.parse(), self.room.get());
        let mut new = old.clone();
        if room > 0 {
            turn_into(self.version, &mut new);
        } else {
            new.set(&["apiVersion"], &*self.version.api_version);
            self.version.schema.fit(&mut new);
        }
        if new == old {
            return None;
        }
        let new = CachedObject::new(object.key.clone(), &object.rewritten(new))?;
        let growth = new.json.len().saturating_sub(object.json.len());
        self.room.set(room.saturating_sub(growth));
        if (1..=growth).contains(&room) {
            tracing::warn!(
                kind = &*self.version.kind,
                limit_bytes = GROWTH_BYTES_LIMIT,
                "the CRD's new defaults are too large for all stored objects: further objects are read without them; make the defaults smaller"
            );
        }
        Some(Arc::new(new))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use structural::Definition;

    use super::*;
    use crate::store::Entry;

    #[test]
    fn defaults_are_added_while_there_is_room() {
        let text = json!({"type": "string", "default": "x".repeat(100)});
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"text": text}}});
        let versions = json!([{"name": "v2", "storage": true, "schema": schema}]);
        let definition = Definition::new(&json!({"spec": {"group": "a.b", "versions": versions}}));
        let renewal = Renewal::new(&definition.versions[0]);
        renewal.room.set(200);
        let entry = Entry {
            key: "/a".into(),
            value: r#"{"apiVersion":"a.b/v1","metadata":{"generation":1}}"#.into(),
            create_revision: 1,
            mod_revision: 1,
            lease: 0,
        };
        let object = CachedObject::new("a".into(), &entry).expect("an object");
        for has_default in [true, true, false] {
            let renewed = renewal.of(&object).expect("changed").parse();
            assert_eq!(renewed["apiVersion"], "a.b/v2");
            assert_eq!(renewed["text"].is_string(), has_default);
        }
    }
}
