//! The components of the API server that all requests share, assembled once.

use std::sync::Arc;

use admission::{Admission, WebhookServers};
use auth::{Authenticator, Authorizer, Impersonation};
use dialer::Dialer;
use flow_control::FlowControl;
use health::{FailureStreak, Health};
use tokio_util::sync::CancellationToken;

use crate::aggregator::Aggregator;
use crate::audit::Auditor;
use crate::endpoints::heavy::HeavyWork;
use crate::handlers::Settings;
use crate::handlers::extension::{Extension, VirtualResource};
use crate::handlers::resource_metrics::Scraper;
use crate::handlers::verbs::UnchangedApplies;
use crate::metrics::Metrics;
use crate::registry::snapshot::Registry;
use crate::storage::cache::Caches;
use crate::storage::encryption::EncryptedStore;
use crate::storage::event_ttl::EventLeases;
use crate::storage::store::Store;

/// The state and components that the API server's request handlers share: everything except the network listeners.
pub(crate) struct Core {
    pub store: Arc<dyn Store>,
    pub caches: Arc<Caches>,
    /// The registry of the resources that are currently served. Two lookups may see different snapshots.
    pub registry: Arc<Registry>,
    pub authenticator: Arc<dyn Authenticator>,
    pub authorizer: Arc<dyn Authorizer>,
    pub impersonation: Arc<dyn Impersonation>,
    /// The admission plugins, in the order in which they run.
    pub plugins: Vec<Arc<dyn Admission>>,
    pub virtual_resources: Vec<Arc<dyn VirtualResource>>,
    pub scraper: Scraper,
    pub flow: FlowControl,
    pub heavy: HeavyWork,
    pub metrics: Metrics,
    pub settings: Settings,
    /// Paths that serve a fixed document.
    pub documents: Vec<(&'static str, crate::handlers::Document)>,
    /// The extensions, each of which serves additional URL paths with its own handler.
    pub extensions: Vec<Arc<dyn Extension>>,
    /// The checks of this master, which `/readyz` shows.
    pub health: Health,
    pub failed_writes: FailureStreak,
    pub event_leases: EventLeases,
    pub unchanged_applies: UnchangedApplies,
    pub audit: Option<Auditor>,
    /// The store as an `EncryptedStore`, if Secrets are encrypted at rest. The field `store` then refers to the same store.
    pub encryption: Option<EncryptedStore>,
    /// The TLS configuration for connections to nodes' agents.
    pub kubelet_tls: Option<Arc<rustls::ClientConfig>>,
    /// Tracks the APIs that aggregated API servers serve.
    pub aggregator: Arc<Aggregator>,
    /// Dials pods, agents and Services.
    pub dialer: Arc<Dialer>,
    /// The clients of the conversion webhooks for custom resources.
    pub webhooks: WebhookServers,
    /// Cancelled when a shutdown begins. It ends the listener and the watches.
    pub stop: CancellationToken,
    /// A token that is cancelled during shutdown, once the last request has been answered. It stops the tasks that requests rely on, such
    /// as the feed of the watch caches and the tunnels to webhooks.
    pub drained: CancellationToken,
}

impl Core {
    /// Whether a shutdown has begun.
    pub fn stopping(&self) -> bool {
        self.stop.is_cancelled()
    }
}
