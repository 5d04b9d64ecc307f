//! The pools of connections to one webhook. With `WebhookRoundTripLoadBalancing`, each endpoint of a Service has a pool, and each call picks
//! an endpoint again. Otherwise an endpoint is picked only for a new connection, so that sequential calls all reach the same one.

use std::collections::HashMap;
use std::net::SocketAddr;

use bytes::Bytes;
use dialer::Connector;
use features::{Features, Gate};
use http_body_util::Full;
use hyper_util::client::legacy::Client;
use parking_lot::Mutex;

/// The maximum number of connection pools. When it is reached, all pools are dropped, which also frees those of endpoints that no longer
/// exist.
const POOLS_LIMIT: usize = 256;

pub(super) type HttpClient = Client<Connector, Full<Bytes>>;

pub(super) struct Pools {
    /// Whether calls are spread over the endpoints of a Service.
    balances: bool,
    connector: Connector,
    common: HttpClient,
    /// The connection pool for each endpoint of the webhook's Service, keyed by the endpoint's node name and address.
    by_endpoint: Mutex<HashMap<(String, SocketAddr), HttpClient>>,
}

impl Pools {
    pub(super) fn new(connector: Connector, features: Features) -> Self {
        let balances = features.enabled(Gate::WebhookRoundTripLoadBalancing);
        Self { balances, common: connector.clone().client(), connector, by_endpoint: Mutex::default() }
    }

    /// Returns whether a new TLS connection can be opened.
    pub(super) async fn connects(&self) -> bool {
        self.connector.open().await.is_ok()
    }

    /// Returns the HTTP client for one webhook call. With load balancing enabled, that is the connection pool of one of the webhook's
    /// endpoints.
    pub(super) fn client(&self) -> HttpClient {
        let Some(endpoint) = self.balances.then(|| self.connector.any_endpoint()).flatten() else {
            return self.common.clone();
        };
        let mut pools = self.by_endpoint.lock();
        if pools.len() >= POOLS_LIMIT {
            pools.clear();
        }
        let pool = pools.entry((endpoint.node.clone(), endpoint.address()));
        let new = || self.connector.clone().only_to(endpoint).client();
        pool.or_insert_with(new).clone()
    }
}
