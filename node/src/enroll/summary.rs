//! What a node publishes about its client certificate, so that operators know when it would be locked out, also while it is off.

use std::path::Path;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;

use super::PKI;
use super::files::{Certificate, Files};
use super::trust::hashed;

/// The issuer and the expiry of a node's client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateSummary {
    /// The SHA-256 of the public key of the CA that has signed it, in hexadecimal digits.
    pub ca_hash: String,
    pub not_after: Timestamp,
}

impl CertificateSummary {
    /// The annotation on a Node, with the value `CA_HASH,EXPIRY`. Masters, kubelets and agents before 0.6 do not set it.
    pub const ANNOTATION: &str = "xebec.io/client-certificate";

    pub fn of(node: &Node) -> Option<Self> {
        let (ca_hash, not_after) = node.metadata.annotations.as_ref()?.get(Self::ANNOTATION)?.split_once(',')?;
        Some(Self { ca_hash: ca_hash.to_owned(), not_after: not_after.parse().ok()? })
    }

    /// Returns the annotation's value for the certificate below `agent_dir`.
    pub(crate) fn annotation(agent_dir: &Path) -> Option<String> {
        let files = Files::at(&agent_dir.join(PKI));
        let own = files.client_certificate().ok()??;
        let trusted = hashed(&files.read_ca().ok()?).ok()?;
        let has_signed = |pem: &str| Certificate::parse(pem.as_bytes()).is_ok_and(|ca| !own.is_of_another(&ca));
        let (hash, _) = trusted.into_iter().find(|(_, pem)| has_signed(pem))?;
        Some(format!("{},{}", hex::encode(hash), Timestamp::try_from(own.not_after).ok()?))
    }
}
