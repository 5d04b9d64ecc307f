//! The list of the cluster's certificates with their expiries: the CAs, the files of the master that responds, and those of the nodes.
//! `xebec status`, the web page, `xebec certificate status` and the end of a CA's rotation all read it.

use anyhow::{Context, Result};
use api_machinery::ObjectExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use kube::{Client, ResourceExt};
use masters::CERTIFICATES_PATH;
use node::CertificateSummary;
use serde_json::Value;

/// The remaining lifetime below which a certificate is flagged. Certificates are normally renewed long before that.
const EXPIRES_SOON: SignedDuration = SignedDuration::from_hours(30 * 24);

pub struct Credential {
    pub name: String,
    pub not_after: Timestamp,
}

impl Credential {
    /// Returns a node's client certificate, if its agent has published it.
    pub fn of_node(node: &Node) -> Option<Self> {
        Some(Self { name: format!("node {}", node.name_any()), not_after: CertificateSummary::of(node)?.not_after })
    }

    pub fn expires_soon(&self, now: Timestamp) -> bool {
        self.not_after.duration_since(now) < EXPIRES_SOON
    }

    pub fn last_day(&self) -> String {
        self.not_after.strftime("%Y-%m-%d").to_string()
    }
}

/// Returns the CAs, and the certificate files of the master that responds.
pub async fn of_master(client: &Client) -> Result<Vec<Credential>> {
    let request = http::Request::get(CERTIFICATES_PATH).body(Vec::new())?;
    let status: Value = client.request(request).await.context("failed to get the certificates from the API")?;
    let authorities = status.list(&["authorities"]).iter().map(|ca| (format!("CA {}", ca.text(&["id"])), ca));
    let files = status.list(&["files"]).iter().map(|file| (file.text(&["name"]).to_owned(), file));
    let all = authorities.chain(files).filter_map(|(name, certificate)| {
        Some(Credential { name, not_after: Timestamp::from_second(certificate.number(&["notAfter"])?).ok()? })
    });
    Ok(all.collect())
}

/// Returns whether `node` is locked out once only the CA with the id `ca` is trusted. Of a node that does not publish its certificate, that
/// is assumed unless it is Ready.
pub fn needs_other_ca(node: &Node, ca: &str) -> bool {
    match CertificateSummary::of(node) {
        Some(certificate) => !certificate.ca_hash.starts_with(ca),
        None => !corev1_helpers::is_node_ready(node),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_is_locked_out_by_the_issuer_of_its_certificate_and_not_by_its_readiness() {
        for (annotation, ready, expected) in [
            ("old1,2030-01-01T00:00:00Z", "True", true),
            ("new1,2030-01-01T00:00:00Z", "Unknown", false),
            ("", "True", false),
            ("", "Unknown", true),
        ] {
            let node = json!({
                "metadata": {"annotations": {CertificateSummary::ANNOTATION: annotation}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            });
            assert_eq!(needs_other_ca(&serde_json::from_value(node).unwrap(), "new"), expected, "{annotation} {ready}");
        }
    }
}
