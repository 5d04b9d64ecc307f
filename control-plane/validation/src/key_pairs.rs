//! Checks that a certificate and a private key belong together, with the error messages of Go's TLS library.

use rustls::SignatureAlgorithm;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use x509_parser::pem::Pem;

const CERTIFICATE: &str = "CERTIFICATE";
const KEY: &str = "PRIVATE KEY";

/// Returns the error for a PEM certificate and key that do not form a valid pair. More certificates may follow the first.
pub(super) fn key_pair_error(certificate: &[u8], key: &[u8]) -> Option<String> {
    let (certificate, key) = match (find_certificate(certificate), find_key(key)) {
        (Ok(certificate), Ok(key)) => (certificate, key),
        (Err(why), _) | (_, Err(why)) => return Some(why),
    };
    let Ok(certificate) = certificate.parse_x509() else {
        return Some("x509: malformed certificate".to_owned());
    };
    let key = PrivateKeyDer::try_from(&*key.contents).ok();
    let Some(key) = key.and_then(|key| any_supported_type(&key).ok()) else {
        return Some("tls: failed to parse private key".to_owned());
    };
    let public = certificate.public_key();
    let algorithm = match &*public.algorithm.algorithm.to_id_string() {
        "1.2.840.113549.1.1.1" => SignatureAlgorithm::RSA,
        "1.2.840.10045.2.1" => SignatureAlgorithm::ECDSA,
        "1.3.101.112" => SignatureAlgorithm::ED25519,
        _ => return Some("tls: unknown public key algorithm".to_owned()),
    };
    if key.algorithm() != algorithm {
        return Some("tls: private key type does not match public key type".to_owned());
    }
    let is_same = key.public_key().is_none_or(|own| own.as_ref() == public.raw);
    (!is_same).then(|| "tls: private key does not match public key".to_owned())
}

/// Returns the first PEM block whose label is accepted by `fits`. If there is none, the error lists the labels of all blocks.
fn find(pem: &[u8], fits: impl Fn(&str) -> bool) -> Result<Pem, Vec<String>> {
    let mut passed = Vec::new();
    for block in Pem::iter_from_buffer(pem).map_while(Result::ok) {
        if fits(&block.label) {
            return Ok(block);
        }
        passed.push(block.label);
    }
    Err(passed)
}

fn find_certificate(pem: &[u8]) -> Result<Pem, String> {
    find(pem, |label| label == CERTIFICATE).map_err(|passed| match &passed[..] {
        [] => "tls: failed to find any PEM data in certificate input".to_owned(),
        [only] if only.ends_with(KEY) => {
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have \
             been switched"
                .to_owned()
        }
        others => {
            let others = others.join(" ");
            format!(
                "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the \
                 following types: [{others}]"
            )
        }
    })
}

fn find_key(pem: &[u8]) -> Result<Pem, String> {
    let is_key = |label: &str| label == KEY || label.ends_with(" PRIVATE KEY");
    find(pem, is_key).map_err(|passed| match &passed[..] {
        [] => "tls: failed to find any PEM data in key input".to_owned(),
        [only] if only == CERTIFICATE => {
            "tls: found a certificate rather than a key in the PEM for the private key".to_owned()
        }
        others => {
            let others = others.join(" ");
            format!(
                "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM blocks of \
                 the following types: [{others}]"
            )
        }
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertifiedKey, generate_simple_self_signed};

    use super::*;

    #[test]
    fn key_pair_error_messages_match_those_of_go_crypto_tls() {
        let pair = || {
            let CertifiedKey { cert, signing_key } = generate_simple_self_signed(vec!["a".to_owned()]).unwrap();
            (cert.pem(), signing_key.serialize_pem())
        };
        let (certificate, key) = pair();
        let (other, _) = pair();
        for (certificate, key, expected) in [
            (&*certificate, &*key, ""),
            (&other, &key, "tls: private key does not match public key"),
            ("x", &key, "tls: failed to find any PEM data in certificate input"),
            (&certificate, "", "tls: failed to find any PEM data in key input"),
            (&certificate, &certificate, "tls: found a certificate rather than a key in the PEM for the private key"),
        ] {
            let problem = key_pair_error(certificate.as_bytes(), key.as_bytes());
            assert_eq!(problem.unwrap_or_default(), expected);
        }
    }
}
