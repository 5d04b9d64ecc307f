//! Makes normalized copies of certificates, so that webpki accepts a copy wherever Go's X.509 verifier accepts the original.
//!
//! A copy has X.509 version 3, and lacks the extensions that Go treats differently from webpki. The issuer's signature is verified over the
//! original. webpki makes every other check (path, validity, name constraints) on the copy.

use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use x509_parser::asn1_rs::{Any, FromDer};

const SEQUENCE: u8 = 0x30;
/// The DER tag of the `version` field of a `TBSCertificate`.
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const VERSION_3: &[u8] = &[VERSION, 3, 0x02, 1, 2];

/// The last number of the OID of an X.509 extension, which follows the prefix 2.5.29.
pub(super) type ExtensionId = u8;
pub(super) const BASIC_CONSTRAINTS: ExtensionId = 19;
pub(super) const CERTIFICATE_POLICIES: ExtensionId = 32;
pub(super) const EXTENDED_KEY_USAGE: ExtensionId = 37;

/// A copy of a certificate, normalized so that webpki accepts it whenever Go's certificate verification accepts the original.
#[derive(Debug)]
pub(super) struct Normalized<'a> {
    pub(super) copy: CertificateDer<'static>,
    /// The part of the original certificate that the issuer has signed.
    signed: &'a [u8],
    signed_copy: Vec<u8>,
}

/// Splits a constructed DER value into the encodings of its members.
fn members(der: &[u8]) -> Option<Vec<&[u8]>> {
    let ([], outer) = Any::from_der(der).ok()? else {
        return None;
    };
    let (mut rest, mut members) = (outer.data, Vec::new());
    while !rest.is_empty() {
        let (behind, _) = Any::from_der(rest).ok()?;
        members.push(&rest[..rest.len() - behind.len()]);
        rest = behind;
    }
    Some(members)
}

fn encode(tag: u8, members: &[&[u8]]) -> Vec<u8> {
    let content = members.concat();
    let length = content.len().to_be_bytes();
    let length = match content.len() {
        0..0x80 => vec![length[length.len() - 1]],
        long => {
            let digits = &length[long.leading_zeros() as usize / 8..];
            [&[0x80 | digits.len() as u8], digits].concat()
        }
    };
    [&[tag], &length[..], &content].concat()
}

impl<'a> Normalized<'a> {
    /// Copies an X.509 certificate into a form that webpki accepts, leaving out the extensions in `without`. Returns `None` if `original`
    /// is not a certificate.
    pub(super) fn new(original: &'a [u8], without: &[ExtensionId]) -> Option<Self> {
        let [signed, algorithm, signature] = members(original)?[..] else {
            return None;
        };
        if original[0] != SEQUENCE {
            return None;
        }
        let mut fields = members(signed)?;
        let extensions = fields.pop_if(|field| field[0] == EXTENSIONS);
        if fields.first()?[0] != VERSION && extensions.is_none() {
            fields.insert(0, VERSION_3);
        }
        let mut kept = match extensions {
            Some(extensions) => members(members(extensions)?.first()?)?,
            None => Vec::new(),
        };
        kept.retain(|extension| {
            let oid = members(extension).and_then(|parts| parts.first().copied());
            !matches!(oid, Some([0x06, 3, 0x55, 0x1d, id]) if without.contains(id))
        });
        let extensions = encode(EXTENSIONS, &[&encode(SEQUENCE, &kept)]);
        if !kept.is_empty() {
            fields.push(&extensions);
        }
        let signed_copy = encode(SEQUENCE, &fields);
        Some(Self { copy: encode(SEQUENCE, &[&signed_copy, algorithm, signature]).into(), signed, signed_copy })
    }
}

/// Returns the certificate in a form from which webpki can parse the key, which is all that verifying a handshake's signature needs.
pub(super) fn with_parsable_key<'a>(certificate: &'a CertificateDer<'a>) -> CertificateDer<'a> {
    let all = Vec::from_iter(0..=ExtensionId::MAX);
    let normalized = Normalized::new(certificate, &all);
    normalized.map_or_else(|| CertificateDer::from(&certificate[..]), |normalized| normalized.copy)
}

/// A wrapper around a signature verification algorithm. webpki checks normalized copies of certificates, whose bytes differ from those that
/// the issuer signed. When it is asked to verify such a copy, this wrapper verifies the signature over the original certificate instead.
#[derive(Debug)]
pub(super) struct OverOriginals<'a> {
    pub(super) algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub(super) certificates: &'a [Normalized<'a>],
}

impl SignatureVerificationAlgorithm for OverOriginals<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let mut certificates = self.certificates.iter();
        let certificate = certificates.find(|certificate| certificate.signed_copy == message);
        self.algorithm.verify_signature(key, certificate.ok_or(InvalidSignature)?.signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
