//! Verifies server certificates against a set of CAs that can be replaced at run time, as in a CA rotation.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

use crate::ca_bundle::CaVerifier;

/// Accepts the certificates that the current CAs have signed. Clones share the CAs.
#[derive(Clone, Debug)]
pub struct ReloadableCaVerifier(Arc<ArcSwap<CaVerifier>>);

impl ReloadableCaVerifier {
    pub fn new(cas: &[CertificateDer<'_>]) -> Result<Self, rustls::Error> {
        Ok(Self(Arc::new(ArcSwap::new(server_verifier(cas)?))))
    }

    /// Replaces the CAs with which new connections are verified.
    pub fn replace(&self, cas: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        self.0.store(server_verifier(cas)?);
        Ok(())
    }
}

fn server_verifier(cas: &[CertificateDer<'_>]) -> Result<Arc<CaVerifier>, rustls::Error> {
    let verifier = CaVerifier::of_cluster(cas).map(Arc::new);
    verifier.map_err(|error| rustls::Error::General(error.to_string()))
}

impl ServerCertVerifier for ReloadableCaVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let current = self.0.load();
        current.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let current = self.0.load();
        current.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let current = self.0.load();
        current.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.load().supported_verify_schemes()
    }
}
