//! Discovers a cluster's CA, and verifies that it is the one that the token names. Nothing secret is sent here.

use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::config::Kubeconfig;
use kube::{Api, Config};
use node_core::api;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::EnrollError;
use crate::{is_unavailable, master_client, reconnect};

/// The timeout for connecting to a master in order to read `cluster-info`. It is shorter than the timeout of the whole request, so that the
/// error can list each of the master's addresses that was tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout of the request for `cluster-info`. A master without a quorum may need 13 s to respond that it is unavailable.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a certificate cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The text is not PEM.
    #[error("invalid PEM: {0}")]
    Pem(#[from] x509_parser::nom::Err<x509_parser::error::PEMError>),
    /// The bytes are not an X.509 certificate.
    #[error("invalid X.509 certificate: {0}")]
    Der(#[from] x509_parser::nom::Err<x509_parser::error::X509Error>),
}

/// Why the kubeconfig in `cluster-info` gives no CA.
#[derive(Debug, thiserror::Error)]
enum KubeconfigCaError {
    #[error("invalid kubeconfig in cluster-info: {0}")]
    Yaml(#[source] Box<kube::config::KubeconfigError>),
    #[error("cluster-info names no CA")]
    Missing,
    #[error("certificate-authority-data in cluster-info is not base64: {0}")]
    Base64(#[from] base64::DecodeError),
    #[error("certificate-authority-data in cluster-info is not PEM: {0}")]
    Utf8(#[from] std::string::FromUtf8Error),
}

/// Reads `kube-public/cluster-info` from a server that is not trusted yet, and returns the PEM of the CA whose public key has the
/// `expected` hash.
///
/// # Errors
///
/// Fails if the server does not respond, or has another CA.
pub async fn cluster_ca(server: &str, expected: &[u8; 32]) -> Result<String, EnrollError> {
    // A master that joins and a preflight check ask only once, so the client must outlast an election.
    let advertised =
        reconnect(|| advertised_cas(server, true), |error| matches!(error, EnrollError::Unreachable { .. }));
    ca_with_hash(server, expected, advertised.await?)
}

/// Fetches and verifies the cluster's CA like [`cluster_ca`], but without retries. It is for a caller that retries by itself and reports
/// why it waits.
pub(super) async fn cluster_ca_once(server: &str, expected: &[u8; 32]) -> Result<String, EnrollError> {
    ca_with_hash(server, expected, advertised_cas(server, false).await?)
}

fn ca_with_hash(server: &str, expected: &[u8; 32], advertised: Vec<([u8; 32], String)>) -> Result<String, EnrollError> {
    // While the CA is changed there are two. Only the one that the hash names is trusted: the other is unverified here.
    let mut others = Vec::new();
    for (hash, certificate) in advertised {
        if hash == *expected {
            return Ok(certificate);
        }
        others.push(hash);
    }
    Err(EnrollError::WrongCa { server: server.to_owned(), found: hex_list(&others), expected: hex::encode(expected) })
}

/// Returns the public key hashes of the CAs that a server advertises.
pub(super) async fn ca_hashes(server: &str) -> Result<Vec<[u8; 32]>, EnrollError> {
    Ok(advertised_cas(server, false).await?.into_iter().map(|(hash, _)| hash).collect())
}

/// Formats CA hashes in hexadecimal, joined by "and", for messages.
pub(super) fn hex_list(hashes: &[[u8; 32]]) -> String {
    let hashes: Vec<String> = hashes.iter().map(hex::encode).collect();
    hashes.join(" and ")
}

/// Returns the CAs that a server advertises in `kube-public/cluster-info`, in PEM, each with its hash. They are unverified.
async fn advertised_cas(server: &str, retries: bool) -> Result<Vec<([u8; 32], String)>, EnrollError> {
    let unusable = |reason: String| EnrollError::ClusterInfo { server: server.to_owned(), reason };
    let url = server.parse().map_err(|_| unusable("the address is not of the form https://HOST:PORT".to_owned()))?;
    let mut config = Config::new(url);
    // Trust comes from a hash, not from this connection.
    config.accept_invalid_certs = true;
    // Otherwise the system's CAs are loaded, and a minimal machine has none.
    config.root_cert = Some(Vec::new());
    config.default_retry = retries;
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    let client = master_client(&config).map_err(|e| unusable(e.to_string()))?;
    let api: Api<ConfigMap> = Api::namespaced(client, "kube-public");
    let unreachable = |message: String| EnrollError::Unreachable { server: server.to_owned(), message };
    let info = tokio::time::timeout(REQUEST_TIMEOUT, api.get("cluster-info"))
        .await
        .map_err(|_| unreachable(format!("no response within {}s", REQUEST_TIMEOUT.as_secs())))?
        .map_err(|e| match e {
            error if is_unavailable(&error) => EnrollError::MasterUnavailable(api::message(&error)),
            kube::Error::Api(status) => unusable(status.message.clone()),
            other => unreachable(api::message(&other)),
        })?;
    let text = info.data.unwrap_or_default().remove("kubeconfig");
    let text = text.ok_or_else(|| unusable("cluster-info holds no kubeconfig".to_owned()))?;
    let ca = ca_of(&text).map_err(|e| unusable(e.to_string()))?;
    hashed(&ca).map_err(|e| unusable(e.to_string()))
}

/// Returns each certificate in a PEM text, as the hash of its public key and its own PEM.
pub(super) fn hashed(pem: &str) -> Result<Vec<([u8; 32], String)>, CertificateError> {
    pem_certificates(pem).map(|certificate| Ok((pem_key_hash(certificate.as_bytes())?, certificate))).collect()
}

/// Splits a PEM text into one PEM text for each certificate.
fn pem_certificates(pem: &str) -> impl Iterator<Item = String> + '_ {
    const END: &str = "-----END CERTIFICATE-----";
    let parts = pem.split_inclusive(END).filter(|part| part.contains(END));
    parts.map(|part| format!("{}\n", part.trim()))
}

fn ca_of(kubeconfig: &str) -> Result<String, KubeconfigCaError> {
    let kubeconfig = Kubeconfig::from_yaml(kubeconfig).map_err(|e| KubeconfigCaError::Yaml(e.into()))?;
    let cluster = kubeconfig.clusters.into_iter().next();
    let data = cluster
        .and_then(|named| named.cluster)
        .and_then(|cluster| cluster.certificate_authority_data)
        .ok_or(KubeconfigCaError::Missing)?;
    let bytes = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, data)?;
    Ok(String::from_utf8(bytes)?)
}

/// Returns the SHA-256 of the SubjectPublicKeyInfo of a certificate in DER, as in kubeadm's `--discovery-token-ca-cert-hash`.
///
/// # Errors
///
/// Fails if the certificate cannot be parsed.
pub fn key_hash(der: &[u8]) -> Result<[u8; 32], CertificateError> {
    let (_, certificate) = X509Certificate::from_der(der)?;
    Ok(Sha256::digest(certificate.public_key().raw).into())
}

/// Returns the SHA-256 of the SubjectPublicKeyInfo of a certificate in PEM.
///
/// # Errors
///
/// Fails if the certificate cannot be parsed.
pub fn pem_key_hash(pem: &[u8]) -> Result<[u8; 32], CertificateError> {
    key_hash(&pem_der(pem)?)
}

/// Converts the first certificate of a PEM text to DER.
///
/// # Errors
///
/// Fails if the text cannot be parsed.
pub fn pem_der(pem: &[u8]) -> Result<Vec<u8>, CertificateError> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem)?;
    Ok(pem.contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_hash_is_the_hash_of_the_public_key() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = rcgen::CertificateParams::new(vec!["a".to_owned()])
            .and_then(|params| params.self_signed(&key))
            .expect("a certificate");
        let expected: [u8; 32] = Sha256::digest(rcgen::PublicKeyData::subject_public_key_info(&key)).into();
        assert_eq!(key_hash(certificate.der()).unwrap(), expected);
        assert!(key_hash(b"nothing").is_err());
    }
}
