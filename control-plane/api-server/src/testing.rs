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

/// Held by a test that exceeds the limit of evicted watch events, or that needs it not to be exceeded. All tests of a process share that
/// limit.
pub(crate) static EVICTED_EVENTS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
