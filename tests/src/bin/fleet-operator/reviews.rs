//! Computes the operator's responses to the API server's admission and conversion reviews. It does no I/O.

use kube::core::admission::{AdmissionRequest, AdmissionResponse, AdmissionReview};
use kube::core::conversion::{ConversionRequest, ConversionResponse, ConversionReview};
use kube::core::response::Status;
use serde_json::{Value, json};

use crate::fleet::{Fleet, convert};

/// Returns the test operator's response to an admission or conversion review that was sent to `path`, or `None` if no webhook has that
/// path.
pub fn answer(path: &str, review: &[u8]) -> Option<serde_json::Result<Vec<u8>>> {
    let parsed = |answer: fn(AdmissionRequest<Fleet>) -> AdmissionResponse| {
        let review: AdmissionReview<Fleet> = serde_json::from_slice(review)?;
        let answered = match review.try_into() {
            Ok(request) => answer(request),
            Err(error) => AdmissionResponse::invalid(error),
        };
        serde_json::to_vec(&answered.into_review())
    };
    match path {
        "/complete" => Some(parsed(complete)),
        "/validate" => Some(parsed(validate)),
        "/convert" => Some(converted(review)),
        _ => None,
    }
}

/// The test operator's mutating webhook. It sets a default for `spec.flagship` if a Fleet has none.
fn complete(request: AdmissionRequest<Fleet>) -> AdmissionResponse {
    let response = AdmissionResponse::from(&request);
    let nameless = |fleet: &&Fleet| fleet.spec.flagship.is_none();
    if request.object.as_ref().filter(nameless).is_none() {
        return response;
    }
    let patch = json!([{"op": "add", "path": "/spec/flagship", "value": format!("Pride of {}", request.name)}]);
    match serde_json::from_value(patch).map(|patch| response.clone().with_patch(patch)) {
        Ok(Ok(patched)) => patched,
        _ => response.deny("no patch"),
    }
}

/// The test operator's validating webhook. It denies a Fleet whose `spec.flagship` is "Flying Dutchman", and allows all others.
fn validate(request: AdmissionRequest<Fleet>) -> AdmissionResponse {
    let response = AdmissionResponse::from(&request);
    let flagship = request.object.and_then(|fleet| fleet.spec.flagship);
    match flagship.as_deref() {
        Some("Flying Dutchman") => response.deny("the Flying Dutchman leads no fleet"),
        _ => response,
    }
}

fn converted(review: &[u8]) -> serde_json::Result<Vec<u8>> {
    let review: ConversionReview = serde_json::from_slice(review)?;
    let response = match ConversionRequest::from_review(review) {
        Ok(mut request) => {
            let objects = std::mem::take(&mut request.objects);
            let version = request.desired_api_version.clone();
            let response = ConversionResponse::for_request(request);
            let objects: Option<Vec<Value>> = objects.into_iter().map(|fleet| convert(fleet, &version)).collect();
            match objects {
                Some(objects) => response.success(objects),
                None => response.failure(Status::failure("no such version", "BadRequest")),
            }
        }
        Err(error) => ConversionResponse::invalid(Status::failure(&error.to_string(), "BadRequest")),
    };
    serde_json::to_vec(&response.into_review())
}
