//! TLS to a webhook or an aggregated API: which CAs are trusted, and which client certificate is presented.

use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::client::danger::ServerCertVerifier;
use rustls::{CertificateError, ClientConfig};
use tls_verify::{CaBundleError, CaVerifier, SkipVerify};

/// Which server certificates are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust<'a> {
    /// Any certificate is accepted.
    SkipVerify,
    /// Certificates signed by a CA of this PEM bundle are accepted. If the bundle is empty, the system's CAs are trusted.
    Bundle(&'a [u8]),
}

/// Builds the TLS configuration for connecting to a server. `identity` is presented to servers that ask for a client certificate.
///
/// # Errors
///
/// Fails if the CA bundle contains no certificate.
pub fn client_tls(
    trust: Trust<'_>,
    identity: Option<Arc<dyn ResolvesClientCert>>,
) -> Result<ClientConfig, CaBundleError> {
    let provider = Arc::new(tls_verify::provider());
    let verifier: Arc<dyn ServerCertVerifier> = match trust {
        Trust::SkipVerify => Arc::new(SkipVerify::certificate()),
        Trust::Bundle(bundle) => Arc::new(CaVerifier::new(bundle)?),
    };
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(match identity {
        Some(identity) => config.with_client_cert_resolver(identity),
        None => config.with_no_client_auth(),
    })
}

/// Returns the error message for a failed TLS handshake. Errors that administrators know from Go programs get the same text as in Go.
pub(super) fn go_message(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(reason) = error else {
        return format!("tls: {error}");
    };
    match reason {
        // The latter is what a CA of the right name but another key leads to.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            unverified("certificate signed by unknown authority")
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => unverified("certificate has expired or is not yet valid"),
        other => unverified(&other.to_string()),
    }
}

fn unverified(reason: &str) -> String {
    format!("tls: failed to verify certificate: x509: {reason}")
}
