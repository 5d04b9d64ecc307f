//! The cryptography of Xebec's TLS clients, whose order of cipher suites its servers follow.
//!
//! Upstream: Go's `crypto/tls/cipher_suites.go`.

use std::sync::Arc;

use rustls::CipherSuite;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, aws_lc_rs};

const CHACHA20: [CipherSuite; 3] = [
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// Returns rustls' default provider. On a processor without AES instructions, such as that of a Raspberry Pi 4, it prefers `ChaCha20`,
/// which is faster there.
pub fn provider() -> CryptoProvider {
    #[cfg(target_arch = "aarch64")]
    let has_aes = std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(target_arch = "x86_64")]
    let has_aes = std::arch::is_x86_feature_detected!("aes");
    #[cfg(not(any(target_arch = "aarch64", target_arch = "x86_64")))]
    let has_aes = false;
    for_processor(has_aes)
}

fn for_processor(has_aes: bool) -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    if !has_aes {
        provider.cipher_suites.sort_by_key(|suite| !CHACHA20.contains(&suite.suite()));
    }
    provider
}

/// Builds a TLS client configuration that uses `verifier` and presents no client certificate.
pub(crate) fn client_config(verifier: Arc<dyn ServerCertVerifier>) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chacha20_comes_first_only_without_aes_instructions() {
        let (with, without) = (for_processor(true).cipher_suites, for_processor(false).cipher_suites);
        assert_eq!(with[0].suite(), CipherSuite::TLS13_AES_256_GCM_SHA384);
        assert_eq!(without[0].suite(), CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
        assert_eq!(with.len(), without.len());
    }
}
