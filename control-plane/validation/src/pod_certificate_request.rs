//! Validation of PodCertificateRequests, in which a node asks a signer for a pod's certificate. The admission plugins check who may ask
//! and who may sign.
//!
//! Upstream: `pkg/registry/certificates/podcertificaterequest`.

mod status;

use api_machinery::{FieldError, FieldPath, ObjectExt, Timestamp};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

use super::checks::{Errors, immutable};
use super::{RestStrategy, names, signers};

const MAX_UID_BYTES: usize = 128;
const MAX_REQUEST_BYTES: usize = 10 * 1024;
const REQUEST: FieldPath<'static> = FieldPath::root("spec.stubPKCS10Request");
const RSA: &str = "1.2.840.113549.1.1.1";
const ECDSA: &str = "1.2.840.10045.2.1";
const ED25519: &str = "1.3.101.112";
/// The identifiers of the curves P-256, P-384 and P-521.
const CURVES: [&str; 3] = ["1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.132.0.35"];

pub(super) struct PodCertificateRequest;

impl RestStrategy for PodCertificateRequest {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
        let path = FieldPath::root("spec");
        let signer = spec.text(&["signerName"]);
        signers::signer_name(signer, &path.child("signerName"), errors);
        let annotations = "unverifiedUserAnnotations";
        signers::user_annotations(spec.map(&[annotations]), &path.child(annotations), errors);
        for (name, uid) in [("podName", "podUID"), ("serviceAccountName", "serviceAccountUID"), ("nodeName", "nodeUID")]
        {
            names::subdomain(spec.text(&[name]), &path.child(name), errors);
            match spec.text(&[uid]).len() {
                0 => errors.push(FieldError::invalid(&path.child(uid), "", "must not be empty")),
                1..=MAX_UID_BYTES => {}
                _ => errors.push(FieldError::too_long(&path.child(uid), MAX_UID_BYTES)),
            }
        }
        let (least, most) = (signers::MIN_LIFETIME_SECONDS, signers::max_lifetime_seconds(signer));
        let seconds = spec.number(&["maxExpirationSeconds"]).unwrap_or_default();
        if !(least..=most).contains(&seconds) {
            let why = format!("must be in the range [{least}, {most}]");
            errors.push(FieldError::invalid(&path.child("maxExpirationSeconds"), seconds, why));
        }
        errors.extend(request_error(&request_of(object)));
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        immutable(object, old, &["spec"], errors);
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        status::check(object, old, Timestamp::now(), errors);
    }
}

/// Returns the PKCS #10 request of a PodCertificateRequest, as DER.
fn request_of(object: &Value) -> Vec<u8> {
    let text = object.text(&["spec", "stubPKCS10Request"]);
    STANDARD.decode(text).unwrap_or_default()
}

/// Validates the PKCS #10 request in a PodCertificateRequest. Its signature proves that the requesting node has the private key.
fn request_error(der: &[u8]) -> Option<FieldError> {
    let invalid = |why| Some(FieldError::invalid(&REQUEST, "", why).without_value());
    if der.is_empty() {
        return Some(FieldError::required(&REQUEST, ""));
    }
    if der.len() > MAX_REQUEST_BYTES {
        return Some(FieldError::too_long(&REQUEST, MAX_REQUEST_BYTES));
    }
    let Ok(([], request)) = X509CertificationRequest::from_der(der) else {
        return invalid("must be a valid PKCS#10 CSR");
    };
    let signed = &request.certification_request_info;
    if let Some(why) = key_error(&signed.subject_pki) {
        return invalid(why);
    }
    // The parser cannot verify every supported kind of key. A signature that is valid under any algorithm is a proof.
    let (key, signature) = (&signed.subject_pki.subject_public_key, &request.signature_value);
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let mut algorithms = provider.signature_verification_algorithms.all.iter();
    if algorithms.any(|by| by.verify_signature(&key.data, signed.raw, &signature.data).is_ok()) {
        None
    } else {
        invalid("invalid signature")
    }
}

fn key_error(key: &SubjectPublicKeyInfo<'_>) -> Option<&'static str> {
    match &*key.algorithm.algorithm.to_id_string() {
        ED25519 => None,
        ECDSA => {
            let curve = key.algorithm.parameters.as_ref();
            let curve = curve.and_then(|curve| curve.as_oid().ok());
            let is_supported = curve.is_some_and(|curve| CURVES.contains(&&*curve.to_id_string()));
            (!is_supported).then_some("elliptic public keys must use curve P256, P384, or P521")
        }
        RSA => match key.parsed() {
            Ok(PublicKey::RSA(key)) if matches!(key.key_size(), 3072 | 4096) => None,
            _ => Some("RSA keys must have modulus size 3072 or 4096"),
        },
        _ => Some("unknown public key type; supported types are Ed25519, ECDSA, and RSA"),
    }
}

#[cfg(test)]
mod tests;
