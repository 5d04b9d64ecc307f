//! The AdmissionReview of `admission.k8s.io`: a webhook's request and response. Both versions have the same fields, but v1 is stricter
//! about the response. This module does no I/O.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/webhook/request`.

use std::collections::BTreeMap;

use api_machinery::{Reason, Status, StatusDetails, decode_response, go_quote};
use auth::UserInfo;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::interfaces::{Attributes, GroupVersionKind};
use crate::plugins::versioned_attributes::VersionedAttributes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReviewVersion {
    V1,
    V1Beta1,
}

impl ReviewVersion {
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "v1" => Some(Self::V1),
            "v1beta1" => Some(Self::V1Beta1),
            _ => None,
        }
    }

    fn api_version(self) -> &'static str {
        match self {
            Self::V1 => "admission.k8s.io/v1",
            Self::V1Beta1 => "admission.k8s.io/v1beta1",
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReviewRequest<'a> {
    kind: &'static str,
    api_version: &'static str,
    request: Request<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Request<'a> {
    uid: &'a str,
    kind: Kind<'a>,
    resource: Resource<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    sub_resource: &'a str,
    request_kind: Kind<'a>,
    request_resource: Resource<'a>,
    #[serde(skip_serializing_if = "str::is_empty")]
    request_sub_resource: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    namespace: &'a str,
    operation: &'static str,
    user_info: User<'a>,
    object: &'a RawValue,
    old_object: &'a RawValue,
    dry_run: bool,
    options: Value,
}

#[derive(Serialize)]
struct Kind<'a> {
    group: &'a str,
    version: &'a str,
    kind: &'a str,
}

impl<'a> From<&'a GroupVersionKind> for Kind<'a> {
    fn from(kind: &'a GroupVersionKind) -> Self {
        Self { group: &kind.group, version: &kind.version, kind: &kind.kind }
    }
}

#[derive(Serialize)]
struct Resource<'a> {
    group: &'a str,
    version: &'a str,
    resource: &'a str,
}

#[derive(Serialize)]
struct User<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    username: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    uid: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    groups: &'a [String],
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    extra: &'a BTreeMap<String, Vec<String>>,
}

impl<'a> From<&'a UserInfo> for User<'a> {
    fn from(user: &'a UserInfo) -> Self {
        Self { username: &user.name, uid: &user.uid, groups: &user.groups, extra: &user.extra }
    }
}

/// The AdmissionReview of a write. `uid` identifies this call.
pub(super) fn review_request(
    version: ReviewVersion,
    uid: &str,
    write: &Attributes,
    versioned: &VersionedAttributes,
) -> Vec<u8> {
    let (mapping, serialized) = (&versioned.mapping, versioned.serialized(write));
    let request = Request {
        uid,
        kind: Kind::from(&mapping.kind),
        resource: Resource { group: &mapping.group, version: &mapping.version, resource: &mapping.resource },
        sub_resource: &mapping.subresource,
        request_kind: Kind::from(&write.kind),
        request_resource: Resource { group: &write.group, version: &write.version, resource: &write.resource },
        request_sub_resource: &write.subresource,
        name: &write.name,
        namespace: &write.namespace,
        operation: write.operation.as_str(),
        user_info: User::from(&*write.user),
        object: &serialized.object,
        old_object: &serialized.old,
        dry_run: write.dry_run,
        options: write.options.to_json(),
    };
    let review_request = ReviewRequest { kind: "AdmissionReview", api_version: version.api_version(), request };
    serde_json::to_vec(&review_request).expect("a review has string keys only")
}

/// A webhook's response to an AdmissionReview.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Verdict {
    pub allowed: bool,
    /// The status that explains a denial.
    pub result: Option<Denial>,
    /// The JSON Patch that the webhook returned, or empty if it returned none.
    pub patch: Vec<u8>,
    pub audit_annotations: BTreeMap<String, String>,
    pub warnings: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ReviewResponse {
    kind: Option<String>,
    api_version: Option<String>,
    response: Option<Response>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    uid: Option<String>,
    allowed: Option<bool>,
    status: Option<Denial>,
    patch: Option<Patch>,
    patch_type: Option<String>,
    audit_annotations: Option<BTreeMap<String, String>>,
    warnings: Option<Vec<String>>,
}

