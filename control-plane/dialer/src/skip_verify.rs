//! TLS for connections to pods. Like upstream's proxy, it does not verify their certificates.

use std::sync::{Arc, LazyLock};

use rustls::ClientConfig;
use tls_verify::SkipVerify;

static SKIP_VERIFY: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
    let mut config = SkipVerify::certificate().client_config();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Arc::new(config)
});

/// Returns a TLS configuration that accepts any server certificate and presents no client certificate.
pub fn skip_verify_config() -> Arc<ClientConfig> {
    SKIP_VERIFY.clone()
}
