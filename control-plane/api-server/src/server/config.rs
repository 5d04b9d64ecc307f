//! The configuration of an API server: addresses, certificates, authenticator, authorizer and admission plugins.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/config.go`.

use std::net::SocketAddr;
use std::sync::Arc;

use admission::{Admission, ObjectInterfaces};
use api_client::{Backend, ObjectReader};
use auth::{Authenticator, Authorizer, Impersonation};
use dialer::Dialer;
use features::Features;
use health::Health;

use crate::audit::AuditConfig;
use crate::handlers::extension::{Extension, VirtualResource};
use crate::handlers::{Document, Settings};
use crate::storage::encryption::RootKeys;

/// The server internals from which [`Security`] is built: a reader of the caches, and a backend that calls the API as a user.
#[derive(Clone)]
pub struct Inside {
    pub reader: Arc<dyn ObjectReader>,
    pub backend: Arc<dyn Backend>,
    pub interfaces: Arc<dyn ObjectInterfaces>,
    /// The dialer through which the API server connects to webhooks.
    pub dialer: Arc<Dialer>,
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
}

/// The API server's security components: authentication, authorization and admission. It also holds the handlers of the kinds that are not
/// stored.
pub struct Security {
    pub authenticator: Arc<dyn Authenticator>,
    pub authorizer: Arc<dyn Authorizer>,
    pub impersonation: Arc<dyn Impersonation>,
    /// The admission plugins, in the order in which they run.
    pub admission: Vec<Arc<dyn Admission>>,
    pub virtual_resources: Vec<Arc<dyn VirtualResource>>,
    /// The client certificate that this server presents to aggregated API servers.
    pub front_proxy: Option<Arc<dyn rustls::client::ResolvesClientCert>>,
}

/// Everything that an API server is started with.
pub struct Config {
    /// The address to listen on. With `None`, the server has no listener.
    pub listen: Option<SocketAddr>,
    /// The server certificates and the settings for client certificates. With `None`, the listener speaks plain HTTP (for tests).
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// The TLS configuration for connections to node agents. With `None`, `logs` and `exec` are rejected.
    pub kubelet_tls: Option<Arc<rustls::ClientConfig>>,
    pub settings: Settings,
    /// The root keys that encrypt Secrets in the store. With `None`, they are stored as plaintext (for tests).
    pub root_keys: Option<Arc<dyn RootKeys>>,
    /// The configuration of the audit log. `None` disables audit logging.
    pub audit: Option<AuditConfig>,
    /// The documents that are served to everybody, each with its URL path. They are the OpenID discovery documents.
    pub documents: Vec<(&'static str, Document)>,
    /// The extensions, which handle additional URL paths that the API server itself does not serve.
    pub extensions: Vec<Arc<dyn Extension>>,
    /// The checks of this master, which `/readyz` shows.
    pub health: Health,
    /// A function that builds authentication, authorization and admission. It is called once the watch caches exist.
    pub security: Box<dyn FnOnce(Inside) -> Security + Send>,
}