/// The `patch` field of a webhook's response. Like Go's JSON decoder, it accepts the bytes as base64, also with line breaks, or as an
/// array of numbers. Operators written in Rust send the array.
#[derive(Deserialize)]
#[serde(untagged)]
enum Patch {
    Encoded(String),
    Plain(Vec<u8>),
}

impl Patch {
    fn into_bytes(self) -> Result<Vec<u8>, String> {
        match self {
            Patch::Encoded(text) => STANDARD.decode(text.replace(['\r', '\n'], "")).map_err(|error| error.to_string()),
            Patch::Plain(bytes) => Ok(bytes),
        }
    }
}

/// The `Status` with which an admission webhook denies a request.
#[derive(Debug, Default, Deserialize, PartialEq)]
pub(super) struct Denial {
    message: Option<String>,
    reason: Option<String>,
    code: Option<i64>,
    details: Option<Box<StatusDetails>>,
}

/// Parses a webhook's response to the request `uid`.
///
/// # Errors
///
/// Returns upstream's message if the response is invalid.
pub(super) fn verdict(version: ReviewVersion, uid: &str, mutating: bool, body: &[u8]) -> Result<Verdict, String> {
    let review: ReviewResponse = decode_response(body).map_err(|error| error.to_string())?;
    let response = review.response.ok_or("webhook response was absent")?;
    let patch = response.patch.map_or(Ok(Vec::new()), Patch::into_bytes)?;
    if version == ReviewVersion::V1 {
        let given = response.uid.unwrap_or_default();
        if given != uid {
            let (uid, given) = (go_quote(uid), go_quote(&given));
            return Err(format!("expected response.uid={uid}, got {given}"));
        }
        let (api_version, kind) = (review.api_version.unwrap_or_default(), review.kind.unwrap_or_default());
        if (api_version.as_str(), kind.as_str()) != (version.api_version(), "AdmissionReview") {
            let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
            return Err(format!(
                "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {group}/{version}, Kind={kind}"
            ));
        }
        check_patch(mutating, !patch.is_empty(), response.patch_type.as_deref())?;
    }
    Ok(Verdict {
        allowed: response.allowed.unwrap_or_default(),
        result: response.status,
        patch: if mutating { patch } else { Vec::new() },
        audit_annotations: response.audit_annotations.unwrap_or_default(),
        warnings: response.warnings.unwrap_or_default(),
    })
}

fn check_patch(mutating: bool, has_patch: bool, patch_type: Option<&str>) -> Result<(), String> {
    let wrong = match (mutating, has_patch, patch_type) {
        (false, true, _) => "validating webhook may not return response.patch",
        (false, false, Some(_)) => "validating webhook may not return response.patchType",
        (true, true, None) => "webhook returned response.patch but not response.patchType",
        (true, false, Some(_)) => "webhook returned response.patchType but not response.patch",
        (true, true, Some("")) => "webhook returned invalid response.patchType of \"\"",
        (true, true, Some(other)) if other != "JSONPatch" => {
            return Err(format!("unsupported patch type {}", go_quote(other)));
        }
        _ => return Ok(()),
    };
    Err(wrong.to_owned())
}

/// Builds the error status that the client gets when a webhook denies its write.
pub(super) fn denied(webhook: &str, denial: Option<Denial>) -> Status {
    let denial = denial.unwrap_or_default();
    let given = |text: Option<String>| text.filter(|text| !text.is_empty());
    let (message, reason) = (given(denial.message), given(denial.reason));
    let head = format!("admission webhook {} denied the request", go_quote(webhook));
    let message = match message.or_else(|| reason.clone()) {
        Some(text) => format!("{head}: {text}"),
        None => format!("{head} without explanation"),
    };
    let code = denial.code.and_then(|code| u16::try_from(code).ok());
    // A rejection must not look like a success.
    let code = code.filter(|code| (400..1000).contains(code)).unwrap_or(400);
    let mut status = Status::new(code, reason.map_or(Reason::Unknown, Reason::from), message);
    status.details = denial.details;
    status
}

#[cfg(test)]
mod tests;
