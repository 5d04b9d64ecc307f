//! A client certificate verifier that behaves like `RequireAndVerifyClientCert` in Go's TLS library: the handshake fails unless the client
//! has a certificate from a trusted CA.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::chain::{TrustedCas, Usage};
use crate::request_client_cert::RequestClientCert;

/// Accepts only the clients that these CAs have certified.
#[derive(Debug)]
pub struct RequireClientCert {
    cas: TrustedCas,
    handshake: RequestClientCert,
    is_mandatory: bool,
}

impl RequireClientCert {
    pub fn new(cas: TrustedCas) -> Self {
        let handshake = RequestClientCert::new(cas.subjects());
        Self { cas, handshake, is_mandatory: true }
    }

    /// Also accepts clients without a certificate, as Go's `VerifyClientCertIfGiven` does.
    #[must_use]
    pub fn if_given(mut self) -> Self {
        self.is_mandatory = false;
        self
    }
}

impl ClientCertVerifier for RequireClientCert {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.handshake.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.cas.verify(leaf, intermediates, Usage::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.handshake.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.handshake.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.handshake.supported_verify_schemes()
    }
}
