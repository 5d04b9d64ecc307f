//! Avoids parsing the parts of an object that a write does not read. Those parts stay JSON text, and the parsed object has placeholders for
//! them (ADR 0090).

mod untouched;

use std::borrow::Cow;

use api_machinery::{ObjectExt, ObjectMutExt, Status, parse_stored, same, scan};
use bytes::Bytes;
use serde_json::Value;

use crate::endpoints::Context;
use crate::handlers::field_manager::{MANAGED_FIELDS, as_author};
use crate::registry::Resource;
use crate::registry::types::Types;
use untouched::{Splice, Untouched};

/// Returns whether parts of this resource's objects may be left as unparsed JSON text. They may not for a custom resource that is converted
/// between versions, because the conversion needs the whole metadata.
fn allows_text(resource: &Resource) -> bool {
    if resource.kind.is_custom() {
        resource.conversion.is_none() && resource.view.is_none()
    } else {
        resource.types.id().is_some()
    }
}

/// Returns whether every entry of `list`, the JSON of an object's `managedFields`, has the request's API version. Otherwise the list cannot
/// be updated without parsing it. Custom resources often have entries of older versions.
fn has_one_version(resource: &Resource, list: &[u8]) -> bool {
    scan::items(list).all(|entry| {
        let version = scan::find(entry, &["apiVersion"]).and_then(scan::text);
        version.is_some_and(|version| version == resource.api_version)
    })
}

/// Returns the fields of `spec` that may stay unparsed for this request. The request cannot change them, and neither validation nor a
/// built-in admission plugin reads them while it is handled.
fn unread(cx: &Context, resource: &Resource) -> &'static [&'static str] {
    let action = match cx.info.subresource.as_str() {
        "" => cx.info.verb,
        subresource => subresource,
    };
    match (&*resource.kind.plural, action) {
        _ if resource.kind.is_custom() => &[],
        ("pods", "binding" | "delete" | "deletecollection") => {
            &["containers", "initContainers", "tolerations", "volumes"]
        }
        ("pods", "status") => &["tolerations", "volumes"],
        ("deployments" | "replicasets", "status") => &["template"],
        _ => &[],
    }
}

/// The parts of an object that stay as JSON text during a write. The default value, with no parts, is for an object that is fully parsed.
#[derive(Default)]
pub(crate) struct Unparsed<'a> {
    managed_fields: Option<Cow<'a, [u8]>>,
    spec: Vec<(&'static str, Vec<u8>)>,
    untouched: Untouched<'a>,
}

impl<'a> Unparsed<'a> {
    /// Splits a stored object into its parsed value and its unparsed parts. Returns `None` if it must be parsed whole.
    ///
    /// If a merge `patch` is given for a custom resource, the parts that the patch does not touch also stay unparsed. The caller must then
    /// change nothing but the metadata and what the patch changes, and the object must have been stored under the current schema.
    pub fn split(cx: &Context, resource: &Resource, stored: &'a [u8], patch: Option<&Value>) -> Option<(Value, Self)> {
        if !allows_text(resource) {
            return None;
        }
        let (list, mut rest, untouched) = match (&resource.types, patch) {
            (Types::Custom(version), Some(patch)) => {
                let list = scan::find(stored, &MANAGED_FIELDS)?;
                let (untouched, rest) = Untouched::cut(stored, patch, &|path| version.need(path));
                let (_, rest) = scan::take_managed_fields(&rest)?;
                (list, rest, untouched)
            }
            _ => {
                let (list, rest) = scan::take_managed_fields(stored)?;
                (list, rest, Untouched::default())
            }
        };
        if !list.starts_with(b"[") || resource.kind.is_custom() && !has_one_version(resource, list) {
            return None;
        }
        let (names, mut spec) = (unread(cx, resource), Vec::new());
        if !names.is_empty() {
            rest = replace_in_spec(&rest, |name, value| {
                let name = names.iter().find(|known| known.as_bytes() == name)?;
                spec.push((*name, value.to_vec()));
                Some(b"null".as_slice())
            });
        }
        let managed_fields = Some(list.into());
        let mut object = parse_stored(&rest)?;
        resource.bring_up_to_date(&mut object);
        Some((object, Self { managed_fields, spec, untouched }))
    }

