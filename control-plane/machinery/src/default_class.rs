//! Which StorageClass or IngressClass is the default.
//!
//! Upstream: `GetDefaultClass` in `pkg/volume/util`.

use std::cmp::Reverse;

use serde_json::Value;

use crate::meta::ObjectExt;

/// Whether an annotation marks the StorageClass as the default. Several classes may have it.
pub fn is_default_storage_class(class: &Value) -> bool {
    const ANNOTATIONS: [&str; 2] =
        ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
    ANNOTATIONS.iter().any(|key| class.annotation(key) == Some("true"))
}

/// Returns the name of the default class. If several classes are marked as default, the newest wins, and then the first by name.
pub fn default_class<'a>(
    classes: impl IntoIterator<Item = &'a Value>,
    is_marked: impl Fn(&Value) -> bool,
) -> Option<&'a str> {
    let marked = classes.into_iter().filter(|class| is_marked(class));
    let ranks = marked.map(|class| (Reverse(class.creation_timestamp()), class.name()));
    ranks.min().map(|(_, name)| name)
}
