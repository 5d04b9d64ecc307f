//! Verifies a chain of certificates by the rules of Go's `crypto/x509`.
//!
//! webpki builds the path and checks signatures, validity and name constraints. It keeps only the name, the key and the name
//! constraints of a trusted CA, and ignores key usages, so those checks are here.

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate, X509Version};

use crate::normalized::{BASIC_CONSTRAINTS, CERTIFICATE_POLICIES, EXTENDED_KEY_USAGE, Normalized, OverOriginals};

/// The purpose for which a peer's certificate must be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Server,
    Client,
}

/// The trusted CAs against which certificate chains are verified.
#[derive(Debug)]
pub struct TrustedCas {
    cas: Vec<Ca>,
    checks_validity: bool,
}

#[derive(Debug)]
struct Ca {
    der: CertificateDer<'static>,
    subject: Vec<u8>,
    /// A root store that contains only this CA.
    anchor: RootCertStore,
}

fn parse<'a>(der: &'a [u8]) -> Result<X509Certificate<'a>, CertificateError> {
    let parsed = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding);
    parsed.map(|(_, certificate)| certificate)
}

/// Checks that a certificate's extended key usage allows `usage`. Every certificate in a chain restricts the leaf in this way.
fn check_usage(certificate: &X509Certificate<'_>, usage: Usage) -> Result<(), CertificateError> {
    let permits = match certificate.extended_key_usage() {
        Ok(None) => true,
        Ok(Some(listed)) if usage == Usage::Server => listed.value.any || listed.value.server_auth,
        Ok(Some(listed)) => listed.value.any || listed.value.client_auth,
        Err(_) => false,
    };
    permits.then_some(()).ok_or(CertificateError::InvalidPurpose)
}

/// Returns whether a certificate may sign others. Only a version 1 certificate may do so without being marked as a CA.
fn may_sign(certificate: &X509Certificate<'_>) -> bool {
    let is_ca = certificate.is_ca() || certificate.version() == X509Version::V1;
    let usage = certificate.key_usage();
    is_ca && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

impl TrustedCas {
    /// Creates the set of trusted CAs, skipping certificates that cannot be parsed.
    pub fn new<'a>(cas: impl IntoIterator<Item = CertificateDer<'a>>) -> Self {
        let cas = cas.into_iter().filter_map(|der| {
            let (der, mut anchor) = (der.into_owned(), RootCertStore::empty());
            anchor.add(der.clone()).ok()?;
            let subject = parse(&der).ok()?.subject().as_raw().to_vec();
            Some(Ca { der, subject, anchor })
        });
        Self { cas: cas.collect(), checks_validity: true }
    }

    /// Ignores the validity period of the CAs, so that a wrong clock or an expired CA does not lock a cluster's administrators out.
    #[must_use]
    pub fn at_any_time(mut self) -> Self {
        self.checks_validity = false;
        self
    }

    pub fn is_empty(&self) -> bool {
        self.cas.is_empty()
    }

    /// Returns the subjects of the trusted CAs, which a TLS handshake sends so that clients can choose their certificate.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        Vec::from_iter(self.cas.iter().map(|ca| ca.subject.clone().into()))
    }

    pub(crate) fn certificates(&self) -> impl Iterator<Item = CertificateDer<'_>> {
        self.cas.iter().map(|ca| CertificateDer::from(ca.der.as_ref()))
    }

    fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.cas.iter().any(|ca| ca.der == *certificate)
    }

    /// Verifies everything about a chain except the leaf's names. A leaf that is itself trusted needs no issuer.
    ///
    /// # Errors
    ///
    /// Returns the reason why the chain is not trusted.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = parse(leaf)?;
        if self.contains(leaf) {
            return Ok(check_trusted(&parsed, usage, Some(now))?);
        }
        check_usage(&parsed, usage)?;
        let mut issuers = vec![parsed.issuer().as_raw().to_vec()];
        let copy = Normalized::new(leaf, &[EXTENDED_KEY_USAGE, CERTIFICATE_POLICIES, BASIC_CONSTRAINTS]);
        let mut chain = vec![copy.ok_or(CertificateError::BadEncoding)?];
        // A trusted CA that the peer sends along is no step of the path, and must not count against a path length.
        for der in intermediates.iter().filter(|der| !self.contains(der)) {
            if let Ok(parsed) = parse(der)
                && may_sign(&parsed)
                && check_usage(&parsed, usage).is_ok()
            {
                issuers.push(parsed.issuer().as_raw().to_vec());
                chain.extend(Normalized::new(der, &[EXTENDED_KEY_USAGE, CERTIFICATE_POLICIES]));
            }
        }
        let mut reason = Error::from(CertificateError::UnknownIssuer);
        for ca in self.cas.iter().filter(|ca| issuers.contains(&ca.subject)) {
            match self.verify_under(ca, &chain, usage, now) {
                Ok(()) => return Ok(()),
                Err(error) if is_of_another_ca(&reason) => reason = error,
                Err(_) => {}
            }
        }
        Err(reason)
    }

    fn verify_under(&self, ca: &Ca, chain: &[Normalized<'_>], usage: Usage, now: UnixTime) -> Result<(), Error> {
        let parsed = parse(&ca.der)?;
        if !may_sign(&parsed) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let constraints = parsed.basic_constraints().ok().flatten();
        let path_length = constraints.and_then(|constraints| constraints.value.path_len_constraint);
        // webpki does not show the path that it has built, so it gets no more intermediates than the CA allows.
        let intermediates = chain[1..].iter().take(path_length.map_or(usize::MAX, |length| length as usize));
        let intermediates: Vec<_> = intermediates.map(|certificate| certificate.copy.clone()).collect();
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms.all;
        let algorithms =
            algorithms.iter().map(|algorithm| OverOriginals { algorithm: *algorithm, certificates: chain });
        let algorithms: Vec<_> = algorithms.collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = algorithms.iter().map(|a| a as _).collect();
        // The copies have no extended key usage, so this also verifies clients.
        let leaf = ParsedCertificate::try_from(&chain[0].copy)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &ca.anchor, &intermediates, now, &algorithms)?;
        Ok(check_trusted(&parsed, usage, self.checks_validity.then_some(now))?)
    }
}

/// Returns whether the error only means that the CA that was tried did not sign the chain. Several CAs can have the same name, as in a
/// rotation, and the error to report is that of the CA that did sign it.
fn is_of_another_ca(error: &Error) -> bool {
    use CertificateError::{BadSignature, UnknownIssuer};
    matches!(error, Error::InvalidCertificate(UnknownIssuer | BadSignature))
}

/// Checks a certificate that is a trust anchor, for example its validity period and its critical extensions. webpki makes these checks only
/// on the other certificates of a chain.
fn check_trusted(
    certificate: &X509Certificate<'_>,
    usage: Usage,
    now: Option<UnixTime>,
) -> Result<(), CertificateError> {
    let validity = certificate.validity();
    match now.map(|now| i64::try_from(now.as_secs()).unwrap_or(i64::MAX)) {
        Some(now) if now < validity.not_before.timestamp() => {
            return Err(CertificateError::NotValidYet);
        }
        Some(now) if now > validity.not_after.timestamp() => return Err(CertificateError::Expired),
        _ => {}
    }
    let mut critical = certificate.extensions().iter().filter(|extension| extension.critical);
    if critical.any(|e| matches!(e.parsed_extension(), ParsedExtension::UnsupportedExtension { .. })) {
        Err(CertificateError::UnhandledCriticalExtension)
    } else {
        check_usage(certificate, usage)
    }
}

#[cfg(test)]
mod tests;
