//! Tells `xebec upgrade` which manifests version 0.7 would enforce after a rollback. It does no I/O.

use api_machinery::ObjectMutExt;
use serde_json::Value;

use crate::addon::is_bundled;
use crate::objects::Object;
use crate::{manifest, secrets};

/// A manifest whose objects version 0.7 restores every ten seconds.
pub struct EnforcedManifest {
    pub file: String,
    /// The objects of the stored copy, as they are applied, but without Xebec's annotations.
    pub objects: Vec<Value>,
    /// Whether a master's file would replace the stored copy, because none has that copy.
    pub is_replaced: bool,
}

/// Returns the manifest in `secret`, which is an add-on's Secret as JSON, if version 0.7 would enforce it and this version does not.
pub fn enforced_after_rollback(secret: &[u8]) -> Option<EnforcedManifest> {
    let addon = secrets::decode(secret)?;
    if is_bundled(&addon.file) || addon.is_deleted() || addon.has_skip_file() {
        return None;
    }
    let definition = |value| {
        let Object { id, body, .. } = Object::new(value);
        let mut value: Value = serde_json::from_slice(&body).ok()?;
        value.set(&["metadata", "namespace"], id.namespace);
        Some(value)
    };
    Some(EnforcedManifest {
        objects: manifest::decompress(&addon.manifest).ok()?.into_iter().filter_map(definition).collect(),
        is_replaced: addon.has_only_other_copies(),
        file: addon.file,
    })
}
