//! Decodes a request's bytes into the object that the request pipeline works on. The object is parsed, checked against its type, pruned and
//! defaulted.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/runtime/serializer`.

use api_machinery::{
    DecodeError, EmptyField, ObjectExt, ObjectMutExt, Schema, Status, StrictError, go_quote, in_document_order,
    parse_json, strict_decoding_message, value_name,
};
use features::Features;
use serde_json::Value;

use crate::endpoints::negotiation::{BodyFormat, body_format};
use crate::endpoints::options::FieldValidation;
use crate::endpoints::{Context, protobuf};
use crate::registry::Resource;
use crate::registry::types::Types;

/// The kind of object that a body should hold.
pub(crate) struct Expected<'a> {
    /// The expected `apiVersion`, such as `v1` or `apps/v1`.
    pub api_version: &'a str,
    pub kind: &'a str,
}

/// Parses a body according to its content type, and reports duplicate fields.
///
/// # Errors
///
/// Returns 415 for an unsupported format, and 400 for a body that does not parse.
pub(crate) fn parse(
    content_type: &str,
    body: &[u8],
    expected: &Expected<'_>,
    features: Features,
) -> Result<(Value, Vec<StrictError>), Status> {
    match body_format(content_type)? {
        BodyFormat::Json => {
            let parsed = parse_json(body).map_err(|e| unreadable(expected.kind, &e.0, body))?;
            if let Some(error) = misstated(&parsed.value) {
                return Err(unreadable(expected.kind, &error, body));
            }
            Ok((parsed.value, parsed.duplicates.into_iter().map(StrictError::Duplicate).collect()))
        }
        BodyFormat::Yaml => {
            let (value, repeated) = crate::endpoints::yaml::parse(body)
                .map_err(|e| Status::bad_request(format!("error parsing the body as YAML: {e}")))?;
            Ok((value, repeated.into_iter().collect()))
        }
        BodyFormat::Protobuf => {
            Ok((protobuf::decode(body, expected.api_version, expected.kind, features)?, Vec::new()))
        }
    }
}

/// Builds the 400 status for a body whose kind cannot be determined. `kind` is the expected kind, and `error` is the parse error in the
/// wording of upstream's JSON decoder.
fn unreadable(kind: &str, error: &str, body: &[u8]) -> Status {
    let why = format!("couldn't get version/kind; json parse error: {error}");
    unrecognized(kind, &why, body)
}

/// Builds the 400 status for a body that is not recognized as an object of the expected `kind`. The message quotes the body's start.
fn unrecognized(kind: &str, why: &str, body: &[u8]) -> Status {
    const SUMMARY_BYTES: usize = 30;
    let start = &body[..body.len().min(SUMMARY_BYTES)];
    let mut summary = match body.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => String::from_utf8_lossy(start).into_owned(),
        Some(_) => start.iter().map(|b| format!("{b:02x}")).collect(),
    };
    if body.len() > SUMMARY_BYTES {
        summary.push_str(" ...");
    }
    Status::bad_request(format!("the object provided is unrecognized (must be of type {kind}): {why} ({summary})"))
}

/// Returns the error message that upstream's JSON decoder gives if the body is not an object, or if its `apiVersion` or `kind` is not a
/// string. Returns `None` otherwise.
fn misstated(value: &Value) -> Option<String> {
    const STATED: &str =
        r#"struct { APIVersion string "json:\"apiVersion,omitempty\""; Kind string "json:\"kind,omitempty\"" }"#;
    let Value::Object(map) = value else {
        let found = value_name(value);
        return Some(format!("json: cannot unmarshal {found} into Go value of type {STATED}"));
    };
    let (field, value) = map.iter().find(|(field, value)| {
        matches!(field.as_str(), "apiVersion" | "kind") && !(value.is_string() || value.is_null())
    })?;
    let found = value_name(value);
    Some(format!("json: cannot unmarshal {found} into Go struct field .{field} of type string"))
}

