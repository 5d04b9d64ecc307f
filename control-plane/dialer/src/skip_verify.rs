//! TLS to pods: their certificates are their own matter, so none is refused, as upstream's proxy does it.

use std::sync::{Arc, LazyLock};

use rustls::ClientConfig;
use tls_verify::SkipVerify;

static SKIP_VERIFY: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
    let mut config = SkipVerify::certificate().client_config();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Arc::new(config)
});

/// Accepts any certificate and presents none.
pub fn skip_verify_config() -> Arc<ClientConfig> {
    SKIP_VERIFY.clone()
}
