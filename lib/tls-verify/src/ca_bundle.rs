//! Verifies servers by a PEM bundle of CAs, or by the system's, and accepts what Go's clients accept.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use crate::ca_leaf::CaLeaf;

/// There is no CA to verify by. The texts are Go's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaBundleError {
    #[error("tls: failed to verify certificate: x509: certificate signed by unknown authority")]
    NoSystemRoots,
    #[error("unable to load root certificates: unable to parse bytes as PEM block")]
    NoCertificate,
}

/// The system's CAs.
static SYSTEM: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "failed to read some of the system's CA certificates");
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    Arc::new(roots)
});

/// Accepts the certificates that the CAs of a bundle have signed.
///
/// A certificate that is in the bundle itself is accepted even if it is a CA's: many servers are set up with one
/// self-signed certificate, and Go's clients take it.
#[derive(Debug)]
pub struct CaVerifier {
    chain: Arc<WebPkiServerVerifier>,
    certificates: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl CaVerifier {
    /// An empty bundle means the system's CAs.
    ///
    /// # Errors
    /// If there is no usable CA certificate.
    pub fn new(bundle: &[u8]) -> Result<Self, CaBundleError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(bundle).flatten().collect();
        let roots = match bundle.is_empty() {
            true => SYSTEM.clone(),
            false => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(certificates.iter().cloned());
                Arc::new(roots)
            }
        };
        let chain =
            WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let chain = chain.map_err(|_| match bundle.is_empty() {
            true => CaBundleError::NoSystemRoots,
            false => CaBundleError::NoCertificate,
        })?;
        Ok(Self {
            chain,
            certificates,
            roots,
            provider,
        })
    }

    /// Whether it is one of the bundle itself, for that name and now.
    fn is_in_bundle(
        &self,
        certificate: &CertificateDer<'_>,
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> bool {
        let fits = || {
            let parsed = ParsedCertificate::try_from(certificate).ok()?;
            verify_server_name(&parsed, name).ok()?;
            let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
            let now = ASN1Time::from_timestamp(i64::try_from(now.as_secs()).ok()?).ok()?;
            parsed.validity().is_valid_at(now).then_some(())
        };
        self.certificates.iter().any(|own| own == certificate) && fits().is_some()
    }
}

impl ServerCertVerifier for CaVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.chain.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match verified {
            Err(_) if self.is_in_bundle(end_entity, server_name, now) => {
                Ok(ServerCertVerified::assertion())
            }
            Err(error) => {
                let leaf = CaLeaf::of(end_entity).ok_or(error)?;
                let algorithms = self.provider.signature_verification_algorithms.all;
                leaf.verify(&self.roots, intermediates, server_name, now, algorithms)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    };

    use super::*;

    #[test]
    fn a_server_certificate_with_ca_true_passes_every_other_check() {
        let params = |name: &str| {
            let mut params = CertificateParams::new(vec![name.to_owned()]).expect("a name");
            params
                .distinguished_name
                .push(rcgen::DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let key = || KeyPair::generate().expect("key");
        let ca_key = key();
        let bundle = params("ca").self_signed(&ca_key).expect("a CA").pem();
        let (ca, impostor) = (
            Issuer::new(params("ca"), ca_key),
            Issuer::new(params("ca"), key()),
        );
        let verifier = CaVerifier::new(bundle.as_bytes()).expect("a bundle");
        let accepts = |params: CertificateParams, issuer: &Issuer<'_, KeyPair>| {
            let certificate = params.signed_by(&key(), issuer).expect("signed");
            let name = ServerName::try_from("hook").expect("a name");
            let verified =
                verifier.verify_server_cert(certificate.der(), &[], &name, &[], UnixTime::now());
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
    fn a_certificate_of_the_bundle_is_good_for_its_names() {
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
