//! The current state of the CA and the service-account keys, for display to users.

use rustls::pki_types::CertificateDer;
use serde::Serialize;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Pki;
use super::rotation::fingerprint;

/// The trusted CAs and service-account keys, as [`Pki::rotation`] reports them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RotationStatus {
    /// The trusted CAs, with the signing CA first.
    pub authorities: Vec<AuthorityStatus>,
    /// The trusted service-account keys, with the signing key first.
    pub service_account_keys: Vec<TokenKeyStatus>,
}

/// The status of one CA that the server trusts: its ID, whether it signs, and its expiry time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AuthorityStatus {
    /// The ID by which join tokens identify the CA: a prefix of the SHA-256 hash of its public key.
    pub id: String,
    /// The CA's state: `Active` if it signs, `Trusted` if it only verifies.
    pub state: &'static str,
    /// The CA's expiry time, in seconds since 1970.
    pub not_after: i64,
}

/// A key whose service-account tokens are trusted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenKeyStatus {
    /// The ID of a trusted service-account key: a prefix of the SHA-256 hash of its public key.
    pub id: String,
    pub state: &'static str,
}

pub(super) fn of(pki: &Pki) -> RotationStatus {
    let ca = pki.0.ca.load();
    let authorities = ca.trusted().iter().enumerate();
    let authorities = authorities.filter_map(|(at, der)| authority(at, der));
    let keys = pki.0.token_keys.public_keys();
    let keys = keys.iter().enumerate().map(|(at, public)| TokenKeyStatus { id: fingerprint(public), state: state(at) });
    RotationStatus { authorities: authorities.collect(), service_account_keys: keys.collect() }
}

fn authority(at: usize, der: &CertificateDer<'_>) -> Option<AuthorityStatus> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Some(AuthorityStatus {
        id: fingerprint(certificate.public_key().raw),
        state: state(at),
        not_after: certificate.validity().not_after.timestamp(),
    })
}

fn state(at: usize) -> &'static str {
    if at == 0 { "Active" } else { "Trusted" }
}