/// Decodes the body of a write to `resource`.
///
/// # Errors
///
/// Returns 400 or 415 if the body is not an object of that resource, and with `fieldValidation=Strict` also if it has unknown fields.
pub(crate) fn object(
    cx: &Context,
    resource: &Resource,
    validation: FieldValidation,
    body: &[u8],
) -> Result<Value, Status> {
    let expected = Expected { api_version: &resource.api_version, kind: &resource.kind.kind };
    let (mut value, duplicates) = parse(cx.content_type(), body, &expected, cx.features)?;
    cx.recorder.decoded(&value);
    if resource.kind.is_custom() {
        require_stated_type(&value, &expected, body, cx.features)?;
    }
    check_resource_kind(resource, &mut value)?;
    let mut found = duplicates;
    let mut empty = Vec::new();
    let fields = complete_telling(resource, &mut value, &mut empty, |error| not_handled(&expected, &error.to_string()));
    found.extend(fields?);
    cx.recorder.stated_empty(empty);
    in_document_order(body, &mut found);
    report(cx, validation, &found, &expected)?;
    Ok(value)
}

/// Checks a value against the resource's type and applies all defaults. Returns an error entry for each unknown field, which matters only
/// for strict field validation.
pub(crate) fn complete(resource: &Resource, value: &mut Value) -> Result<Vec<StrictError>, Status> {
    complete_or(resource, value, |error| malformed(resource, error))
}

/// Validates the result of a server-side apply against its type and applies defaults, like [`complete`]. The difference is that null values
/// in a custom resource are kept.
pub(crate) fn complete_applied(resource: &Resource, value: &mut Value) -> Result<Vec<StrictError>, Status> {
    let Types::Custom(version) = &resource.types else {
        return complete(resource, value);
    };
    value.remove_field(&["metadata", "selfLink"]);
    let found = version.schema.complete_applied(value);
    found.map_err(|error| malformed(resource, &error))
}

fn malformed(resource: &Resource, error: &DecodeError) -> Status {
    let expected = Expected { api_version: &resource.api_version, kind: &resource.kind.kind };
    not_handled(&expected, &error.to_string())
}

/// Checks and defaults a value like [`complete`], but `refuse` builds the error for a value that does not fit its type.
pub(crate) fn complete_or(
    resource: &Resource,
    value: &mut Value,
    refuse: impl FnOnce(&DecodeError) -> Status,
) -> Result<Vec<StrictError>, Status> {
    complete_telling(resource, value, &mut Vec::new(), refuse)
}

/// Checks and defaults a value like [`complete_or`], and also reports in `empty` the empty lists and maps that it has dropped.
pub(crate) fn complete_telling(
    resource: &Resource,
    value: &mut Value,
    empty: &mut Vec<EmptyField>,
    refuse: impl FnOnce(&DecodeError) -> Status,
) -> Result<Vec<StrictError>, Status> {
    let found = resource.types.complete(value, empty);
    let found = found.map_err(|error| refuse(&error))?;
    value.remove_field(&["metadata", "selfLink"]);
    if resource.before_rules().is_none() {
        // An empty list is a choice: it gets no default.
        empty.iter().for_each(|field| field.put_back(value, None));
        resource.strategy().default(value);
        empty.iter().for_each(|field| field.take_out(value));
    }
    Ok(found)
}

/// Warns about unknown fields, rejects them or ignores them, according to `validation`.
pub(crate) fn report(
    cx: &Context,
    validation: FieldValidation,
    found: &[StrictError],
    expected: &Expected<'_>,
) -> Result<(), Status> {
    match validation {
        _ if found.is_empty() => Ok(()),
        FieldValidation::Ignore => Ok(()),
        FieldValidation::Warn => {
            let warnings = found.iter().flat_map(StrictError::warnings);
            warnings.for_each(|warning| cx.warn(warning));
            Ok(())
        }
        FieldValidation::Strict => Err(not_handled(expected, &strict_decoding_message(found))),
    }
}

