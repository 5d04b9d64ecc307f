//! Validation of the `resource.k8s.io` kinds: the devices that drivers publish, that classes select, and that claims request and are
//! allocated.
//!
//! Each part of the API has its own file, and the strategies of the kinds combine them.
//!
//! Upstream: `pkg/apis/resource/validation`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath};
use serde_json::Value;

use super::checks::Errors;

mod attributes;
mod capacity;
mod claim;
mod class;
mod configuration;
mod device;
mod names;
mod node_operations;
mod requests;
mod selectors;
mod slice;
mod status;
mod taint_rule;
mod taints;

pub(super) use claim::{ResourceClaim, ResourceClaimTemplate};
pub(super) use class::DeviceClass;
pub(super) use slice::ResourceSlice;
pub(super) use taint_rule::DeviceTaintRule;

/// Validates each element of a list with `check`, and returns `true`. If the list has more than `most` elements, it reports only that
/// error, and returns `false`.
fn each(
    list: &[Value],
    most: usize,
    path: &FieldPath<'_>,
    errors: &mut Errors,
    mut check: impl FnMut(&Value, &FieldPath<'_>, &mut Errors),
) -> bool {
    if list.len() > most {
        errors.push(FieldError::too_many(path, list.len(), most));
        return false;
    }
    for (i, element) in list.iter().enumerate() {
        check(element, &path.index(i), errors);
    }
    true
}

/// Like [`each`], but also rejects two elements with the same key.
fn each_once(
    list: &[Value],
    most: usize,
    key: impl Fn(&Value) -> Value,
    path: &FieldPath<'_>,
    errors: &mut Errors,
    check: impl FnMut(&Value, &FieldPath<'_>, &mut Errors),
) {
    if !each(list, most, path, errors, check) {
        return;
    }
    let mut seen = HashSet::new();
    for (i, element) in list.iter().enumerate() {
        let key = key(element);
        if !seen.insert(key.to_string()) {
            errors.push(FieldError::duplicate(&path.index(i), key));
        }
    }
}

/// Returns a key function that identifies list elements by the string in `field`.
fn by(field: &'static str) -> impl Fn(&Value) -> Value {
    move |element| element.get(field).cloned().unwrap_or_else(|| "".into())
}

/// Returns the boolean value of `field`, or `None` if it is unset.
fn flag(object: &Value, field: &str) -> Option<bool> {
    object.get(field).and_then(Value::as_bool)
}
