//! Builds the file content for a `clusterTrustBundle` source of a projected volume. It does no I/O.
//!
//! Upstream: `pkg/kubelet/clustertrustbundle`.

use std::collections::BTreeSet;
use std::sync::Arc;

use corev1_helpers::{Labels, selector_matches};
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;

use crate::error::OperationError;
use crate::pem;

/// Returns the certificates of the selected bundles, each once. They are sorted, so that the file changes only when the set does.
pub(crate) fn trust_anchors(
    source: &ClusterTrustBundleProjection,
    bundles: &[Arc<ClusterTrustBundle>],
) -> Result<String, OperationError> {
    let selected: Vec<_> = bundles.iter().filter(|bundle| selects(source, bundle)).collect();
    if selected.is_empty() && source.optional != Some(true) {
        return Err(match &source.name {
            Some(name) => OperationError::TrustBundleNotFound(name.clone()),
            None => OperationError::NoTrustBundles,
        });
    }
    let anchors = selected.into_iter().flat_map(|bundle| pem::certificates(&bundle.spec.trust_bundle));
    Ok(BTreeSet::from_iter(anchors).into_iter().collect())
}

fn selects(source: &ClusterTrustBundleProjection, bundle: &ClusterTrustBundle) -> bool {
    if source.name.is_some() {
        return source.name == bundle.metadata.name;
    }
    let none = Labels::new();
    let labels = bundle.metadata.labels.as_ref().unwrap_or(&none);
    source.signer_name == bundle.spec.signer_name && selector_matches(source.label_selector.as_ref(), labels)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn block(base64: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n")
    }

    #[test]
    fn trust_bundle_source_contains_each_certificate_of_the_selected_bundles_once() {
        let bundle = |name: &str, signer: &str, anchors: &[&str]| {
            let text: String = anchors.iter().map(|one| "A comment\n".to_owned() + &block(one)).collect();
            let bundle = json!({"metadata": {"name": name, "labels": {"name": name}}, "spec": {"signerName": signer, "trustBundle": text}});
            Arc::new(serde_json::from_value(bundle).unwrap())
        };
        let bundles = [
            bundle("a", "x/s", &["BBBB", "AAAA"]),
            bundle("b", "x/s", &["BBBB", "CCCC"]),
            bundle("c", "x/t", &["DDDD"]),
        ];
        let table: [(_, Option<&[&str]>); 8] = [
            (json!({"name": "c"}), Some(&["DDDD"])),
            (json!({"name": "d"}), None),
            (json!({"name": "d", "optional": true}), Some(&[])),
            (json!({"signerName": "x/s", "labelSelector": {}}), Some(&["AAAA", "BBBB", "CCCC"])),
            (json!({"signerName": "x/s", "labelSelector": {"matchLabels": {"name": "b"}}}), Some(&["BBBB", "CCCC"])),
            (json!({"signerName": "x/s", "labelSelector": {"matchLabels": {"name": "c"}}}), None),
            (json!({"signerName": "x/s"}), None),
            (json!({"signerName": "x/s", "optional": true}), Some(&[])),
        ];
        for (source, expected) in table {
            let found = trust_anchors(&serde_json::from_value(source.clone()).unwrap(), &bundles);
            let expected = expected.map(|all| all.iter().map(|one| block(one)).collect());
            assert_eq!(found.ok(), expected, "{source}");
        }
    }
}
