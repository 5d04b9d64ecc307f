//! Builds authentication, authorization, admission and the handlers for kinds such as TokenReview, from the cluster's certificates and the
//! watch caches. Also maintains the default RBAC objects and the ConfigMaps that publish the cluster's CAs.
//!
//! Upstream: `pkg/kubeapiserver`.

mod objects;

use std::sync::Arc;

use admission::{AdmissionContext, AdmissionOptions, DefaultTolerations, WebhookServers, admission_plugins};
use api_client::{Client, User};
use auth::{
    Authentication, AuthenticationOptions, Authorization, AuthorizationConfiguration, ServiceAccountOptions,
    ServiceAccountTokens, TokenConfig,
};
use config_files::Reloadable;
use health::Health;
use pki::{ClientTrust, Pki, PkiError, TokenKeys};

use crate::handlers::Document;
use crate::handlers::extension::VirtualResource;
use crate::handlers::reviews::review_resources;
use crate::handlers::token_requests::TokenRequests;
use crate::server::config::{Inside, Security};

pub(super) use objects::ensure_default_roles;
pub use objects::ensure_security_objects;

/// The security options that an operator can configure. The default corresponds to a server without flags.
#[derive(Clone, Debug, Default)]
pub struct SecurityOptions {
    pub authentication: AuthenticationOptions,
    pub authorization: Reloadable<AuthorizationConfiguration>,
    pub service_accounts: ServiceAccountOptions,
    pub admission: AdmissionOptions,
}

impl SecurityOptions {
    /// Keeps reloading the authentication, authorization and admission configuration files and the token issuers' keys, and reports
    /// failures to `health`. Never returns.
    pub async fn maintain(&self, health: &Health) {
        tokio::join!(
            self.authentication.maintain(health),
            AuthorizationConfiguration::maintain(&self.authorization, health),
            self.admission.maintain(health)
        );
    }
}

/// The cluster's security settings.
#[derive(Clone, Debug)]
pub struct SecurityConfig {
    /// The cluster's DNS domain, `cluster.local` by default.
    pub cluster_domain: String,
    /// `https://HOST:PORT` under which clients reach this server.
    pub server_url: String,
    pub options: SecurityOptions,
    pub default_tolerations: DefaultTolerations,
}

/// The keys and settings from which authentication, authorization and admission are built once the watch caches are available.
pub struct SecurityParts {
    trust: ClientTrust,
    keys: TokenKeys,
    front_proxy: Arc<dyn rustls::client::ResolvesClientCert>,
    config: SecurityConfig,
}

impl SecurityParts {
    /// Loads the keys and certificates that security needs.
    ///
    /// # Errors
    ///
    /// Fails if a key or certificate is unusable.
    pub fn new(pki: &Pki, config: SecurityConfig) -> Result<Self, PkiError> {
        Ok(Self { trust: pki.client_trust()?, keys: pki.token_keys(), front_proxy: pki.front_proxy_identity(), config })
    }

    /// Returns the path and JSON of the OpenID documents with which other parties verify this cluster's tokens.
    pub fn openid_documents(&self) -> [(&'static str, Document); 2] {
        let (config, keys) = (self.token_config(), self.keys.clone());
        let (same, published) = (config.clone(), keys.clone());
        [
            ("/.well-known/openid-configuration", Box::new(move || config.openid_configuration(&keys))),
            ("/openid/v1/jwks", Box::new(move || same.key_set(&published))),
        ]
    }

    fn token_config(&self) -> TokenConfig {
        let issuer = format!("https://kubernetes.default.svc.{}", self.config.cluster_domain);
        TokenConfig::new(&issuer, &self.config.server_url, self.config.options.service_accounts.clone())
    }

    /// Builds authentication, authorization and admission on top of the caches.
    pub fn build(self, inside: Inside) -> Security {
        let default_tolerations = self.config.default_tolerations;
        let reader = inside.reader;
        let tokens = ServiceAccountTokens::new(self.token_config(), self.keys, reader.clone());
        tokens.track_legacy_tokens(Client::new(inside.backend, User::api_server()));
        let options = self.config.options;
        let authorization =
            Authorization::new(reader.clone(), inside.features).with_configuration(options.authorization);
        let authentication = Authentication::new(self.trust, tokens.clone(), reader.clone(), options.authentication);
        let context = AdmissionContext {
            webhook_servers: Arc::new(WebhookServers::new(inside.dialer, inside.features)),
            interfaces: inside.interfaces,
            reader,
            authorization: authorization.clone(),
            default_tolerations,
            options: options.admission,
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
