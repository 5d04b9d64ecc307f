//! Generates a pod's private key, and an empty PKCS #10 request that proves possession of the key.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, RsaKeySize};

use crate::error::CertificateError;

pub(super) struct Key {
    /// The private key in PKCS #8 format, encoded as PEM.
    pub(super) pem: String,
    /// A PKCS #10 certificate signing request without a subject, in DER. Its only purpose is to prove possession of the private key.
    pub(super) stub_request: Vec<u8>,
}

/// Generates the private key for a pod certificate. `key_type` is the `keyType` of the projected volume's source, such as `RSA3072`.
/// Generating an RSA key can take seconds.
pub(super) fn generate(key_type: &str) -> Result<Key, CertificateError> {
    let pair = match key_type {
        "RSA3072" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_3072),
        "RSA4096" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_4096),
        "ECDSAP256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
        "ECDSAP384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384),
        "ECDSAP521" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512),
        "ED25519" => ed25519(),
        other => return Err(CertificateError::KeyType(other.to_owned())),
    }?;
    let mut empty = CertificateParams::default();
    empty.distinguished_name = DistinguishedName::new();
    Ok(Key { pem: pair.serialize_pem(), stub_request: empty.serialize_request(&pair)?.der().to_vec() })
}

/// Generates an Ed25519 key in version 1 of PKCS #8, as Go does. rcgen would use version 2, which OpenSSL 3.0 cannot read.
fn ed25519() -> Result<KeyPair, rcgen::Error> {
    let document = Ed25519KeyPair::generate_pkcs8v1(&SystemRandom::new());
    let document = document.map_err(|_| rcgen::Error::KeyGenerationUnavailable)?;
    KeyPair::from_pkcs8_der_and_sign_algo(&document.as_ref().into(), &rcgen::PKCS_ED25519)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_request_generated_for_each_key_type_contains_the_public_key() {
        for key_type in ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"] {
            let key = generate(key_type).unwrap();
            let pair = KeyPair::from_pem(&key.pem).unwrap();
            let public = pair.public_key_raw();
            assert!(key.stub_request.windows(public.len()).any(|part| part == public), "{key_type}");
        }
        assert!(matches!(generate("DSA"), Err(CertificateError::KeyType(_))));
    }
}
