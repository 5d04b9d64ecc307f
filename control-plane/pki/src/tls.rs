//! TLS of the API's port. The serving certificate can be replaced while in use. For a client certificate, this module only checks that the
//! peer holds its key; `client_trust` decides whom it identifies.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/dynamiccertificates`.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, DistinguishedName, ServerConfig, SignatureScheme};
use tls_verify::{ReloadableCaVerifier, RequestClientCert, RequireClientCert, TrustedCas};

use super::{KeyPairPem, PkiError};

/// A version of TLS, as the oldest one that a listener accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2.
    #[default]
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// A TLS certificate with its key that can be replaced while it is in use, as a server's or a client's certificate.
#[derive(Clone, Debug)]
pub(super) struct LiveCertificate(Arc<ArcSwap<CertifiedKey>>);

impl LiveCertificate {
    pub(super) fn new(pair: &KeyPairPem) -> Result<Self, PkiError> {
        Ok(Self(Arc::new(ArcSwap::from_pointee(certified_key(pair)?))))
    }

    /// Replaces the certificate for new connections.
    pub(super) fn replace(&self, pair: &KeyPairPem) -> Result<(), PkiError> {
        self.0.store(Arc::new(certified_key(pair)?));
        Ok(())
    }
}

impl ResolvesServerCert for LiveCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }
}

impl ResolvesClientCert for LiveCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Builds the TLS configuration with which the API server connects to other components of the cluster. It trusts only `roots` and presents
/// `identity`.
pub(super) fn client_config(
    roots: &ReloadableCaVerifier,
    identity: &LiveCertificate,
) -> Result<Arc<ClientConfig>, PkiError> {
    let config = ClientConfig::builder_with_provider(Arc::new(tls_verify::provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(roots.clone()))
        .with_client_cert_resolver(Arc::new(identity.clone()));
    Ok(Arc::new(config))
}

fn certified_key(pair: &KeyPairPem) -> Result<CertifiedKey, PkiError> {
    let pem = |e: rustls::pki_types::pem::Error| PkiError::Tls(rustls::Error::General(e.to_string()));
    let chain =
        CertificateDer::pem_slice_iter(pair.certificate.as_bytes()).collect::<Result<Vec<_>, _>>().map_err(pem)?;
    let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).map_err(pem)?;
    Ok(CertifiedKey::new(chain, aws_lc_rs::sign::any_supported_type(&key)?))
}

/// Builds the listener's TLS configuration. `hints` are the subjects of the CAs whose client certificates it accepts.
pub(super) fn server_config(
    serving: &LiveCertificate,
    hints: Vec<Vec<u8>>,
    min_version: TlsVersion,
) -> Result<Arc<ServerConfig>, PkiError> {
    let versions = match min_version {
        TlsVersion::Tls12 => vec![&TLS13, &TLS12],
        TlsVersion::Tls13 => vec![&TLS13],
    };
    let provider = Arc::new(tls_verify::provider());
    let verifier = RequestClientCert::new(hints.into_iter().map(DistinguishedName::from).collect());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(serving.clone()));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Builds the TLS configuration of a listener whose clients must present a certificate issued by `ca`.
pub(super) fn mutual_server_config(
    serving: &LiveCertificate,
    ca: &CertificateDer<'_>,
) -> Result<Arc<ServerConfig>, PkiError> {
    let provider = Arc::new(tls_verify::provider());
    let verifier = RequireClientCert::new(TrustedCas::new([ca.clone()]).at_any_time());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(serving.clone()));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
