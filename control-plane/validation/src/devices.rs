//! Devices of `resource.k8s.io`: what drivers offer, what classes select, what claims ask for and get.
//!
//! One file for each thing that is described; the rules of the four kinds put them together.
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
mod requests;
mod selectors;
mod slice;
mod status;
mod taints;

pub(super) use claim::{ResourceClaim, ResourceClaimTemplate};
pub(super) use class::DeviceClass;
pub(super) use slice::ResourceSlice;

/// Checks the elements of a list that may have `most`. Of a longer one, only that is reported.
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

/// As [`each`], where no two elements may have the same key.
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

/// The key of elements that are distinguished by a text.
fn by(field: &'static str) -> impl Fn(&Value) -> Value {
    move |element| element.get(field).cloned().unwrap_or_else(|| "".into())
}

/// The flag in a field; none where it is unset.
fn flag(object: &Value, field: &str) -> Option<bool> {
    object.get(field).and_then(Value::as_bool)
}
