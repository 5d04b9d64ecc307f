//! Checks and creates the CAs and the service-account key that masters share, as PEM texts. It does no I/O.

use std::time::SystemTime;

use rcgen::KeyPair;

use super::authority::{Authority, end_of, unix_seconds};
use super::profile::{self, Profile};
use super::{KeyPairPem, PkiError, TokenKeys};

/// Returns whether the first of the certificates is that of a CA, and has this key.
pub fn is_authority(ca: &KeyPairPem) -> bool {
    Authority::parse(ca, String::new()).is_ok()
}

/// Returns whether `pem` is a private key that can sign service-account tokens.
pub fn is_token_key(pem: &str) -> bool {
    TokenKeys::from_pems(&[pem]).is_ok_and(|keys| keys.sign(&serde_json::json!({})).is_ok())
}

/// Returns the expiry of the first certificate in `pem`, in seconds since 1970. Only its end dates a CA, because all begin in 1970.
pub fn expiry(pem: &str) -> Option<u64> {
    end_of(pem)
}

pub fn new_authority(common_name: &str) -> Result<KeyPairPem, PkiError> {
    let issue = |source| PkiError::Issue { name: common_name.into(), source };
    let key = KeyPair::generate().map_err(issue)?;
    let params = profile::authority(common_name, unix_seconds(SystemTime::now()));
    Ok(KeyPairPem { certificate: params.self_signed(&key).map_err(issue)?.pem(), key: key.serialize_pem() })
}

/// Returns a new service-account key and its public key.
pub fn new_token_key() -> Result<[String; 2], PkiError> {
    let key = KeyPair::generate().map_err(|source| PkiError::Issue { name: "sa".into(), source })?;
    Ok([key.serialize_pem(), key.public_key_pem()])
}

/// Issues a certificate with which a command calls the members of the store. `ca` is the members' CA.
pub fn peer_client(ca: &KeyPairPem) -> Result<KeyPairPem, PkiError> {
    let authority = Authority::parse(ca, String::new());
    let authority =
        authority.map_err(|why| PkiError::Unusable { path: "peer-ca.crt".into(), reason: why.to_string() })?;
    let issued = authority.issue(&Profile::store_client(), unix_seconds(SystemTime::now()));
    issued.map_err(|source| PkiError::Issue { name: "peer".into(), source })
}
