//! Builds rustls configurations from PEM, for the agent's client connections and for its listener. This module deals only with
//! certificates.

mod client;
mod master;

use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ConfigBuilder, ServerConfig};
use tls_verify::{CaBundleError, CaVerifier, RequestClientCert, SkipVerify, TrustedCas};
use x509_parser::prelude::{FromDer, X509Certificate};

pub use client::ClientCertificate;

use crate::config::{Identity, Pem};
use crate::error::AgentError;

fn invalid<E>(what: &'static str) -> impl FnOnce(E) -> AgentError
where
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    move |source| AgentError::Identity { what, source: source.into() }
}

/// Returns the certificates in `pem`, of which there must be one at least.
pub fn certificates(pem: &Pem) -> Result<Vec<CertificateDer<'static>>, AgentError> {
    let what = "certificate";
    let text = pem.read().map_err(invalid(what))?;
    let list = CertificateDer::pem_slice_iter(text.as_slice()).collect::<Result<Vec<_>, _>>().map_err(invalid(what))?;
    if list.is_empty() {
        return Err(invalid(what)("no CERTIFICATE in the PEM data"));
    }
    Ok(list)
}

/// Returns the seconds until a certificate expires; negative once it has expired.
pub fn seconds_left(pem: &Pem) -> Option<f64> {
    let own = certificates(pem).ok()?.into_iter().next()?;
    let (_, certificate) = X509Certificate::from_der(&own).ok()?;
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).ok()?;
    let end = certificate.validity().not_after.timestamp();
    // Whole seconds are few enough for floating point.
    Some(end as f64 - now.as_secs_f64())
}

fn private_key(pem: &Pem) -> Result<PrivateKeyDer<'static>, AgentError> {
    let what = "private key";
    let text = pem.read().map_err(invalid(what))?;
    PrivateKeyDer::pem_slice_iter(text.as_slice())
        .next()
        .transpose()
        .map_err(invalid(what))?
        .ok_or_else(|| invalid(what)("no PRIVATE KEY in the PEM data"))
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(tls_verify::provider())
}

fn master_verifier(ca: &Pem) -> Result<master::MasterVerifier, AgentError> {
    let verifier = CaVerifier::of_cluster(&certificates(ca)?).map_err(invalid("CA"))?;
    Ok(master::MasterVerifier(verifier))
}

/// Returns a TLS client configuration that accepts only the certificates of this cluster's masters, which `ca` must have signed, regardless
/// of the address that is dialled.
pub fn master_client(ca: &Pem) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, AgentError> {
    Ok(ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(invalid("CA"))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(master_verifier(ca)?)))
}

/// Returns the agent's TLS configuration as a client of the masters: it trusts only `ca`, presents `identity`, and prefers HTTP/2.
pub fn client_config(ca: &Pem, identity: &Identity) -> Result<ClientConfig, AgentError> {
    let what = "client identity";
    let mut config = master_client(ca)?
        .with_client_auth_cert(certificates(&identity.cert)?, private_key(&identity.key)?)
        .map_err(invalid(what))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Returns the agent's TLS configuration as a client of other nodes: it trusts only `ca`, and presents `identity`.
pub fn node_client_config(ca: &Pem, identity: &Identity) -> Result<ClientConfig, AgentError> {
    let verifier = CaVerifier::of_cluster(&certificates(ca)?).map_err(invalid("CA"))?;
    let mut config = client_config(ca, identity)?;
    config.dangerous().set_certificate_verifier(Arc::new(verifier));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Builds the agent's TLS server configuration. The handshake only checks that a client holds its certificate's key, so a client that is
/// not signed by `client_ca` gets an HTTP response instead of a broken connection.
pub fn server_config(identity: &Identity, client_ca: &Pem) -> Result<ServerConfig, AgentError> {
    let what = "serving identity";
    let cas = TrustedCas::new(certificates(client_ca)?);
    if cas.is_empty() {
        return Err(invalid("CA")(CaBundleError::NoCertificate));
    }
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(invalid(what))?
        .with_client_cert_verifier(Arc::new(RequestClientCert::new(cas.subjects())))
        .with_single_cert(certificates(&identity.cert)?, private_key(&identity.key)?)
        .map_err(invalid(what))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Returns a TLS client configuration that accepts every certificate, for HTTPS probes of a pod.
pub fn unverified_client_config() -> ClientConfig {
    SkipVerify::certificate_and_signature().client_config()
}
