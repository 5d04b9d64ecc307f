//! Validation of the projected sources `clusterTrustBundle` and `podCertificate`, except for the paths of their files.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use serde_json::Value;

use crate::checks::{Errors, invalid_each, label_selector, supported};
use crate::signers;

const KEY_TYPES: [&str; 6] = ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"];

/// Validates the `clusterTrustBundle` source of a projected volume, which selects bundles either by name, or by signer and labels.
pub(super) fn trust_bundle(source: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let [name, signer] = ["name", "signerName"].map(|field| source.field(&[field])?.as_str());
    let (selector, selector_path) = (source.field(&["labelSelector"]), path.child("labelSelector"));
    match (name, signer) {
        (Some(_), Some(_)) => {
            let shown = as_internal("core.ClusterTrustBundleProjection", source);
            errors.push(FieldError::invalid(path, shown, "only one of name and signerName may be used"));
        }
        (Some(name), None) => {
            if name.is_empty() {
                errors.push(FieldError::required(&path.child("name"), "must be a valid object name"));
            }
            let signer = name.rsplit_once(':').unwrap_or_default().0.replace(':', "/");
            let messages = signers::bundle_name_errors(name, &signer).into_iter();
            let messages = messages.map(|why| format!("not a valid clustertrustbundlename: {why}"));
            invalid_each(&path.child("name"), name, messages.collect(), errors);
            if let Some(selector) = selector {
                let why = "labelSelector must be unset if name is specified";
                errors.push(FieldError::invalid(&selector_path, selector, why));
            }
        }
        (None, Some(signer)) => {
            signers::signer_name(signer, &path.child("signerName"), errors);
            label_selector(selector.unwrap_or(&Value::Null), &selector_path, errors);
        }
        (None, None) => {
            errors.push(FieldError::required(path, "either name or signerName must be specified"));
        }
    }
}

pub(super) fn pod_certificate(source: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let signer = source.text(&["signerName"]);
    signers::signer_name(signer, &path.child("signerName"), errors);
    let annotations = source.map(&["userAnnotations"]);
    signers::user_annotations(annotations, &path.child("userAnnotations"), errors);
    supported(source.text(&["keyType"]), &KEY_TYPES, &path.child("keyType"), errors);
    let (least, most) = (signers::MIN_LIFETIME_SECONDS, signers::max_lifetime_seconds(signer));
    let (seconds, bound) = match source.number(&["maxExpirationSeconds"]) {
        Some(seconds) if seconds < least => (seconds, format!(">= {least}")),
        Some(seconds) if seconds > most => (seconds, format!("<= {most}")),
        _ => return,
    };
    let why = format!("if provided, maxExpirationSeconds must be {bound}");
    errors.push(FieldError::invalid(&path.child("maxExpirationSeconds"), seconds, why));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::files::projected;
    use super::*;

    #[test]
    fn invalid_cluster_trust_bundle_and_pod_certificate_projections_are_rejected() {
        let bundle = |source: Value| json!({"clusterTrustBundle": source});
        let certificate = |changes: Value| {
            let mut source = json!({"signerName": "a.io/b", "keyType": "ED25519", "keyPath": "key"});
            json_patch::merge(&mut source, &changes);
            json!({"podCertificate": source})
        };
        #[rustfmt::skip]
        let cases = [
            (bundle(json!({"name": "a.io:b:c", "path": "ca"})), ""),
            (bundle(json!({"signerName": "a.io/b", "labelSelector": {}, "path": "ca"})), ""),
            (bundle(json!({"path": "ca"})), "either name or signerName must be specified"),
            (bundle(json!({"name": "a", "signerName": "a.io/b", "path": "ca"})), "only one of name and signerName may be used"),
            (bundle(json!({"name": "a", "labelSelector": {}, "path": "ca"})), "labelSelector must be unset if name is specified"),
            (bundle(json!({"name": "a"})), "v.sources[0].clusterTrustBundle.path: Required value"),
            (bundle(json!({"name": "a", "path": "..data"})), "must not start with '..'"),
            (certificate(json!({"certificateChainPath": "chain"})), ""),
            (certificate(json!({"certificateChainPath": "key"})), "conflicting duplicate paths"),
            (certificate(json!({"keyPath": null})), "specify at least one of credentialBundlePath, keyPath, and certificateChainPath"),
            (certificate(json!({"keyPath": "/key"})), "must be a relative path"),
            (certificate(json!({"keyType": "RSA2048"})), r#""ECDSAP521", "ED25519""#),
            (certificate(json!({"maxExpirationSeconds": 3599})), "must be >= 3600"),
        ];
        for (source, expected) in cases {
            let mut errors = Errors::new();
            projected(&json!({"sources": [source]}), &FieldPath::root("v"), &mut errors);
            assert_eq!(errors.len(), usize::from(!expected.is_empty()), "{errors:?}");
            assert!(errors.iter().all(|error| error.to_string().ends_with(expected)), "{errors:?}");
        }
    }
}
