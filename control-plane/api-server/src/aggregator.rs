//! API aggregation: an APIService names a group and version, and the Service of the server that serves them.
//!
//! `Aggregator` keeps a snapshot of all APIServices, which each server rebuilds when one changes. Requests for an aggregated API are
//! forwarded to its server (`proxy`), even if this server knows the group itself. Clients see one set of documents, because `discovery` and
//! `openapi` add the aggregated servers' parts to this server's own.
//!
//! Upstream: `staging/src/k8s.io/kube-aggregator`.

mod availability;
mod discovery;
mod error;
mod identity;
mod metrics;
mod openapi;
mod proxy;
mod registration;
mod remote;
mod resources;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_client::{AdminKind, Backend, ObjectReader};
use api_machinery::ObjectExt;
use arc_swap::ArcSwap;
use auth::RequestInfo;
use dialer::Dialer;
use futures::StreamExt;
use rustls::client::ResolvesClientCert;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::registry::snapshot::Registry;

pub use availability::Availability;
use metrics::AggregatorMetrics;
pub(crate) use proxy::proxy;
pub(crate) use remote::{Remote, aggregator_user};

pub(crate) const GROUP: &str = "apiregistration.k8s.io";
pub(crate) const PLURAL: &str = "apiservices";
/// The interval at which the discovery of aggregated API servers is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum size of an aggregated API's response to an in-process caller.
pub(crate) const RESPONSE_BYTES_LIMIT: usize = 32 << 20;
/// The maximum number of APIService changes that are processed in one batch.
const CHANGES_AT_ONCE: usize = 1024;

/// All APIServices, as they were at one moment.
#[derive(Default)]
struct Snapshot {
    /// The APIs that aggregated servers serve, by group and version.
    remote: HashMap<String, HashMap<String, Arc<Remote>>>,
    /// The priorities of all served APIs, by group and version.
    priorities: HashMap<String, HashMap<String, Priority>>,
}

/// An APIService's priorities, which order its group among groups and its version within the group, highest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Priority {
    group: i64,
    version: i64,
}

/// Tracks the APIs that aggregated API servers serve.
pub(crate) struct Aggregator {
    dialer: Arc<Dialer>,
    reader: Arc<dyn ObjectReader>,
    registry: Arc<Registry>,
    /// The client certificate with which this server authenticates to aggregated API servers.
    identity: Option<Arc<dyn ResolvesClientCert>>,
    now: ArcSwap<Snapshot>,
    metrics: AggregatorMetrics,
    /// A counter that is incremented whenever the snapshot of the APIServices or an aggregated server's discovery document changes.
    changes: Arc<AtomicU64>,
}

impl Aggregator {
    pub fn new(
        dialer: Arc<Dialer>,
        reader: Arc<dyn ObjectReader>,
        registry: Arc<Registry>,
        identity: Option<Arc<dyn ResolvesClientCert>>,
    ) -> Self {
        Self {
            dialer,
            reader,
            registry,
            identity,
            metrics: AggregatorMetrics::default(),
            now: ArcSwap::default(),
            changes: Arc::default(),
        }
    }

    /// Returns the aggregated server for a group and version, if there is one.
    pub fn remote(&self, group: &str, version: &str) -> Option<Arc<Remote>> {
        let snapshot = self.now.load();
        if snapshot.remote.is_empty() {
            return None;
        }
        snapshot.remote.get(group)?.get(version).cloned()
    }

    /// Returns whether the URL path belongs to an API group and version that an aggregated server serves.
    pub fn is_remote(&self, path: &str) -> bool {
        let path = path.strip_prefix("/openapi/v3").unwrap_or(path);
        let mut segments = path.strip_prefix("/apis/").unwrap_or_default().split('/');
        let named = segments.next().zip(segments.next());
        named.is_some_and(|(group, version)| self.remote(group, version).is_some())
    }

    /// Returns the aggregated server that serves a request, if there is one.
    pub fn remote_for(&self, info: &RequestInfo) -> Option<Arc<Remote>> {
        if info.is_resource {
            return self.remote(&info.group, &info.version);
        }
        if self.now.load().remote.is_empty() {
            return None;
        }
        let path = info.path.trim_matches('/');
        let path = path.strip_prefix("openapi/v3/").unwrap_or(path);
        let (group, version) = path.strip_prefix("apis/")?.split_once('/')?;
        self.remote(group, version)
    }

