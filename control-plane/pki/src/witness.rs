//! Issues the peer certificate of a witness, a Raft voter that is not a master. A witness has no CA key, so it sends a certificate request,
//! and a master decides all contents of the certificate.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{CertificateParams, CertificateSigningRequestParams, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::authority::{end_of, parse, unix_seconds};
use super::profile::Profile;
use super::{Pki, PkiError};

/// A newly generated private key that has no certificate yet. It belongs to a witness, a Raft voter that is not a master.
pub struct WitnessKey {
    key: KeyPair,
    /// The certificate request for the key, as PKCS#10 in PEM.
    pub request: String,
}

impl WitnessKey {
    pub fn generate() -> Result<Self, PkiError> {
        let key = KeyPair::generate().map_err(failed)?;
        let request = CertificateParams::default().serialize_request(&key);
        let request = request.and_then(|request| request.pem()).map_err(failed)?;
        Ok(Self { key, request })
    }

    /// Joins the certificate and this key into one PEM text, so that one rename replaces both. Returns `None` if the certificate is for
    /// another key.
    pub fn with_certificate(&self, certificate: &str) -> Option<String> {
        let der = CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?;
        let leaf = parse(&der)?;
        let fits = leaf.public_key().subject_public_key.data.as_ref() == self.key.public_key_raw();
        fits.then(|| format!("{certificate}{}", self.key.serialize_pem()))
    }
}

/// Returns the expiry time of the first certificate in a PEM text.
pub fn not_after(pem: &str) -> Option<SystemTime> {
    Some(UNIX_EPOCH + Duration::from_secs(end_of(pem)?))
}

impl Pki {
    /// The CA of the store's members, in PEM.
    pub fn peer_ca_pem(&self) -> &str {
        let [peer_ca, _] = self.0.store.authorities();
        peer_ca.pem()
    }

    /// Signs a peer certificate for the witness at `address`, and returns it in PEM. Only the public key is taken from the certificate
    /// request.
    pub fn sign_witness(&self, request: &str, address: IpAddr, now: SystemTime) -> Result<String, PkiError> {
        let request = CertificateSigningRequestParams::from_pem(request);
        let mut request = request.map_err(|error| PkiError::Request(error.to_string()))?;
        request.params = Profile::witness(address).params(unix_seconds(now)).map_err(failed)?;
        let [peer_ca, _] = self.0.store.authorities();
        Ok(request.signed_by(peer_ca.issuer()).map_err(failed)?.pem())
    }
}

fn failed(source: rcgen::Error) -> PkiError {
    PkiError::Issue { name: "witness".to_owned(), source }
}
