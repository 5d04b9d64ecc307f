//! APIs that other servers serve: an APIService names a group and version, and the Service behind which they are served.
//!
//! `Aggregation` keeps a picture of all APIServices, which each server draws anew when one changes. Requests for what another
//! server serves are handed on to it (`proxy`), also where this server knows the group itself. What all serve together is
//! one document for clients: `discovery` and `openapi` add the others' parts to this server's own.

mod available;
mod discovery;
mod identity;
mod openapi;
mod proxy;
mod registration;
mod remote;
mod resources;
mod watch;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_client::Backend;
use api_machinery::ObjectExt;
use arc_swap::ArcSwap;
use futures::StreamExt;
use rustls::client::ResolvesClientCert;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::metrics::AggregationMetrics;
use crate::plugin::ObjectReader;
use crate::reach::Reach;
use crate::request::RequestInfo;
use crate::served::Serving;

pub use available::Availability;
pub(crate) use proxy::proxy;
pub(crate) use remote::Remote;
pub(crate) use watch::watch;

pub(crate) const GROUP: &str = "apiregistration.k8s.io";
pub(crate) const PLURAL: &str = "apiservices";
/// How often other servers are asked again what they serve.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// What callers in the process take of one response of an aggregated API.
pub(crate) const RESPONSE_BYTES_LIMIT: usize = 32 << 20;
/// Changes that are looked at together.
const CHANGES_AT_ONCE: usize = 1024;

/// All APIServices, as they were at one moment.
#[derive(Default)]
struct Picture {
    /// By group and version: those that other servers serve.
    remote: HashMap<String, HashMap<String, Arc<Remote>>>,
    /// By group and version, of all that are served.
    priorities: HashMap<String, HashMap<String, Priority>>,
}

/// Where a group stands among groups, and a version in its group: the highest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Priority {
    group: i64,
    version: i64,
}

/// What other servers serve.
pub(crate) struct Aggregation {
    reach: Arc<Reach>,
    reader: Arc<dyn ObjectReader>,
    serving: Arc<Serving>,
    /// By what other servers know this one.
    identity: Option<Arc<dyn ResolvesClientCert>>,
    now: ArcSwap<Picture>,
    metrics: AggregationMetrics,
    /// Grows with each change of the picture, and whenever a server tells something else.
    changes: Arc<AtomicU64>,
}

impl Aggregation {
    pub fn new(
        reach: Arc<Reach>,
        reader: Arc<dyn ObjectReader>,
        serving: Arc<Serving>,
        identity: Option<Arc<dyn ResolvesClientCert>>,
        metrics: AggregationMetrics,
    ) -> Self {
        Self {
            reach,
            reader,
            serving,
            identity,
            metrics,
            now: ArcSwap::default(),
            changes: Arc::default(),
        }
    }

    /// Who serves a group and version, if it is not this server.
    pub fn remote(&self, group: &str, version: &str) -> Option<Arc<Remote>> {
        let picture = self.now.load();
        if picture.remote.is_empty() {
            return None;
        }
        picture.remote.get(group)?.get(version).cloned()
    }

    /// Whether a path lies in a group and version that another server serves.
    pub fn is_remote(&self, path: &str) -> bool {
        let path = path.strip_prefix("/openapi/v3").unwrap_or(path);
        let mut segments = path.strip_prefix("/apis/").unwrap_or_default().split('/');
        let named = segments.next().zip(segments.next());
        named.is_some_and(|(group, version)| self.remote(group, version).is_some())
    }

    /// Who answers a request, if it is not this server.
    pub fn answers(&self, info: &RequestInfo) -> Option<Arc<Remote>> {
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

    /// Who serves a resource in the highest version, if it is not this server.
    pub fn serves(&self, group: &str, plural: &str) -> Option<Arc<Remote>> {
        let picture = self.now.load();
        let versions = picture.remote.get(group)?;
        let highest = |lists: &dyn Fn(&Remote) -> bool| {
            let those = versions.values().filter(|remote| lists(remote));
            those.max_by_key(|remote| remote.priority.version).cloned()
        };
        // Another server may not have told yet what it serves.
        let any = || match self.serving.preferred(group, plural) {
            Some(_) => None,
            None => highest(&|_| true),
        };
        highest(&|remote| remote.lists(plural)).or_else(any)
    }

    /// Stays the same as long as the parts that others have in documents do.
    pub fn state(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Draws the picture whenever an APIService changes, until `stop`.
    pub async fn follow(self: Arc<Self>, backend: Arc<dyn Backend>, stop: CancellationToken) {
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

    /// Answers whose servers may have something new to tell.
    fn draw(&self) -> Vec<Arc<Remote>> {
        let before = self.now.load();
        let mut picture = Picture::default();
        let mut fresh = Vec::new();
        for service in self.reader.list(GROUP, PLURAL, None) {
            let text = |field: &str| service.text(&["spec", field]).to_owned();
            let number = |field: &str| service.number(&["spec", field]).unwrap_or_default();
            let (group, version) = (text("group"), text("version"));
            let priority = Priority {
                group: number("groupPriorityMinimum"),
                version: number("versionPriority"),
            };
            let priorities = picture.priorities.entry(group.clone()).or_default();
            priorities.insert(version.clone(), priority);
            self.metrics.note(service.name(), unavailable(&service));
            // Whoever gave the group of APIServices away could not take it back.
            if service.map(&["spec", "service"]).is_none() || group == GROUP {
                continue;
            }
            let known = before.remote.get(&group).and_then(|v| v.get(&version));
            let remote = Arc::new(Remote::of(self, &service, priority, known));
            if !known.is_some_and(|known| remote.is_like(known)) {
                fresh.push(remote.clone());
            }
            let versions = picture.remote.entry(group).or_default();
            versions.insert(version, remote);
        }
        let left = picture.names();
        let gone = before.names();
        gone.difference(&left)
            .for_each(|name| self.metrics.forget(name));
        let concerns_documents = !before.remote.is_empty() || !picture.remote.is_empty();
        self.now.store(Arc::new(picture));
        if concerns_documents {
            self.changes.fetch_add(1, Ordering::Release);
        }
        fresh
    }
}

impl Picture {
    fn all(&self) -> impl Iterator<Item = &Arc<Remote>> {
        self.remote.values().flat_map(|versions| versions.values())
    }

    /// Those of all APIServices.
    fn names(&self) -> BTreeSet<String> {
        let groups = self.priorities.iter();
        let names = groups.flat_map(|(group, versions)| {
            let versions = versions.keys();
            versions.map(move |version| format!("{version}.{group}"))
        });
        names.collect()
    }
}

/// Why the condition `Available` does not hold; none if it does.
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
