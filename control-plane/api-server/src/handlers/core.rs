//! What every request needs: the parts of the API server, put together once.

use std::sync::Arc;

use admission::{Admission, WebhookServers};
use auth::{Authenticator, Authorizer, Impersonation};
use dialer::Dialer;
use flow_control::FlowControl;
use health::Health;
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

/// The API server without its listeners.
pub(crate) struct Core {
    pub store: Arc<dyn Store>,
    pub caches: Arc<Caches>,
    /// What is served at this moment: two lookups may see different snapshots.
    pub registry: Arc<Registry>,
    pub authenticator: Arc<dyn Authenticator>,
    pub authorizer: Arc<dyn Authorizer>,
    pub impersonation: Arc<dyn Impersonation>,
    /// In the order in which they run.
    pub plugins: Vec<Arc<dyn Admission>>,
    pub virtual_resources: Vec<Arc<dyn VirtualResource>>,
    pub scraper: Scraper,
    pub flow: FlowControl,
    pub heavy: HeavyWork,
    pub metrics: Metrics,
    pub settings: Settings,
    /// Paths that serve a fixed document.
    pub documents: Vec<(&'static str, crate::handlers::Document)>,
    /// Further paths with handlers of their own.
    pub extensions: Vec<Arc<dyn Extension>>,
    /// The checks of this master, which `/readyz` shows.
    pub health: Health,
    pub event_leases: EventLeases,
    pub unchanged_applies: UnchangedApplies,
    pub audit: Option<Auditor>,
    /// Where secrets are encrypted in the store: the same store as `store`.
    pub encryption: Option<EncryptedStore>,
    /// For connections to nodes' agents.
    pub kubelet_tls: Option<Arc<rustls::ClientConfig>>,
    /// What other servers serve.
    pub aggregator: Arc<Aggregator>,
    /// Dials pods, agents and Services.
    pub dialer: Arc<Dialer>,
    /// Those who convert custom resources.
    pub webhooks: WebhookServers,
    /// A shutdown has begun: it ends the listener and the watches.
    pub stop: CancellationToken,
    /// The last request is answered: it ends what requests rely on, such as the caches' feed and the tunnels to webhooks.
    pub drained: CancellationToken,
}

impl Core {
    /// Whether a shutdown has begun.
    pub fn stopping(&self) -> bool {
        self.stop.is_cancelled()
    }
}
