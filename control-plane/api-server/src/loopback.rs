//! Serves the API to callers in the same process. Their requests pass through the same pipeline as others, but without HTTP.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/config_selfclient.go`.

mod aggregated_watch;
mod equivalents;
pub(crate) mod host;
mod node_stats;

use std::sync::{Arc, OnceLock};

use api_client::{Backend, Call, RawEvent, Verb, WatchStream};
use api_machinery::Status;
use auth::UserInfo;
use bytes::Bytes;
use dyn_async::dyn_async;
use futures::StreamExt;
use http::header::{CONTENT_TYPE, HeaderValue, USER_AGENT};
use http::{HeaderMap, Method};

use crate::aggregator;
use crate::endpoints::Request;
use crate::endpoints::body::RequestBody;
use crate::handlers::Core;
use crate::proxy::succeeded;
use crate::storage::cache::{Caches, Change, EventType, KindCache, Watch};
use crate::storage::scope::{Keys, ReadRevision, Scope};
use crate::storage::selection::Selection;

/// Passes in-process calls to the API server. It is empty until the server has started.
#[derive(Default)]
pub(crate) struct Loopback {
    core: OnceLock<Arc<Core>>,
    is_bootstrap: bool,
}

impl Loopback {
    /// Returns a backend for the objects without which the server cannot start. No webhook, policy or quota sees its writes.
    pub fn for_bootstrap(core: Arc<Core>) -> Self {
        Self { core: core.into(), is_bootstrap: true }
    }

    pub fn fill(&self, core: Arc<Core>) {
        // Only the start fills it, once.
        let _ = self.core.set(core);
    }

    pub(crate) fn core(&self) -> Result<&Arc<Core>, Status> {
        self.core.get().ok_or_else(|| Status::service_unavailable("the API server is not started yet"))
    }

    /// Watches the objects of a resource that are in `scope`. For an aggregated API, `scope` is ignored, and the stream has every update.
    fn watch_scope(&self, group: &str, plural: &str, scope: Scope) -> Result<WatchStream, Status> {
        let core = self.core()?;
        if core.aggregator.serves(group, plural).is_some() {
            return Ok(aggregated_watch::watch(core.clone(), group, plural));
        }
        let resource = core.registry.preferred(group, plural).ok_or_else(Status::no_such_path)?;
        resource.stored("watch")?;
        let cache = resource.source().ok_or_else(Status::no_such_path)?.clone();
        let feed = Feed { caches: core.caches.clone(), cache, scope: Arc::new(scope), watch: None };
        Ok(Box::pin(futures::stream::unfold(feed, Feed::step).flat_map(futures::stream::iter)))
    }
}

/// Returns the User-Agent that the upstream component with the user name `user` sends, such as `kube-scheduler`. The User-Agent determines
/// the name of the field manager, and appears in the audit log.
fn agent(user: &str) -> HeaderValue {
    HeaderValue::from_static(match user {
        "system:apiserver" => "kube-apiserver",
        "system:kube-scheduler" => "kube-scheduler",
        _ => "kube-controller-manager",
    })
}

#[dyn_async]
impl Backend for Loopback {
    fn commits(&self) -> bool {
        self.core().is_ok_and(|core| core.store.commits())
    }

    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        let (path, query) = call.path.split_once('?').unwrap_or((&call.path, ""));
        let mut headers = HeaderMap::new();
        if !call.content_type.is_empty() {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(call.content_type));
        }
        headers.insert(USER_AGENT, agent(&call.user.name));
        let request = Request {
            method: match call.verb {
                Verb::Get => Method::GET,
                Verb::Post => Method::POST,
                Verb::Put => Method::PUT,
                Verb::Patch => Method::PATCH,
                Verb::Delete => Method::DELETE,
            },
            path: path.to_owned(),
            query: query.to_owned(),
            headers,
            body: RequestBody::Ready(call.body),
            peer: None,
            remote: None,
            connection: None,
            user: Some(Arc::new(UserInfo {
                name: call.user.name.clone(),
                groups: call.user.groups.clone(),
                ..UserInfo::default()
            })),
            fence: call.fence,
            upgrade: None,
            undo: None,
            is_bootstrap: self.is_bootstrap,
        };
        let core = self.core()?;
        let body = succeeded(core.handle(request).await?).await?;
        if core.aggregator.is_remote(path) {
            body.collect_within(aggregator::RESPONSE_BYTES_LIMIT).await
        } else {
            body.collect().await
        }
    }

    fn watch(&self, group: &str, plural: &str) -> Result<WatchStream, Status> {
        self.watch_scope(group, plural, Scope::everything())
    }

    fn watch_namespace(&self, group: &str, plural: &str, namespace: &str) -> Result<WatchStream, Status> {
        self.watch_scope(group, plural, Scope::in_namespace(namespace))
    }

    fn watch_matching(&self, group: &str, plural: &str, fields: &str) -> Result<WatchStream, Status> {
        let selection = match self.core()?.registry.preferred(group, plural) {
            Some(resource) => Selection::new(&resource.kind, "", fields)?,
            // An aggregated API may serve it.
            None => Selection::everything(),
        };
        self.watch_scope(group, plural, Scope::new("", Keys::in_namespace(""), selection, ReadRevision::Any))
    }

    fn watch_metadata(
        &self,
        group: &str,
        plural: &str,
        members: &'static [&'static str],
    ) -> Result<WatchStream, Status> {
        self.watch_scope(group, plural, Scope::of_metadata(members))
    }
}

/// An in-process caller's watch of the objects in a watch cache. If the cache terminates the watch, the watch restarts automatically and
/// sends all objects again.
struct Feed {
    caches: Arc<Caches>,
    cache: Arc<KindCache>,
    scope: Arc<Scope>,
    watch: Option<Watch>,
}

impl Feed {
    /// Waits for the next batch of events. The events are produced lazily, because the cache holds some objects in a compact form, and
    /// their full JSON may not all fit into memory at once.
    async fn step(self) -> Option<(impl Iterator<Item = RawEvent> + Send, Self)> {
        let Self { caches, cache, scope, watch } = self;
        let mut restarted = None;
        let mut watch = match watch {
            Some(mut watch) => {
                if std::future::poll_fn(|cx| watch.poll_more(cx)).await {
                    watch
                } else {
                    restarted = Some(RawEvent::Restarted);
                    everything(&caches, &cache, &scope).await?
                }
            }
            None => everything(&caches, &cache, &scope).await?,
        };
        let changes: Vec<_> = std::iter::from_fn(|| watch.next_change()).collect();
        let events = restarted.into_iter().chain(changes.into_iter().filter_map(raw));
        let watch = Some(watch);
        Some((events, Self { caches, cache, scope, watch }))
    }
}

/// Starts a watch of all objects in the cache. Returns `None` if the store cannot be read, which ends the stream.
async fn everything(caches: &Caches, cache: &KindCache, scope: &Arc<Scope>) -> Option<Watch> {
    let watch = caches.watch_from_now(cache, scope.clone(), true);
    watch.await.ok().inspect(Watch::allow_lag)
}

fn raw(change: Change) -> Option<RawEvent> {
    let (event, event_type) = match change {
        Change::Exists(object) => {
            return Some(RawEvent::Applied { json: object.json().into_owned() });
        }
        Change::Complete(_) => return Some(RawEvent::Synced),
        Change::Event(event, event_type) => (event, event_type),
    };
    let (_, json) = event.object(event_type)?;
    Some(match event_type {
        EventType::Deleted => RawEvent::Deleted { json },
        EventType::Added | EventType::Modified => RawEvent::Applied { json },
    })
}
