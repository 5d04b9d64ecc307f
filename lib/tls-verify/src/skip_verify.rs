//! A TLS verifier that accepts any server certificate, like Go's `InsecureSkipVerify`. It is used for probes, the proxy to pods, and an
//! APIService with `insecureSkipTLSVerify`.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::normalized::with_parsable_key;

/// Accepts any server certificate.
#[derive(Debug)]
pub struct SkipVerify {
    algorithms: WebPkiSupportedAlgorithms,
    skip_signature: bool,
}

impl SkipVerify {
    /// Creates a verifier that accepts any certificate, but still requires the server to prove that it has the key.
    pub fn certificate() -> Self {
        Self { algorithms: aws_lc_rs::default_provider().signature_verification_algorithms, skip_signature: false }
    }

    /// Creates a verifier that skips the handshake's signature too, and does not parse the certificate. Some servers use certificates that
    /// rustls cannot parse (unknown critical extensions, short keys), and an unverified key proves nothing anyway.
    pub fn certificate_and_signature() -> Self {
        Self { skip_signature: true, ..Self::certificate() }
    }

    /// Builds a TLS client configuration that uses this verifier and presents no client certificate.
    pub fn client_config(self) -> ClientConfig {
        crate::provider::client_config(Arc::new(self))
    }
}

impl ServerCertVerifier for SkipVerify {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.skip_signature {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, &with_parsable_key(certificate), signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.skip_signature {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, &with_parsable_key(certificate), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