fn not_handled(expected: &Expected<'_>, why: &str) -> Status {
    let kind = expected.kind;
    let version = expected.api_version.rsplit('/').next().unwrap_or_default();
    Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {why}"))
}

/// Rejects an apply configuration that repeats a YAML key, if `validation` is strict.
pub(crate) fn check_repeated_keys(validation: FieldValidation, repeated: Option<&StrictError>) -> Result<(), Status> {
    match (validation, repeated) {
        (FieldValidation::Strict, Some(error)) => {
            Err(Status::bad_request(format!("error strict decoding YAML: {error}")))
        }
        _ => Ok(()),
    }
}

/// Rejects a custom resource that has no `kind`, or whose `apiVersion` differs from the one in the URL. Only built-in kinds may omit these
/// two fields and get them from the URL.
fn require_stated_type(value: &Value, expected: &Expected<'_>, body: &[u8], features: Features) -> Result<(), Status> {
    let found = Expected { api_version: value.api_version(), kind: value.kind() };
    if found.kind.is_empty() {
        let shown = String::from_utf8_lossy(body);
        let why = format!("Object 'Kind' is missing in '{shown}'");
        return Err(unrecognized(expected.kind, &why, body));
    }
    if found.api_version != expected.api_version {
        return Err(foreign(&found, expected, features));
    }
    Ok(())
}

/// Checks the `apiVersion` and `kind` of an object of `resource`, like [`check_kind`]. If a custom resource has wrong values there, they
/// are left for validation to report.
pub(crate) fn check_resource_kind(resource: &Resource, value: &mut Value) -> Result<(), Status> {
    if resource.kind.is_custom() && !value.kind().is_empty() && !value.api_version().is_empty() {
        return Ok(());
    }
    let expected = Expected { api_version: &resource.api_version, kind: &resource.kind.kind };
    check_kind(value, &expected, resource.features)
}

/// Fills in the object's `apiVersion` and `kind` if they are missing, and checks that they are the `expected` ones, which follow from the
/// request's URL.
pub(crate) fn check_kind(value: &mut Value, expected: &Expected<'_>, features: Features) -> Result<(), Status> {
    let Some(map) = value.as_object_mut() else {
        let why = misstated(value).unwrap_or_default();
        return Err(unreadable(expected.kind, &why, &[]));
    };
    for (field, default) in [("apiVersion", expected.api_version), ("kind", expected.kind)] {
        let slot = map.entry(field).or_insert(Value::Null);
        if slot.is_null() || slot.as_str() == Some("") {
            *slot = default.into();
        }
    }
    let found = Expected { api_version: value.api_version(), kind: value.kind() };
    if (found.api_version, found.kind) == (expected.api_version, expected.kind) {
        Ok(())
    } else {
        Err(foreign(&found, expected, features))
    }
}

/// Returns the error for a request body whose kind or API version differs from the one that the URL names.
fn foreign(found: &Expected<'_>, expected: &Expected<'_>, features: Features) -> Status {
    let target = package(expected, features);
    let source = package(found, features)
        .filter(|source| target.is_some_and(|t| scheme(t, features) == scheme(source, features)));
    let version = found.api_version.rsplit('/').next().unwrap_or_default();
    let why = match (source, target) {
        (None, Some(target)) => format!(
            "no kind {} is registered for version {} in scheme {:?}",
            go_quote(found.kind),
            go_quote(found.api_version),
            scheme(target, features)
        ),
        (Some(source), Some(target)) if (source, found.kind) != (target, expected.kind) => {
            format!("converting ({version}.{}) to ({target}.{}): unknown conversion", found.kind, expected.kind)
        }
        _ => {
            return Status::bad_request(format!(
                "the API version in the data ({}) does not match the expected API version ({})",
                found.api_version, expected.api_version
            ));
        }
    };
    Status::bad_request(format!(
        "{} in version {} cannot be handled as a {}: {why}",
        found.kind,
        go_quote(version),
        expected.kind
    ))
}

