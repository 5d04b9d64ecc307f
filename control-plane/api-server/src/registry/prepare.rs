//! Prepares a client's object for storage: system metadata, status, generation and validation.
//!
//! Objects are in the storage version here. Kind-specific behavior comes from the kind's strategy.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/registry/rest`.

use api_machinery::{
    FieldError, FieldErrors, FieldPath, NameOf, ObjectExt, ObjectMutExt, Status, Timestamp, dns_label_errors,
    dns_subdomain_errors, format_time, path_segment_errors, validate_known_finalizers, validate_meta_create,
    validate_meta_update,
};
use serde_json::Value;
use validation::{NameFormat, SubresourceUpdate, canonical_ip_error, copy_field, with_members};

use crate::registry::Resource;

/// The metadata fields that the server sets and a client cannot.
const SYSTEM_FIELDS: [&str; 5] =
    ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generation"];

/// Sets the object's namespace to that of the request.
///
/// # Errors
///
/// Returns 400 if the object names a different namespace.
pub(crate) fn ensure_namespace(resource: &Resource, namespace: &str, object: &mut Value) -> Result<(), Status> {
    if !resource.kind.namespaced {
        object.remove_field(&["metadata", "namespace"]);
        return Ok(());
    }
    match object.namespace() {
        own if own == namespace => Ok(()),
        "" => {
            object.set(&["metadata", "namespace"], namespace);
            Ok(())
        }
        _ => Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        )),
    }
}

/// Prepares and validates a new object, whose name must already be set. Returns the warnings for the client.
///
/// # Errors
///
/// Returns 422 with every invalid field.
pub(crate) fn create(resource: &Resource, object: &mut Value, uid: String) -> Result<Vec<String>, Status> {
    if let Some(crd_state) = &resource.crd_state {
        crd_state.require_not_terminating(resource, object.name())?;
    }
    for field in SYSTEM_FIELDS {
        object.remove_field(&["metadata", field]);
    }
    object.set(&["metadata", "uid"], uid);
    object.set(&["metadata", "creationTimestamp"], format_time(Timestamp::now()));
    if resource.kind.generation && resource.strategy_options.generation != validation::GenerationPolicy::FromFirstChange
    {
        object.set(&["metadata", "generation"], 1);
    }
    if resource.kind.has_status() && !resource.strategy_options.created_with_status {
        object.remove_field(&["status"]);
        if let Some(status) = resource.unset("status") {
            object.set(&["status"], status);
        }
    }
    resource.disabled_fields.drop_from(object, None);
    resource.strategy().prepare_create(object);
    let format = resource.strategy_options.names;
    let mut errors = validate_meta_create(object, resource.kind.namespaced, |name| match (format, name) {
        (NameFormat::LongName, NameOf::Base(_)) => Vec::new(),
        _ => name_errors(format, &name.checked()),
    });
    if has_known_finalizers(resource) {
        validate_known_finalizers(object, None, &mut errors);
    }
    check_size(resource, object, None)?;
    resource.strategy().validate_create(object, &mut errors);
    let group = &resource.kind.group;
    errors.extend(validation::reserved_name_error(group, object.name(), resource.features));
    invalid(resource, object, errors)?;
    let mut warnings = resource.strategy().warnings(object, None);
    warnings.extend(validation::reserved_name_warning(group, object.name()));
    Ok(warnings)
}

/// Prepares and validates the updated `object`, and adds to the client's `warnings`, even if it fails. Both `object` and `old` must have
/// a `resourceVersion`.
///
/// # Errors
///
/// Returns 422 with every invalid field.
pub(crate) fn update(
    resource: &Resource,
    object: &mut Value,
    old: &Value,
    warnings: &mut Vec<String>,
) -> Result<(), Status> {
    copy_field(object, old, &["metadata", "generation"]);
    if resource.kind.has_status() {
        copy_field(object, old, &["status"]);
    }
    resource.disabled_fields.drop_from(object, Some(old));
    resource.strategy().prepare_update(object, old);
    count_change(resource, object, old);
    keep_system_fields(object, old);
    check_size(resource, object, Some(old))?;
    let checks = || validation::metadata_checks(&resource.kind.plural);
    let mut errors = metadata_errors(resource, object, old, checks);
    warnings.extend(resource.strategy().ratchet_update(object, old, resource.features, &mut errors));
    invalid(resource, object, errors)?;
    warnings.extend(resource.strategy().warnings(object, Some(old)));
    let group = &resource.kind.group;
    warnings.extend(validation::reserved_name_warning(group, object.name()));
    Ok(())
}

