//! Validation of ClusterTrustBundles, which hold the trust anchors of a signer.
//!
//! Upstream: `pkg/registry/certificates/clustertrustbundle`.

use std::collections::BTreeMap;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::checks::{Errors, immutable_text, invalid_each};
use super::pem::{self, Block};
use super::{RestStrategy, signers};

const MAX_BUNDLE_BYTES: usize = 1024 * 1024;

pub(super) struct ClusterTrustBundle;

impl RestStrategy for ClusterTrustBundle {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let (name, signer) = (object.name(), object.text(&["spec", "signerName"]));
        if !name.is_empty() {
            let messages = signers::bundle_name_errors(name, signer);
            invalid_each(&FieldPath::root("metadata.name"), name, messages, errors);
        }
        if !signer.is_empty() {
            signers::signer_name(signer, &FieldPath::root("spec.signerName"), errors);
        }
        trust_anchors(object.text(&["spec", "trustBundle"]), errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        let [bundle, old_bundle] = [object, old].map(|of| of.text(&["spec", "trustBundle"]));
        if bundle != old_bundle {
            trust_anchors(bundle, errors);
        }
        immutable_text(object, old, &["spec", "signerName"], errors);
    }
}

fn trust_anchors(bundle: &str, errors: &mut Errors) {
    let path = FieldPath::root("spec.trustBundle");
    if bundle.len() > MAX_BUNDLE_BYTES {
        return errors.push(FieldError::too_long(&path, MAX_BUNDLE_BYTES));
    }
    let blocks = pem::blocks(bundle);
    let entries = blocks.iter().enumerate();
    let mut messages: Vec<String> =
        entries.filter_map(|(index, block)| Some(format!("entry {index} {}", anchor_error(block)?))).collect();
    if blocks.is_empty() {
        messages.push("at least one trust anchor must be provided".to_owned());
    } else if messages.is_empty() {
        let mut indices: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
        for (index, block) in blocks.iter().enumerate() {
            indices.entry(&block.der).or_default().push(index.to_string());
        }
        let repeated = indices.values().filter(|indices| indices.len() > 1);
        messages.extend(repeated.map(|indices| format!("duplicate trust anchor (indices [{}])", indices.join(" "))));
    }
    invalid_each(&path, "<value omitted>", messages, errors);
}

fn anchor_error(block: &Block<'_>) -> Option<String> {
    if block.label != pem::CERTIFICATE {
        return Some(format!("has bad block type: {}", block.label));
    }
    let why = match block.certificate() {
        _ if block.has_headers => "has PEM block headers",
        None => "does not parse as X.509",
        Some(certificate) if !certificate.is_ca() => "does not have the CA bit set",
        Some(_) => return None,
    };
    Some(why.to_owned())
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    fn certificate(is_ca: IsCa) -> String {
        let mut params = CertificateParams::default();
        params.is_ca = is_ca;
        let signed = params.self_signed(&KeyPair::generate().unwrap());
        signed.unwrap().pem()
    }

    fn bundle(name: &str, signer: &str, pem: &str) -> Value {
        json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": pem}})
    }

    #[test]
    fn trust_bundle_must_hold_distinct_ca_certificates_and_be_named_with_its_signers_prefix() {
        let ca = certificate(IsCa::Ca(BasicConstraints::Unconstrained));
        let with_header = ca.replacen("-----\n", "-----\nA: b\n\n", 1);
        let no_certificate = "-----BEGIN CERTIFICATE-----\nYQ==\n-----END CERTIFICATE-----\n";
        #[rustfmt::skip]
        let cases = [
            (bundle("a", "", &format!("a comment: any text\n{ca}")), ""),
            (bundle("a.io:b:c", "a.io/b", &ca), ""),
            (bundle("c", "a.io/b", &ca), "must be named with prefix a.io:b:"),
            (bundle("a:b", "", &ca), r#"must not have ":" in its name"#),
            (bundle("a", "", ""), "at least one trust anchor must be provided"),
            (bundle("a", "", &ca.repeat(2)), "duplicate trust anchor (indices [0 1])"),
            (bundle("a", "", &ca.replace("CERTIFICATE", "KEY")), "entry 0 has bad block type: KEY"),
            (bundle("a", "", &with_header), "entry 0 has PEM block headers"),
            (bundle("a", "", &format!("{ca}{no_certificate}")), "entry 1 does not parse as X.509"),
            (bundle("a", "", &certificate(IsCa::NoCa)), "entry 0 does not have the CA bit set"),
        ];
        for (bundle, expected) in cases {
            let errors = created(&ClusterTrustBundle, bundle);
            assert_eq!(errors.len(), usize::from(!expected.is_empty()), "{errors:?}");
            assert!(errors.concat().ends_with(expected), "{errors:?}");
        }
    }

    #[test]
    fn signer_of_a_cluster_trust_bundle_is_immutable() {
        let [old, new] = ["a.io/b", ""].map(|signer| bundle("a.io:b:c", signer, "unchanged"));
        assert_eq!(
            updated(&ClusterTrustBundle, new, &old),
            [r#"spec.signerName: Invalid value: "": field is immutable"#]
        );
    }
}