/// Returns the name of upstream's Go package for a built-in kind, or `None` if no built-in API has the kind in that version.
fn package<'a>(stated: &Expected<'a>, features: Features) -> Option<&'a str> {
    let (group, version) = stated.api_version.rsplit_once('/').unwrap_or(("", stated.api_version));
    Schema::of(features.version()).kind(group, version, stated.kind)?;
    match group {
        "" | "events.k8s.io" => Some("core"),
        _ => group.split('.').next(),
    }
}

/// Returns the source file and line at which upstream creates the `runtime.Scheme` for the kinds of the Go package `package`. Upstream's
/// error messages quote that location, so Xebec's do too.
fn scheme(package: &str, features: Features) -> &'static str {
    match package {
        "apiextensions" if features.since(features::KubernetesVersion::V1_37) => {
            "k8s.io/apiextensions-apiserver/pkg/apiserver/apiserver.go:56"
        }
        "apiextensions" => "k8s.io/apiextensions-apiserver/pkg/apiserver/apiserver.go:55",
        "apiregistration" => "k8s.io/kube-aggregator/pkg/apiserver/scheme/scheme.go:28",
        _ => "pkg/api/legacyscheme/scheme.go:30",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const POD: Expected<'static> = Expected { api_version: "v1", kind: "Pod" };

    #[test]
    fn request_body_of_an_unexpected_kind_is_rejected_with_the_upstream_message() {
        for (mut object, expected) in [
            (json!({}), None),
            (json!({"apiVersion": "v1", "kind": "Pod"}), None),
            (
                json!({"kind": "Other"}),
                Some(
                    r#"Other in version "v1" cannot be handled as a Pod: no kind "Other" is registered for version "v1" in scheme "pkg/api/legacyscheme/scheme.go:30""#,
                ),
            ),
            (
                json!({"apiVersion": "example.com/v9"}),
                Some(
                    r#"Pod in version "v9" cannot be handled as a Pod: no kind "Pod" is registered for version "example.com/v9" in scheme "pkg/api/legacyscheme/scheme.go:30""#,
                ),
            ),
            (
                json!({"kind": "ConfigMap"}),
                Some(
                    r#"ConfigMap in version "v1" cannot be handled as a Pod: converting (v1.ConfigMap) to (core.Pod): unknown conversion"#,
                ),
            ),
        ] {
            let refused = check_kind(&mut object, &POD, Features::NEWEST).err();
            assert_eq!(refused.map(|status| status.message).as_deref(), expected);
        }
        let scaler = |api_version| Expected { api_version, kind: "HorizontalPodAutoscaler" };
        let mut object = json!({"apiVersion": "autoscaling/v1"});
        let refused = check_kind(&mut object, &scaler("autoscaling/v2"), Features::NEWEST).expect_err("a version");
        assert_eq!(
            refused.message,
            "the API version in the data (autoscaling/v1) does not match the expected API version (autoscaling/v2)"
        );
    }

    #[test]
    fn error_for_a_request_body_without_a_readable_kind_quotes_the_start_of_the_body() {
        let body = br#"{"apiVersion": 5, "kind": "Job", "metadata": {}}"#;
        let refused = parse("application/json", body, &POD, Features::NEWEST).expect_err("no version");
        assert_eq!(
            refused.message,
            "the object provided is unrecognized (must be of type Pod): couldn't get version/kind; json parse error: \
             json: cannot unmarshal number into Go struct field .apiVersion of type string \
             ({\"apiVersion\": 5, \"kind\": \"Job ...)"
        );
        let refused = parse("application/json", b"[]", &POD, Features::NEWEST).expect_err("a list");
        assert!(refused.message.ends_with("} (5b5d)"), "{refused}");
    }
}
