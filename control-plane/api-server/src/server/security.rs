//! Where the parts of security meet: authentication, authorization, admission and the review kinds, made from the
//! cluster's certificates and the caches; and what of it the cluster keeps as objects.
//!
//! Upstream: `pkg/kubeapiserver`.

mod objects;

use std::sync::Arc;

use admission::{AdmissionContext, DefaultTolerations, WebhookServers, admission_plugins};
use api_client::Client;
use auth::{Authentication, Authorization, ServiceAccountTokens, TokenConfig};
use pki::{ClientTrust, Pki, PkiError, TokenKeys};

use crate::controllers::bootstrap::itself;
use crate::handlers::Document;
use crate::handlers::extension::VirtualResource;
use crate::handlers::reviews::review_resources;
use crate::handlers::token_requests::TokenRequests;
use crate::server::config::{Inside, Security};

pub use objects::ensure_security_objects;

/// The cluster's security settings.
#[derive(Clone, Debug)]
pub struct SecurityConfig {
    /// `cluster.local` unless configured.
    pub cluster_domain: String,
    /// `https://HOST:PORT` under which clients reach this server.
    pub server_url: String,
    /// Whether requests without credentials reach authorization (which lets them see health, version and cluster-info).
    pub anonymous: bool,
    pub default_tolerations: DefaultTolerations,
}

/// All that is needed to build authentication, authorization and admission once there are caches to read.
pub struct SecurityParts {
    trust: ClientTrust,
    keys: TokenKeys,
    front_proxy: Arc<dyn rustls::client::ResolvesClientCert>,
    config: SecurityConfig,
}

impl SecurityParts {
    /// # Errors
    /// When a key or certificate cannot be used.
    pub fn new(pki: &Pki, config: SecurityConfig) -> Result<Self, PkiError> {
        Ok(Self {
            trust: pki.client_trust()?,
            keys: pki.token_keys(),
            front_proxy: pki.front_proxy_identity(),
            config,
        })
    }

    /// The documents by which others verify this cluster's tokens: path and JSON.
    pub fn openid_documents(&self) -> [(&'static str, Document); 2] {
        let (config, keys) = (self.token_config(), self.keys.clone());
        let published = self.keys.clone();
        [
            (
                "/.well-known/openid-configuration",
                Box::new(move || config.openid_configuration(&keys)),
            ),
            (
                "/openid/v1/jwks",
                Box::new(move || TokenConfig::key_set(&published)),
            ),
        ]
    }

    fn token_config(&self) -> TokenConfig {
        let issuer = format!(
            "https://kubernetes.default.svc.{}",
            self.config.cluster_domain
        );
        let jwks_uri = format!("{}/openid/v1/jwks", self.config.server_url);
        TokenConfig {
            audiences: vec![issuer.clone()],
            issuer,
            jwks_uri,
        }
    }

    /// Builds security on top of the caches.
    pub fn build(self, inside: Inside) -> Security {
        let default_tolerations = self.config.default_tolerations;
        let reader = inside.reader;
        let tokens = ServiceAccountTokens::new(self.token_config(), self.keys, reader.clone());
        tokens.track_legacy_tokens(Client::new(inside.backend, itself()));
        let authorization = Authorization::new(reader.clone());
        let authentication = Authentication::new(
            self.trust,
            tokens.clone(),
            reader.clone(),
            self.config.anonymous,
        );
        let context = AdmissionContext {
            webhook_servers: Arc::new(WebhookServers::new(inside.dialer)),
            interfaces: inside.interfaces,
            metrics: inside.admission_metrics,
            reader,
            authorization: authorization.clone(),
            default_tolerations,
        };
        let requests = TokenRequests(tokens);
        let mut virtual_resources: Vec<Arc<dyn VirtualResource>> = vec![Arc::new(requests)];
        virtual_resources.extend(review_resources(&authentication, &authorization));
        Security {
            authenticator: Arc::new(authentication),
            impersonation: Arc::new(authorization.clone()),
            authorizer: Arc::new(authorization),
            admission: admission_plugins(&context),
            virtual_resources,
            front_proxy: Some(self.front_proxy),
        }
    }
}

#[cfg(test)]
mod tests;
