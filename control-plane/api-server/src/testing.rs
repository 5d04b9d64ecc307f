//! Test fixtures: an authenticator and a whole server.

pub(crate) mod cluster;

use std::sync::Arc;

use api_client::fake::Objects;
use auth::{Authentication, ServiceAccountTokens, TokenConfig};

pub(crate) use cluster::pki;

/// Builds an `Authentication` for tests, with newly generated certificates and keys.
pub(crate) fn authentication(reader: Arc<Objects>) -> Authentication {
    let directory = tempfile::tempdir().expect("directory");
    let pki = pki(directory.path());
    let key = pki.token_keys();
    let config = TokenConfig::new("https://i", "", Default::default());
    let tokens = ServiceAccountTokens::new(config, key, reader.clone());
    Authentication::new(pki.client_trust().expect("trust"), tokens, reader, Default::default())
}
