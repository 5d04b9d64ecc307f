//! What an API server is given: addresses, certificates, and its authenticator, authorizer and admission plugins.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/config.go`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use admission::{Admission, ObjectInterfaces};
use api_client::{Backend, ObjectReader};
use auth::{Authenticator, Authorizer, Impersonation};
use dialer::Dialer;
use health::Health;

use crate::audit::AuditConfig;
use crate::handlers::extension::{Extension, VirtualResource};
use crate::handlers::{Document, Settings};

/// What security is built from: reading without a request, and calling as a user.
#[derive(Clone)]
pub struct Inside {
    pub reader: Arc<dyn ObjectReader>,
    pub backend: Arc<dyn Backend>,
    pub interfaces: Arc<dyn ObjectInterfaces>,
    /// Dials webhooks.
    pub dialer: Arc<Dialer>,
}

/// Authentication, authorization, admission, and the handlers of kinds that are not stored.
pub struct Security {
    pub authenticator: Arc<dyn Authenticator>,
    pub authorizer: Arc<dyn Authorizer>,
    pub impersonation: Arc<dyn Impersonation>,
    /// In the order in which they run.
    pub admission: Vec<Arc<dyn Admission>>,
    pub virtual_resources: Vec<Arc<dyn VirtualResource>>,
    /// By what this server shows itself to those that serve aggregated APIs.
    pub front_proxy: Option<Arc<dyn rustls::client::ResolvesClientCert>>,
}

/// Everything that an API server is started with.
pub struct Config {
    /// Where to listen; no listener without it.
    pub listen: Option<SocketAddr>,
    /// Server certificates and how clients' are asked for; without it the listener speaks plain HTTP (tests).
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// For connections to nodes' agents; without it `logs` and `exec` are refused.
    pub kubelet_tls: Option<Arc<rustls::ClientConfig>>,
    pub settings: Settings,
    /// File of the root key that secrets in the store are encrypted under; without it they are plain (tests).
    pub encryption_key: Option<PathBuf>,
    /// The audit log; none without it.
    pub audit: Option<AuditConfig>,
    /// Paths that serve a document for everybody (OpenID discovery).
    pub documents: Vec<(&'static str, Document)>,
    /// Further paths with handlers of their own.
    pub extensions: Vec<Arc<dyn Extension>>,
    /// The checks of this master, which `/readyz` shows.
    pub health: Health,
    /// Builds security on top of the caches.
    pub security: Box<dyn FnOnce(Inside) -> Security + Send>,
}
