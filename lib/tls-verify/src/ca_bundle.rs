//! Verifies server certificates against a PEM bundle of CAs, or against the system's CAs. It accepts the same certificates as Go's TLS
//! clients do.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::chain::{TrustedCas, Usage};
use crate::normalized::{CERTIFICATE_POLICIES, Normalized, with_parsable_key};

/// The error for a CA bundle without a usable CA. The messages match those of upstream Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaBundleError {
    #[error("tls: failed to verify certificate: x509: certificate signed by unknown authority")]
    NoSystemRoots,
    #[error("unable to load root certificates: unable to parse bytes as PEM block")]
    NoCertificate,
}

/// The system's CAs.
static SYSTEM: LazyLock<Arc<TrustedCas>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "failed to read some of the system's CA certificates");
    }
    Arc::new(TrustedCas::new(found.certs))
});

/// A verifier that accepts the server certificates that the CAs of a bundle have signed.
///
/// A server certificate that is itself in the bundle is accepted even if it is a CA certificate. Many servers are set up with one
/// self-signed certificate, and Go's TLS clients accept that.
#[derive(Debug)]
pub struct CaVerifier {
    cas: Arc<TrustedCas>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CaVerifier {
    /// Creates a verifier that trusts the CAs in a PEM bundle, or the system's CAs if the bundle is empty.
    ///
    /// # Errors
    ///
    /// Fails if there is no usable CA certificate.
    pub fn new(bundle: &[u8]) -> Result<Self, CaBundleError> {
        let (cas, if_empty) = if bundle.is_empty() {
            (SYSTEM.clone(), CaBundleError::NoSystemRoots)
        } else {
            let certificates = CertificateDer::pem_slice_iter(bundle).flatten();
            (Arc::new(TrustedCas::new(certificates)), CaBundleError::NoCertificate)
        };
        Self::of(cas).ok_or(if_empty)
    }

    /// Creates a verifier that trusts the system's CAs, and also those in a PEM bundle if there is one.
    ///
    /// # Errors
    ///
    /// Fails if the bundle has no usable CA certificate.
    pub fn with_system(bundle: Option<&[u8]>) -> Result<Self, CaBundleError> {
        let mut cas = SYSTEM.clone();
        if let Some(bundle) = bundle {
            let own = TrustedCas::new(CertificateDer::pem_slice_iter(bundle).flatten());
            if own.is_empty() {
                return Err(CaBundleError::NoCertificate);
            }
            cas = Arc::new(TrustedCas::new(own.certificates().chain(cas.certificates())));
        }
        Ok(Self { cas, algorithms: aws_lc_rs::default_provider().signature_verification_algorithms })
    }

    /// Builds a TLS client configuration that uses this verifier and presents no client certificate.
    pub fn client_config(self) -> ClientConfig {
        crate::provider::client_config(Arc::new(self))
    }

    /// Creates a verifier for the cluster's own CAs, whose [validity periods are ignored](TrustedCas::at_any_time).
    ///
    /// # Errors
    ///
    /// Fails if there is no usable CA certificate.
    pub fn of_cluster(cas: &[CertificateDer<'_>]) -> Result<Self, CaBundleError> {
        let cas = TrustedCas::new(cas.iter().cloned()).at_any_time();
        Self::of(Arc::new(cas)).ok_or(CaBundleError::NoCertificate)
    }

    fn of(cas: Arc<TrustedCas>) -> Option<Self> {
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
        (!cas.is_empty()).then_some(Self { cas, algorithms })
    }
}

impl ServerCertVerifier for CaVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.cas.verify(end_entity, intermediates, Usage::Server, now)?;
        let leaf = Normalized::new(end_entity, &[CERTIFICATE_POLICIES]);
        let leaf = leaf.ok_or(CertificateError::BadEncoding)?;
        verify_server_name(&ParsedCertificate::try_from(&leaf.copy)?, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, &with_parsable_key(certificate), signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, &with_parsable_key(certificate), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

    use super::*;

    #[test]
    fn a_server_certificate_with_ca_true_is_accepted_only_if_all_other_checks_pass() {
        let params = |name: &str| {
            let mut params = CertificateParams::new(vec![name.to_owned()]).expect("a name");
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let key = || KeyPair::generate().expect("key");
        let ca_key = key();
        let bundle = params("ca").self_signed(&ca_key).expect("a CA").pem();
        let (ca, impostor) = (Issuer::new(params("ca"), ca_key), Issuer::new(params("ca"), key()));
        let verifier = CaVerifier::new(bundle.as_bytes()).expect("a bundle");
        let accepts = |params: CertificateParams, issuer: &Issuer<'_, KeyPair>| {
            let certificate = params.signed_by(&key(), issuer).expect("signed");
            let name = ServerName::try_from("hook").expect("a name");
            let verified = verifier.verify_server_cert(certificate.der(), &[], &name, &[], UnixTime::now());
            verified.is_ok()
        };
        assert!(accepts(params("hook"), &ca));
        assert!(!accepts(params("hook"), &impostor));
        assert!(!accepts(params("other"), &ca));
        let (mut expired, mut for_clients) = (params("hook"), params("hook"));
        expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
        for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        assert!(!accepts(expired, &ca) && !accepts(for_clients, &ca));
    }

    #[test]
    fn server_certificate_that_is_itself_in_the_ca_bundle_is_accepted_only_for_its_own_names() {
        let mut params = CertificateParams::new(vec!["s.n.svc".to_owned()]).expect("a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let own = |params: &CertificateParams| {
            let key = KeyPair::generate().expect("key");
            params.self_signed(&key).expect("certificate")
        };
        let (known, unknown) = (own(&params), own(&params));
        let verifier = CaVerifier::new(known.pem().as_bytes()).expect("a bundle");
        let verify = |certificate: &CertificateDer<'_>, name: &str, seconds| {
            let name = ServerName::try_from(name.to_owned()).expect("a name");
            let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
            let verified = verifier.verify_server_cert(certificate, &[], &name, &[], now);
            verified.is_ok()
        };
        let today = UnixTime::now().as_secs();
        assert!(verify(known.der(), "s.n.svc", today));
        assert!(!verify(known.der(), "other.n.svc", today));
        assert!(!verify(known.der(), "s.n.svc", 1), "not valid yet");
        assert!(!verify(unknown.der(), "s.n.svc", today));
        assert!(CaVerifier::new(b"no PEM").is_err());
    }
}