/// Prepares and validates an update through `/status`, and adds to the client's `warnings`, even if it fails. Only the status and the
/// metadata can change, and for some kinds not even the metadata.
///
/// # Errors
///
/// Returns 422 with every invalid field.
pub(crate) fn update_status(
    resource: &Resource,
    object: &mut Value,
    old: &Value,
    warnings: &mut Vec<String>,
) -> Result<(), Status> {
    *object = with_members(object.take(), old, &["status"], resource.strategy_options.status_keeps);
    copy_field(object, old, &["metadata", "generation"]);
    resource.disabled_fields.drop_from(object, Some(old));
    let rules = resource.strategy();
    rules.prepare_status_update(object, old, Timestamp::now());
    keep_system_fields(object, old);
    // The kind's own rules look at metadata once here.
    let mut errors = metadata_errors(resource, object, old, || 3);
    warnings.extend(rules.ratchet_status_update(object, old, resource.features, &mut errors));
    invalid(resource, object, errors)?;
    warnings.extend(rules.status_warnings(object));
    Ok(())
}

/// Prepares and validates an update through a subresource that changes a part of the object.
///
/// # Errors
///
/// Returns 422, with a list of all invalid fields.
pub(crate) fn update_part(
    resource: &Resource,
    part: &SubresourceUpdate,
    object: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    let mut errors = FieldErrors::new();
    *object = part.of(object, old, &mut errors);
    copy_field(object, old, &["metadata", "generation"]);
    resource.disabled_fields.drop_from(object, Some(old));
    part.strategy.prepare(object, old, Timestamp::now(), resource.features);
    count_change(resource, object, old);
    keep_system_fields(object, old);
    errors.extend(validate_meta_update(object, old).iter().cloned());
    part.strategy.validate(object, old, resource.features, &mut errors);
    invalid(resource, object, errors)
}

/// Increments `metadata.generation` if an update changes the object's desired state. Some kinds also count other changes, such as those to
/// labels.
fn count_change(resource: &Resource, object: &mut Value, old: &Value) {
    use validation::GenerationPolicy;

    if !resource.kind.generation {
        return;
    }
    let has_status = resource.kind.has_status();
    let counts = match resource.strategy_options.generation {
        GenerationPolicy::Nothing => false,
        GenerationPolicy::DesiredAndLabels => {
            let labels = |object: &Value| object.map(&["metadata", "labels"]).cloned();
            labels(object) != labels(old) || differs(has_status, object, old)
        }
        GenerationPolicy::Desired | GenerationPolicy::FromFirstChange => differs(has_status, object, old),
    };
    if counts {
        object.set(&["metadata", "generation"], old.generation() + 1);
    }
}

fn keep_system_fields(object: &mut Value, old: &Value) {
    if object.uid().is_empty() {
        copy_field(object, old, &["metadata", "uid"]);
    }
    copy_field(object, old, &["metadata", "creationTimestamp"]);
    if old.is_being_deleted() {
        copy_field(object, old, &["metadata", "deletionTimestamp"]);
        if object.number(&["metadata", "deletionGracePeriodSeconds"]).is_none() {
            copy_field(object, old, &["metadata", "deletionGracePeriodSeconds"]);
        }
    } else {
        object.remove_field(&["metadata", "deletionTimestamp"]);
        object.remove_field(&["metadata", "deletionGracePeriodSeconds"]);
    }
}

/// Returns whether the objects differ in anything except metadata, and except status if that is a subresource.
fn differs(has_status: bool, object: &Value, old: &Value) -> bool {
    let (Some(new), Some(old)) = (object.as_object(), old.as_object()) else {
        return true;
    };
    let own = |key: &&String| match key.as_str() {
        "metadata" | "kind" | "apiVersion" => false,
        "status" => !has_status,
        _ => true,
    };
    let is_changed = |key: &String| !api_machinery::same_option(new.get(key), old.get(key));
    new.keys().filter(own).any(is_changed) || old.keys().filter(own).any(|key| !new.contains_key(key))
}

