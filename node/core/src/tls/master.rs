//! Verifies that a server is a master of the cluster, regardless of the name or address at which it was reached.
//!
//! A master's certificate has the name or address of a DNS entry, a load balancer or a forwarded port only if `--tls-san` names it. A
//! signature of the cluster's CA is not enough, because that CA also signs the nodes' certificates. The verifier therefore requires a name
//! that every master's certificate has and that no node can get.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme};
use tls_verify::CaVerifier;

const MASTER_NAME: &str = "kubernetes.default.svc";

#[derive(Debug, thiserror::Error)]
#[error("this server is no master: its certificate lacks the name {MASTER_NAME}")]
struct NotAMaster;

/// Verifies that a server's certificate is a master's. The handshake still sends the dialled host name, because a load balancer may route
/// by it.
#[derive(Debug)]
pub(super) struct MasterVerifier(pub CaVerifier);

impl ServerCertVerifier for MasterVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let name = ServerName::try_from(MASTER_NAME).expect("it is a DNS name");
        let verified = self.0.verify_server_cert(own, intermediates, &name, ocsp_response, now);
        verified.map_err(|error| match error {
            Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => Error::Other(OtherError(Arc::new(NotAMaster))),
            other => other,
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;
    use crate::config::Pem;

    #[test]
    fn server_is_accepted_only_with_a_masters_certificate_whatever_name_was_dialled() {
        let [own, foreign] = ["own", "foreign"].map(|name| {
            let mut params = CertificateParams::new([name.to_owned()]).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
        });
        let verifier = super::super::master_verifier(&Pem::Inline(own.pem())).unwrap();
        let dialled = ServerName::try_from("balancer.example").unwrap();
        for (ca, name, error) in [
            (&own, MASTER_NAME, None),
            (&own, "balancer.example", Some("is no master")),
            (&foreign, MASTER_NAME, Some("invalid peer certificate")),
        ] {
            let params = CertificateParams::new([name.to_owned()]).unwrap();
            let certificate = params.signed_by(&KeyPair::generate().unwrap(), ca).unwrap();
            let verified = verifier.verify_server_cert(certificate.der(), &[], &dialled, &[], UnixTime::now());
            let found = verified.err().map(|error| error.to_string());
            assert_eq!(found.is_some(), error.is_some(), "{name}: {found:?}");
            assert!(found.unwrap_or_default().contains(error.unwrap_or_default()));
        }
    }
}
