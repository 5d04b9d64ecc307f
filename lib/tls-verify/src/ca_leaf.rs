//! Server certificates with `CA:TRUE`, which `openssl req -x509 -CA …` makes by default. Go accepts them, webpki does not.
//!
//! So that webpki still makes every other check (chain, validity, key usage, name constraints), it is shown a copy that says
//! `CA:FALSE`, and the issuer's signature is verified over the original.

use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::{FromDer, X509Certificate};

/// A certificate with `CA:TRUE`.
pub(super) struct CaLeaf<'a> {
    original: &'a [u8],
    copy: CertificateDer<'static>,
    /// The position of the part that the issuer signed, in both.
    signed: std::ops::Range<usize>,
}

impl<'a> CaLeaf<'a> {
    /// None for any other certificate.
    pub(super) fn of(original: &'a [u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(original).ok()?;
        let constraints = parsed.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS);
        let constraints = constraints.ok()??.value;
        // SEQUENCE { BOOLEAN TRUE, … }
        let [0x30, 0..0x80, 0x01, 0x01, 0xff, ..] = constraints else {
            return None;
        };
        let offset = |part: &[u8]| part.as_ptr().addr().checked_sub(original.as_ptr().addr());
        let mut copy = original.to_vec();
        *copy.get_mut(offset(constraints)? + 4)? = 0;
        let signed: &[u8] = parsed.tbs_certificate.as_ref();
        let start = offset(signed)?;
        Some(Self {
            original,
            copy: copy.into(),
            signed: start..start + signed.len(),
        })
    }

    pub(super) fn verify(
        &self,
        roots: &RootCertStore,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
        algorithms: &[&'static dyn SignatureVerificationAlgorithm],
    ) -> Result<(), rustls::Error> {
        let over_original = algorithms.iter().map(|algorithm| OverOriginal {
            algorithm: *algorithm,
            copy: &self.copy.as_ref()[self.signed.clone()],
            original: &self.original[self.signed.clone()],
        });
        let over_original: Vec<_> = over_original.collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            over_original.iter().map(|a| a as _).collect();
        let copy = ParsedCertificate::try_from(&self.copy)?;
        verify_server_cert_signed_by_trust_anchor(&copy, roots, intermediates, now, &algorithms)?;
        verify_server_name(&copy, name)
    }
}

/// Asked about the copy, it verifies the original.
#[derive(Debug)]
struct OverOriginal<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    copy: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = if message == self.copy {
            self.original
        } else {
            message
        };
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