/// Checks the object's size limits. Runs before the kind's validation, so that the limits also bound the work of validation.
fn check_size(resource: &Resource, object: &Value, old: Option<&Value>) -> Result<(), Status> {
    let (kind, mut errors) = (&resource.kind, FieldErrors::new());
    validation::check_size_limits(&kind.group, &kind.kind, object, old, &mut errors);
    invalid(resource, object, errors)
}

/// Validates a metadata update. Each error is repeated `checks()` times, because upstream validates the metadata that many times and
/// reports the error each time.
fn metadata_errors(resource: &Resource, object: &Value, old: &Value, checks: impl Fn() -> usize) -> FieldErrors {
    let mut errors = validate_meta_update(object, old);
    if has_known_finalizers(resource) {
        validate_known_finalizers(object, Some(old), &mut errors);
    }
    if !errors.is_empty() && !resource.kind.is_custom() {
        let once = errors.clone();
        for _ in 1..checks() {
            errors.extend(once.iter().cloned());
        }
    }
    errors
}

/// Returns whether this resource's finalizers must be standard Kubernetes finalizers unless they have a domain prefix. Custom resources and
/// the kinds that extend the API, such as CRDs, APIServices and webhook configurations, allow any finalizer name.
fn has_known_finalizers(resource: &Resource) -> bool {
    const EXTENDING: [&str; 3] = ["admissionregistration.k8s.io", "apiextensions.k8s.io", "apiregistration.k8s.io"];
    !resource.kind.is_custom() && !EXTENDING.contains(&&*resource.kind.storage_group)
}

/// Validates a name against a kind's name format and returns the error messages.
pub(crate) fn name_errors(format: NameFormat, name: &str) -> Vec<String> {
    match format {
        NameFormat::DnsSubdomain => dns_subdomain_errors(name),
        NameFormat::LongName => dns_subdomain_errors(name)
            .into_iter()
            .map(|sentence| sentence.replace("253 characters", "253 bytes"))
            .collect(),
        NameFormat::DnsLabel => dns_label_errors(name),
        NameFormat::PathSegment => path_segment_errors(name),
        NameFormat::IpAddress => canonical_ip_error(name).into_iter().collect(),
    }
}

/// Converts validation errors to a `Status`.
///
/// # Errors
///
/// Returns 422 unless `errors` is empty.
pub(crate) fn invalid(resource: &Resource, object: &Value, errors: FieldErrors) -> Result<(), Status> {
    if errors.is_empty() {
        return Ok(());
    }
    // Clients may give a custom resource another kind, which is one of the errors.
    let (kind, plural) =
        if resource.kind.is_custom() { (object.kind(), "") } else { (&*resource.kind.kind, &*resource.kind.plural) };
    let errors = validation::restate(plural, object, resource.features, errors);
    Err(Status::invalid(&resource.kind.storage_group, kind, object.name(), &errors))
}

/// Checks that the object's name matches the name in the URL.
///
/// # Errors
///
/// Returns 400 if the names differ.
pub(crate) fn check_name(object: &Value, name: &str) -> Result<(), Status> {
    match object.name() {
        own if own == name => Ok(()),
        "" => Err(Status::bad_request(format!(
            "the name of the object ({name} based on URL) was undeterminable: name must be provided"
        ))),
        own => Err(Status::bad_request(format!(
            "the name of the object ({own}) does not match the name on the URL ({name})"
        ))),
    }
}

/// Returns the 422 error for an update without a `resourceVersion`.
pub(crate) fn missing_resource_version(resource: &Resource, name: &str) -> Status {
    let path = FieldPath::root("metadata");
    let error = FieldError::invalid(&path.child("resourceVersion"), 0, "must be specified for an update");
    Status::invalid(&resource.kind.group, &resource.kind.plural, name, &[error])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn object() -> impl Strategy<Value = Value> {
        let members = prop::collection::vec(("kind|metadata|spec|status", prop::option::of(0..2u8)), 0..4);
        members.prop_map(Value::from_iter)
    }

    proptest! {
        #[test]
        fn comparing_objects_ignores_metadata_and_also_ignores_status_if_it_is_a_subresource(has_status in any::<bool>(), new in object(), old in object()) {
            let desired = |object: &Value| {
                let mut members = object.as_object().expect("an object").clone();
                members.retain(|name, _| name == "spec" || name == "status" && !has_status);
                members
            };
            prop_assert_eq!(differs(has_status, &new, &old), desired(&new) != desired(&old));
        }
    }
}