    /// Returns the aggregated server that serves a resource in its highest version, if there is one.
    pub fn serves(&self, group: &str, plural: &str) -> Option<Arc<Remote>> {
        let snapshot = self.now.load();
        let versions = snapshot.remote.get(group)?;
        let highest = |lists: &dyn Fn(&Remote) -> bool| {
            let those = versions.values().filter(|remote| lists(remote));
            those.max_by_key(|remote| remote.priority.version).cloned()
        };
        // Another server may not have reported yet what it serves.
        let any = || match self.registry.preferred(group, plural) {
            Some(_) => None,
            None => highest(&|_| true),
        };
        highest(&|remote| remote.lists(plural)).or_else(any)
    }

    /// Returns a counter that changes whenever an aggregated server's part of the discovery or OpenAPI documents changes.
    pub fn state(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Describes each aggregated API whose requests fail.
    pub fn problems(&self) -> BTreeSet<String> {
        self.now.load().all().filter_map(|remote| remote.problem()).collect()
    }

    /// Rebuilds the aggregator's list of aggregated API servers whenever an APIService changes, until `stop` is cancelled.
    pub async fn run(self: Arc<Self>, backend: Arc<dyn Backend>, stop: CancellationToken) {
        let changes = match backend.watch(GROUP, PLURAL) {
            Ok(changes) => changes,
            Err(status) => return tracing::error!(%status, "failed to watch APIServices"),
        };
        let mut changes = changes.ready_chunks(CHANGES_AT_ONCE);
        let mut refresh = tokio::time::interval(REFRESH_INTERVAL);
        loop {
            let asked = tokio::select! {
                changed = changes.next() => match changed {
                    Some(_) => self.draw(),
                    None => return,
                },
                _ = refresh.tick() => self.now.load().all().cloned().collect(),
                () = stop.cancelled() => return,
            };
            asked.into_iter().for_each(Remote::ask);
        }
    }

    /// Rebuilds the aggregator's snapshot of the APIServices, and returns the aggregated servers whose discovery documents may have
    /// changed.
    fn draw(&self) -> Vec<Arc<Remote>> {
        let before = self.now.load();
        let mut snapshot = Snapshot::default();
        let mut fresh = Vec::new();
        for service in self.reader.list(AdminKind::API_SERVICES, None) {
            let text = |field: &str| service.text(&["spec", field]).to_owned();
            let number = |field: &str| service.number(&["spec", field]).unwrap_or_default();
            let (group, version) = (text("group"), text("version"));
            let priority = Priority { group: number("groupPriorityMinimum"), version: number("versionPriority") };
            let priorities = snapshot.priorities.entry(group.clone()).or_default();
            priorities.insert(version.clone(), priority);
            self.metrics.record(service.name(), unavailable(&service));
            // Whoever gave the group of APIServices away could not take it back.
            if service.map(&["spec", "service"]).is_none() || group == GROUP {
                continue;
            }
            let known = before.remote.get(&group).and_then(|v| v.get(&version));
            let remote = Arc::new(Remote::of(self, &service, priority, known));
            if !known.is_some_and(|known| remote.is_like(known)) {
                fresh.push(remote.clone());
            }
            let versions = snapshot.remote.entry(group).or_default();
            versions.insert(version, remote);
        }
        let left = snapshot.names();
        let gone = before.names();
        gone.difference(&left).for_each(|name| self.metrics.forget(name));
        let concerns_documents = !before.remote.is_empty() || !snapshot.remote.is_empty();
        self.now.store(Arc::new(snapshot));
        if concerns_documents {
            self.changes.fetch_add(1, Ordering::Release);
        }
        fresh
    }
}

impl Snapshot {
    fn all(&self) -> impl Iterator<Item = &Arc<Remote>> {
        self.remote.values().flat_map(|versions| versions.values())
    }

    /// Returns the names of all APIServices.
    fn names(&self) -> BTreeSet<String> {
        let groups = self.priorities.iter();
        let names = groups.flat_map(|(group, versions)| {
            let versions = versions.keys();
            versions.map(move |version| format!("{version}.{group}"))
        });
        names.collect()
    }
}

/// Returns the reason why an APIService's condition `Available` is not true, or `None` if it is true.
fn unavailable(service: &Value) -> Option<&str> {
    let mut conditions = service.list(&["status", "conditions"]).iter();
    let condition = conditions.find(|c| c.text(&["type"]) == "Available");
    match condition {
        Some(condition) if condition.text(&["status"]) == "True" => None,
        Some(condition) => Some(condition.text(&["reason"])),
        None => Some("UnknownReason"),
    }
}

#[cfg(test)]
mod tests;
