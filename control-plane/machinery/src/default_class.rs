//! Which StorageClass or IngressClass is the default.
//!
//! Upstream: `GetDefaultClass` in `pkg/volume/util`.

use std::cmp::Reverse;

use serde_json::Value;

use crate::meta::ObjectExt;

/// The annotation that marks a StorageClass as the default, and its older name.
pub const DEFAULT_STORAGE_CLASS_MARKS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// Whether an annotation marks the StorageClass as the default. Several classes may have it.
pub fn is_default_storage_class(class: &Value) -> bool {
    DEFAULT_STORAGE_CLASS_MARKS.iter().any(|key| class.annotation(key) == Some("true"))
}

/// Returns the name of the default class.
pub fn default_class<'a>(
    classes: impl IntoIterator<Item = &'a Value>,
    is_marked: impl Fn(&Value) -> bool,
) -> Option<&'a str> {
    let marked = classes.into_iter().filter(|class| is_marked(class));
    choose_default_class(marked.map(|class| (class.creation_timestamp(), class.name())))
}

/// Chooses among the classes that are marked as default, each with its time of creation. The newest wins, and then the first by name.
pub fn choose_default_class<'a>(marked: impl Iterator<Item = (impl Ord, &'a str)>) -> Option<&'a str> {
    marked.map(|(created, name)| (Reverse(created), name)).min().map(|(_, name)| name)
}