    /// Computes the `managedFields` of a new object like [`created`](super::field_manager::created), but directly as JSON text. Returns
    /// `None` if that is not possible for this object, and the caller must then use that other function.
    pub fn created(cx: &Context, resource: &Resource, object: &mut Value) -> Option<Self> {
        if !allows_text(resource) || object.field(&MANAGED_FIELDS).is_some() || object.map(&["metadata"]).is_none() {
            return None;
        }
        let list = as_author(cx, resource, None, |author| resource.types.track_created(author, object))?;
        object.set(&MANAGED_FIELDS, Value::Null);
        Some(Self { managed_fields: Some(list.into()), ..Self::default() })
    }

    /// Updates the object's `managedFields` like [`track`](super::field_manager::track), but without parsing them. Returns whether they are
    /// unchanged. Returns `None` if they cannot be updated that way, and the caller must then use that other function.
    pub fn track(&mut self, cx: &Context, resource: &Resource, current: &Value, object: &mut Value) -> Option<bool> {
        let list = self.managed_fields.as_deref()?;
        let is_stored = |sent: &Value| {
            serde_json::to_vec(sent).is_ok_and(|sent| sent == list)
                || parse_stored(list).is_some_and(|list| same(&list, sent))
        };
        if cx.info.subresource.is_empty() && !object.field(&MANAGED_FIELDS).is_none_or(is_stored) {
            return None;
        }
        object.remove_field(&MANAGED_FIELDS);
        self.set_nulls(object);
        let after =
            as_author(cx, resource, None, |author| resource.types.track_updated(author, list, current, object))?;
        let is_unchanged = after == list;
        if let Cow::Owned(after) = after {
            self.managed_fields = Some(after.into());
        }
        Some(is_unchanged)
    }

    fn set_nulls(&self, object: &mut Value) {
        object.set(&MANAGED_FIELDS, Value::Null);
        for (name, _) in &self.spec {
            object.set(&["spec", name], Value::Null);
        }
    }

    /// Encodes the whole object, including its unparsed parts, for the store.
    ///
    /// # Errors
    ///
    /// Returns the errors of a conversion webhook.
    pub async fn encode(&self, resource: &Resource, object: &mut Value) -> Result<Bytes, Status> {
        let Some(list) = &self.managed_fields else {
            return resource.encode(object).await;
        };
        self.set_nulls(object);
        let mut rest = resource.encode(object).await?;
        if !self.spec.is_empty() {
            let stored = |name: &[u8], _: &[u8]| {
                let found = self.spec.iter().find(|(known, _)| known.as_bytes() == name);
                found.map(|(_, value)| value.as_slice())
            };
            rest = replace_in_spec(&rest, stored).into();
        }
        let whole = scan::replace_managed_fields(&rest, list);
        let (_, whole) = whole.ok_or_else(|| Status::internal_error("the object has no metadata"))?;
        if self.untouched.is_empty() {
            return Ok(whole.into());
        }
        let whole = self
            .untouched
            .restore(&whole)
            .ok_or_else(|| Status::internal_error("the write has changed a field that its patch does not name"))?;
        Ok(whole.into())
    }
}

/// Returns the object's JSON with some fields of `spec` replaced. `replace` is called with the name and the value of each field, and
/// returns the new value, or `None` to keep the field.
fn replace_in_spec<'r>(json: &[u8], mut replace: impl FnMut(&[u8], &[u8]) -> Option<&'r [u8]>) -> Vec<u8> {
    let mut splice = Splice::new(json);
    for (name, value) in scan::members(scan::from(json, &["spec"]).unwrap_or_default()) {
        if let Some(other) = replace(name, value) {
            splice.replace(value, other);
        }
    }
    splice.finish()
}
