//! Reads the service-account token keys of a PEM file as kube-apiserver does, and converts keys to the form that clients can read.
//!
//! Upstream: `staging/src/k8s.io/client-go/util/keyutil/key.go`.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use x509_parser::pem::Pem;

use crate::TokenKeys;

/// The number of bytes that encode to one 64-character line of PEM.
const BYTES_PER_LINE: usize = 48;

/// Returns each key in the PEM file `text`, re-encoded in a PEM form that [`TokenKeys`] reads. Private keys come first, and the public keys
/// of certificates last. Other PEM blocks are skipped. So are certificates with an unsupported key type, which a certificate chain may
/// contain.
pub fn keys_in_pem(text: &str) -> Vec<String> {
    let lines = Vec::from_iter(text.lines().map(str::trim)).join("\n");
    let mut blocks = Vec::from_iter(Pem::iter_from_buffer(lines.as_bytes()).flatten());
    blocks.sort_by_key(|block| !block.label.ends_with("PRIVATE KEY"));
    let keys = blocks.iter().filter(|block| block.label.ends_with(" KEY"));
    let keys = keys.map(|key| sec1_as_pkcs8(key).unwrap_or_else(|| encode(&key.label, &key.contents)));
    let certificates = blocks.iter().filter_map(|block| block.parse_x509().ok());
    let certified = certificates.map(|certificate| encode("PUBLIC KEY", certificate.public_key().raw));
    keys.chain(certified.filter(|key| TokenKeys::from_pems(&[key]).is_ok())).collect()
}

/// Converts a SEC1 EC private key, as `openssl ecparam -genkey` and Go write it, to PKCS #8.
fn sec1_as_pkcs8(key: &Pem) -> Option<String> {
    let pair = EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_FIXED_SIGNING, &key.contents).ok()?;
    Some(encode("PRIVATE KEY", pair.to_pkcs8v1().ok()?.as_ref()))
}

/// Converts a PKCS #8 P-256 key to SEC1, as k3s and kubeadm write it, or returns `None` for any other key. The Java client fabric8 reads
/// every PKCS #8 key as an RSA key.
pub(crate) fn pkcs8_as_sec1(text: &str) -> Option<String> {
    let key = Pem::iter_from_buffer(text.as_bytes()).next()?.ok()?;
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key.contents).ok()?;
    let der = pair.private_key().as_der().ok()?;
    Some(encode("EC PRIVATE KEY", der.as_ref()))
}

fn encode(label: &str, der: &[u8]) -> String {
    let lines = Vec::from_iter(der.chunks(BYTES_PER_LINE).map(|line| STANDARD.encode(line)));
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_verified_by_its_key_given_as_a_pem_certificate_public_key_or_private_key() {
        let made = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate");
        let key = made.signing_key;
        let sec1 = pkcs8_as_sec1(&key.serialize_pem()).expect("a P-256 key");
        let read = |text: &str| TokenKeys::from_pems(&keys_in_pem(text)).expect(text);
        let signer = read(&[made.cert.pem(), encode("EC PARAMETERS", b"x"), sec1].concat());
        let token = signer.sign(&serde_json::json!({})).expect("a token");
        for form in [made.cert.pem(), key.public_key_pem(), key.serialize_pem()] {
            assert!(read(&form).has_signed(&token), "{form}");
        }
    }

    #[test]
    fn signing_key_is_found_in_a_pem_file_that_starts_with_other_blocks() {
        let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("a key");
        let certificate = rcgen::CertificateParams::default().self_signed(&other).expect("a certificate");
        let key = rcgen::KeyPair::generate().expect("a key");
        let text = [certificate.pem(), key.public_key_pem(), key.serialize_pem()].concat();
        let keys = TokenKeys::from_pems(&keys_in_pem(&text)).expect("usable");
        assert!(keys.sign(&serde_json::json!({})).is_ok());
    }
}
