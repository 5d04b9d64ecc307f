//! Validation of the `spec` of a CertificateSigningRequest.
//!
//! Upstream: `pkg/apis/certificates/validation`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, X509Error};

use super::checks::Errors;
use super::signers::signer_name;

const MIN_EXPIRATION_SECONDS: i64 = 600;
/// The placeholder signer name for certificate signing requests that predate the field `signerName`. No signer handles it, and validation
/// rejects it.
const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";
const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

pub(super) fn check(spec: &Value, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    if let Some(why) = request_error(spec.text(&["request"])) {
        errors.push(FieldError::invalid(&path.child("request"), &spec["request"], why));
    }
    usages(spec.list(&["usages"]), &path.child("usages"), errors);
    let signer = path.child("signerName");
    match spec.text(&["signerName"]) {
        LEGACY_SIGNER => {
            let why = "the legacy signerName is not allowed via this API version";
            errors.push(FieldError::invalid(&signer, LEGACY_SIGNER, why));
        }
        name => signer_name(name, &signer, errors),
    }
    let seconds = spec.number(&["expirationSeconds"]);
    if let Some(seconds) = seconds.filter(|seconds| *seconds < MIN_EXPIRATION_SECONDS) {
        let why = "may not specify a duration less than 600 seconds (10 minutes)";
        let path = path.child("expirationSeconds");
        errors.push(FieldError::invalid(&path, seconds, why));
    }
}

/// Returns the error for an invalid base64-encoded PEM certificate request. It must be signed with the requester's key.
fn request_error(text: &str) -> Option<String> {
    let pem = STANDARD.decode(text).unwrap_or_default();
    let block = Pem::iter_from_buffer(&pem).find_map(Result::ok);
    let Some(block) = block.filter(|block| block.label == "CERTIFICATE REQUEST") else {
        return Some("PEM block type must be CERTIFICATE REQUEST".to_owned());
    };
    match X509CertificationRequest::from_der(&block.contents) {
        Err(error) => Some(format!("x509: malformed certificate request: {error}")),
        Ok((_, request)) => match request.verify_signature() {
            Err(X509Error::SignatureVerificationError) => {
                Some("x509: verification failure of the request's signature".to_owned())
            }
            // Algorithms that are unknown here are for the signer to verify.
            _ => None,
        },
    }
}

fn usages(usages: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    if usages.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    let texts = || usages.iter().map(|usage| usage.as_str().unwrap_or_default()).enumerate();
    for (i, usage) in texts().filter(|(_, usage)| !USAGES.contains(usage)) {
        errors.push(FieldError::not_supported(&path.index(i), usage, &USAGES));
    }
    let mut seen = HashSet::new();
    for (i, usage) in texts().filter(|(_, usage)| !seen.insert(*usage)) {
        errors.push(FieldError::duplicate(&path.index(i), usage));
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};
    use serde_json::json;

    use super::*;

    fn problems(changes: Value) -> String {
        let key = KeyPair::generate().unwrap();
        let request = CertificateParams::default().serialize_request(&key).unwrap();
        let mut spec = json!({
            "request": STANDARD.encode(request.pem().unwrap()),
            "usages": ["client auth"],
            "signerName": "example.com/a",
        });
        spec.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let mut errors = Errors::new();
        check(&spec, &mut errors);
        errors.iter().map(|error| format!("{}: {}", error.field, error.detail)).collect()
    }

    #[test]
    fn invalid_csr_specs_get_the_same_error_messages_as_upstream() {
        for (changes, expected) in [
            (json!({}), ""),
            (json!({"request": ""}), "spec.request: PEM block type must be CERTIFICATE REQUEST"),
            (json!({"usages": []}), "spec.usages: "),
            (json!({"usages": ["any", "any"]}), "spec.usages[1]: "),
            (
                json!({"signerName": "a"}),
                "spec.signerName: must be a fully qualified domain and path of the form 'example.com/signer-name'",
            ),
            (
                json!({"signerName": "a/b"}),
                "spec.signerName: should be a domain with at least two segments separated by dots",
            ),
            (
                json!({"signerName": LEGACY_SIGNER}),
                "spec.signerName: the legacy signerName is not allowed via this API version",
            ),
            (
                json!({"expirationSeconds": 599}),
                "spec.expirationSeconds: may not specify a duration less than 600 seconds (10 minutes)",
            ),
        ] {
            assert_eq!(problems(changes), expected);
        }
    }

    #[test]
    fn certificate_request_must_be_signed_with_its_own_key() {
        let key = KeyPair::generate().unwrap();
        let request = CertificateParams::default().serialize_request(&key).unwrap();
        let mut der = request.der().to_vec();
        *der.last_mut().unwrap() ^= 1;
        let body = STANDARD.encode(der);
        let pem = format!("-----BEGIN CERTIFICATE REQUEST-----\n{body}\n-----END CERTIFICATE REQUEST-----\n");
        let problem = request_error(&STANDARD.encode(pem));
        assert!(problem.unwrap().contains("signature"));
    }
}
