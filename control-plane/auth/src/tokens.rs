//! Service account tokens. This module issues bound tokens (`serviceaccounts/token`), verifies them, and builds the OpenID discovery
//! documents with which other parties can verify them.
//!
//! A token is valid while its signature and times are valid and the objects that it is bound to exist. This module knows nothing of HTTP.
//!
//! Upstream: `pkg/serviceaccount`.

mod bootstrap;
mod config;
mod legacy;
mod request;
mod verify;

use std::sync::Arc;

use api_client::ObjectReader;
use pki::TokenKeys;

pub(crate) use bootstrap::bootstrap_user;
pub use config::{ServiceAccountOptions, TokenConfig};
pub use legacy::LegacyToken;
pub use verify::TokenError;
pub(crate) use verify::{common_audiences, service_account_groups};

/// The service-account tokens of this cluster. Cheap to clone.
#[derive(Clone)]
pub struct ServiceAccountTokens(Arc<Shared>);

struct Shared {
    config: TokenConfig,
    keys: TokenKeys,
    reader: Arc<dyn ObjectReader>,
    usage: legacy::UsageTracker,
}

impl ServiceAccountTokens {
    pub fn new(config: TokenConfig, keys: TokenKeys, reader: Arc<dyn ObjectReader>) -> Self {
        Self(Arc::new(Shared { config, keys, reader, usage: legacy::UsageTracker::default() }))
    }

    /// The audiences that the API server accepts.
    pub(crate) fn accepted_audiences(&self) -> &[String] {
        &self.0.config.accepted_audiences
    }

    fn keys(&self) -> impl Iterator<Item = &TokenKeys> {
        self.0.config.keys(&self.0.keys)
    }
}

#[cfg(test)]
mod tests;
