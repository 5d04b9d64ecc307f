//! What every request needs: the parts of the API server, put together once.

use std::sync::Arc;

use health::Health;
use tokio_util::sync::CancellationToken;

use crate::aggregation::Aggregation;
use crate::audit::Auditor;
use crate::cache::Caches;
use crate::config::Settings;
use crate::encryption::SealedStore;
use crate::figures::Figures;
use crate::flow::FlowControl;
use crate::heavy::HeavyWork;
use crate::identity::{Authenticator, Authorizer, Impersonation};
use crate::metrics::Metrics;
use crate::plugin::{Admission, Extension, VirtualResource};
use crate::reach::Reach;
use crate::served::Serving;
use crate::store::Store;
use crate::ttl::EventLeases;
use crate::webhook::WebhookServers;

/// The API server without its listeners.
pub(crate) struct Core {
    pub store: Arc<dyn Store>,
    pub caches: Arc<Caches>,
    /// What is served at this moment: whoever asks twice is prepared for two answers.
    pub serving: Arc<Serving>,
    pub authenticator: Arc<dyn Authenticator>,
    pub authorizer: Arc<dyn Authorizer>,
    pub impersonation: Arc<dyn Impersonation>,
    /// In the order in which they run.
    pub plugins: Vec<Arc<dyn Admission>>,
    pub virtual_resources: Vec<Arc<dyn VirtualResource>>,
    pub figures: Figures,
    pub flow: FlowControl,
    pub heavy: HeavyWork,
    pub metrics: Metrics,
    pub settings: Settings,
    /// Paths that are answered with a fixed document.
    pub documents: Vec<(&'static str, crate::config::Document)>,
    /// Further paths that are answered by others.
    pub extensions: Vec<Arc<dyn Extension>>,
    /// The checks of this master, which `/readyz` shows.
    pub health: Health,
    pub event_leases: EventLeases,
    pub audit: Option<Auditor>,
    /// Where secrets are encrypted in the store: the same store as `store`.
    pub encryption: Option<SealedStore>,
    /// For connections to nodes' agents.
    pub kubelet_tls: Option<Arc<rustls::ClientConfig>>,
    /// What other servers serve.
    pub aggregation: Arc<Aggregation>,
    /// The ways to pods, agents and Services.
    pub reach: Arc<Reach>,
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
