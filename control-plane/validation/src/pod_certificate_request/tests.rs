//! Tests of the validation of PodCertificateRequests and of their signers' answers.

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::json;

use super::*;
use crate::check::{created, updated};

const START: &str = "2026-01-01T00:00:00Z";

fn stub(key: &KeyPair) -> Vec<u8> {
    let request = CertificateParams::default().serialize_request(key);
    request.unwrap().der().to_vec()
}

fn patched(mut object: Value, changes: &Value) -> Value {
    json_patch::merge(&mut object, changes);
    object
}

fn request(key: &KeyPair) -> Value {
    json!({"spec": {"signerName": "a.io/b", "podName": "p", "podUID": "1", "serviceAccountName": "s", "serviceAccountUID": "2",
        "nodeName": "n", "nodeUID": "3", "maxExpirationSeconds": 86400, "stubPKCS10Request": STANDARD.encode(stub(key))}})
}

/// Returns a certificate for `key` that is valid for some days from `START`.
fn certificate(key: &KeyPair, name: &str, days: u8) -> String {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.not_before = date_time_ymd(2026, 1, 1);
    params.not_after = date_time_ymd(2026, 1, 1 + days);
    params.self_signed(key).unwrap().pem()
}

fn condition(kind: &str, status: &str) -> Value {
    json!({"type": kind, "status": status, "reason": "Test", "lastTransitionTime": START})
}

#[track_caller]
fn assert_only(errors: &[String], expected: &str) {
    assert_eq!(errors.len(), usize::from(!expected.is_empty()), "{errors:?}");
    assert!(errors.concat().contains(expected), "{errors:?}");
}

#[test]
fn pod_certificate_requests_with_ecdsa_or_ed25519_keys_are_accepted() {
    for algorithm in [
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &rcgen::PKCS_ED25519,
    ] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        assert_only(&created(&PodCertificateRequest, request(&key)), "");
    }
}

#[test]
fn spec_of_a_pod_certificate_request_is_validated_and_immutable() {
    let key = KeyPair::generate().unwrap();
    let mut forged = stub(&key);
    *forged.last_mut().unwrap() ^= 1;
    let short = KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, rcgen::RsaKeySize::_2048);
    #[rustfmt::skip]
    let cases = [
        (json!({"podUID": ""}), "spec.podUID: Invalid value: \"\": must not be empty"),
        (json!({"nodeUID": "x".repeat(129)}), "spec.nodeUID: Too long"),
        (json!({"maxExpirationSeconds": 3599}), "must be in the range [3600, 7862400]"),
        (json!({"signerName": "kubernetes.io/a", "maxExpirationSeconds": 86401}), "must be in the range [3600, 86400]"),
        (json!({"unverifiedUserAnnotations": {"a": "b"}}), "must be a domain-prefixed key"),
        (json!({"stubPKCS10Request": null}), "spec.stubPKCS10Request: Required value"),
        (json!({"stubPKCS10Request": "YQ=="}), "must be a valid PKCS#10 CSR"),
        (json!({"stubPKCS10Request": STANDARD.encode(forged)}), "invalid signature"),
        (json!({"stubPKCS10Request": STANDARD.encode(stub(&short.unwrap()))}), "modulus size 3072 or 4096"),
    ];
    let valid = request(&key);
    for (spec, expected) in cases {
        let changed = patched(valid.clone(), &json!({"spec": spec}));
        assert_only(&created(&PodCertificateRequest, changed.clone()), expected);
        assert_only(&updated(&PodCertificateRequest, changed, &valid), "field is immutable");
    }
}

#[test]
fn pod_certificate_request_is_issued_only_once_and_only_with_a_matching_certificate() {
    let (key, other) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let pending = request(&key);
    let status = json!({"conditions": [condition("Issued", "True")], "certificateChain": certificate(&key, "a.io", 1),
        "notBefore": START, "beginRefreshAt": "2026-01-01T12:00:00Z", "notAfter": "2026-01-02T00:00:00Z"});
    let issued = patched(pending.clone(), &json!({"status": status}));
    let answer = |old: &Value, changes: Value, now: &str| {
        let mut errors = Errors::new();
        let object = patched(issued.clone(), &json!({"status": changes}));
        status::check(&object, old, now.parse().unwrap(), &mut errors);
        errors.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let denied = json!([condition("Denied", "True")]);
    #[rustfmt::skip]
    let cases = [
        (json!({}), ""),
        (json!({"conditions": denied, "certificateChain": null, "notBefore": null, "beginRefreshAt": null, "notAfter": null}), ""),
        (json!({"conditions": denied}), "non-condition status fields must be empty"),
        (json!({"conditions": null}), "status is immutable unless transitioning"),
        (json!({"conditions": [condition("Issued", "False")]}), "status.conditions.[0].status: Unsupported value"),
        (json!({"conditions": [condition("Issued", "True"), condition("Failed", "True")]}), "at most one condition"),
        (json!({"certificateChain": "text"}), "must contain at least one certificate"),
        (json!({"certificateChain": certificate(&other, "a.io", 1)}), "was not issued to the requested public key"),
        (json!({"certificateChain": certificate(&key, "a..io", 1)}), "should not contain '..'"),
        (json!({"certificateChain": certificate(&key, "a.io", 2), "notAfter": "2026-01-03T00:00:00Z"}), "must be <= spec.maxExpirationSeconds"),
        (json!({"notAfter": null}), "status.notAfter: Required value"),
        (json!({"notAfter": "2026-01-01T23:00:00Z"}), "must be set to the NotAfter time"),
        (json!({"beginRefreshAt": "2026-01-01T00:09:59Z"}), "at least 10 minutes after status.notBefore"),
        (json!({"beginRefreshAt": "2026-01-01T23:50:01Z"}), "at least 10 minutes before status.notAfter"),
    ];
    for (changes, expected) in cases {
        assert_only(&answer(&pending, changes, START), expected);
    }
    let later = "2026-01-01T00:05:00Z";
    assert_only(&answer(&pending, json!({}), later), "within 5 minutes");
    assert_only(&answer(&issued, json!({}), later), "");
    assert_only(&answer(&issued, json!({"conditions": denied}), START), "immutable after");
}
