//! Watches CRDs, and publishes a new snapshot of the registry on each change.
//!
//! `status` sets a CRD's conditions, and `finalizer` removes the objects of a deleted CRD. Every server does both: each write is
//! conditional on the revision that it is based on, so only one of two competing writes succeeds.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/controller`.

mod finalizer;
mod status;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use api_client::{Backend, Pacer};
use api_machinery::Timestamp;
use serde_json::json;
use structural::condition;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio_util::sync::CancellationToken;

use crate::handlers::Core;
use crate::registry::Resource;
use crate::registry::crd::{CrdInfo, Crds, PREFIX};
use crate::registry::snapshot::RegistrySnapshot;
use crate::storage::cache::{CachedObject, Change, Watch};
use crate::storage::scope::Scope;
use status::StatusUpdate;

const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// The latest state of each changed CRD, by name. `None` stands for a deleted CRD.
type Changes = BTreeMap<Arc<str>, Option<Arc<CachedObject>>>;

/// Keeps the registry in sync with the CRDs.
pub(crate) struct CrdController {
    core: Arc<Core>,
    backend: Arc<dyn Backend>,
    built_in: Vec<Arc<Resource>>,
    crds: Crds,
    watch: Watch,
    pacer: Pacer,
    /// The previous states of CRDs that were changed or deleted. They are marked as outdated once the next snapshot of the API's resource
    /// registry is published.
    ending: Vec<Arc<CrdInfo>>,
    /// The tasks that remove the objects of terminating CRDs, by CRD name.
    finalizers: BTreeMap<Arc<str>, JoinHandle<()>>,
}

impl CrdController {
    /// Creates the CRD controller. The `built_in` resources are served regardless of CRDs.
    pub fn new(core: Arc<Core>, backend: Arc<dyn Backend>, built_in: Vec<Arc<Resource>>) -> Self {
        Self {
            watch: everything(&core),
            pacer: Pacer::start(&core.health, "hot-loop-crds"),
            crds: Crds::new(),
            ending: Vec::new(),
            finalizers: BTreeMap::new(),
            core,
            backend,
            built_in,
        }
    }

    /// Runs the CRD controller until `stop` is cancelled.
    pub async fn run(mut self, stop: CancellationToken) {
        loop {
            let goes_on = tokio::select! {
                () = stop.cancelled() => return,
                goes_on = poll_fn(|cx| self.watch.poll_more(cx)) => goes_on,
            };
            if !goes_on {
                self.watch = everything(&self.core);
            }
            self.sync().await;
        }
    }

    /// Updates the registry's snapshot to reflect the current CRDs.
    pub async fn sync(&mut self) {
        let mut changes = Changes::new();
        let mut revision = 0;
        while let Some(change) = self.watch.next_change() {
            match change {
                Change::Exists(object) => {
                    changes.insert(object.key.clone(), Some(object));
                }
                Change::Complete(at) => {
                    // What is known and was not among those is gone.
                    for name in self.crds.keys() {
                        changes.entry(name.clone()).or_insert(None);
                    }
                    revision = at;
                }
                Change::Event(event, _) => {
                    changes.insert(event.key().into(), event.current.clone());
                    revision = event.revision;
                }
            }
        }
        if revision == 0 {
            return;
        }
        // Objects of the same moment may come after their CRD.
        if let Err(error) = self.core.caches.wait_for(revision).await {
            tracing::warn!(%error, "syncing CRDs although the watch cache is behind");
        }
        let names: Vec<Arc<str>> = changes.keys().cloned().collect();
        let (crds, core) = (self.crds.clone(), self.core.clone());
        // Schemas may be large.
        let work = spawn_blocking(move || sync(crds, changes, &core));
        let Ok(synced) = work.await else {
            tracing::error!("failed to sync CRDs; relisting");
            // The next snapshot is made without them, as at the start.
            self.ending.extend(std::mem::take(&mut self.crds).into_values());
            self.watch = everything(&self.core);
            return;
        };
        self.crds = synced.crds;
        self.show();
        self.ending.extend(synced.ended);
        for crd in self.ending.drain(..) {
            crd.end(self.crds.get(crd.object.name()).map(Arc::as_ref));
        }
        self.core.registry.reached(revision);
        for decision in synced.decisions {
            let (core, backend) = (self.core.clone(), self.backend.clone());
            tokio::spawn(status::write(core, backend, self.pacer.clone(), decision));
        }
        self.clean_up(&names);
    }

    fn show(&self) {
        let crd = self.crds.values().flat_map(|crd| &crd.served);
        let resources = self.built_in.iter().chain(crd).cloned();
        let snapshot = RegistrySnapshot::new(resources, self.crds.clone(), self.core.settings.features);
        self.core.registry.replace(snapshot);
    }

    /// Removes the objects of CRDs that are being deleted.
    fn clean_up(&mut self, names: &[Arc<str>]) {
        self.finalizers.retain(|_, running| !running.is_finished());
        for name in names {
            let Some(crd) = self.crds.get(name) else {
                continue;
            };
            if !crd.spec.terminating || self.finalizers.contains_key(name) {
                continue;
            }
            let (core, backend) = (self.core.clone(), self.backend.clone());
            let running = tokio::spawn(finalizer::run(core, backend, name.clone()));
            self.finalizers.insert(name.clone(), running);
        }
    }
}

fn everything(core: &Core) -> Watch {
    let cache = core.caches.at_prefix(PREFIX);
    cache.watch_from_now(Arc::new(Scope::everything()), true)
}

/// The result of processing a batch of CRD changes.
struct Synced {
    crds: Crds,
    /// The previous definitions of the CRDs that were changed or deleted, which are no longer in effect.
    ended: Vec<Arc<CrdInfo>>,
    decisions: Vec<StatusUpdate>,
}

fn sync(mut crds: Crds, changes: Changes, core: &Core) -> Synced {
    let mut ended = Vec::new();
    let mut examined: Vec<Arc<str>> = Vec::new();
    for (name, object) in changes {
        let before = crds.remove(&name);
        let Some(object) = object else {
            ended.extend(before);
            continue;
        };
        examined.push(name.clone());
        let value = object.parse();
        if let Some(before) = before.as_ref().filter(|b| b.is_same(&value, &object)) {
            before.crd_state.goes_on(object.revision);
            let same = CrdInfo { object, ..CrdInfo::clone(before) };
            crds.insert(name, Arc::new(same));
            continue;
        }
        ended.extend(before.clone());
        let crd = guarded(&name, || {
            let mut crd = CrdInfo::new(object, &value, &core.caches, &core.webhooks, core.settings.features);
            if let Some(before) = &before {
                crd.inherit_views(before);
            }
            if !before.as_ref().is_some_and(|before| before.has_same_spec(&crd)) {
                crate::registry::crd::apply_defaults(&crd);
            }
            Some(Arc::new(crd))
        });
        crds.extend(crd.map(|crd| (name, crd)));
    }
    // Names that became free, or whose owner was found, may be what others of the group wait for.
    let groups: Vec<&str> = ended.iter().map(|d| &*d.spec.group).collect();
    let waits = |crd: &CrdInfo| groups.contains(&&*crd.spec.group) && crd.spec.names_accepted != Some(true);
    let waiting = crds.iter().filter(|(name, d)| !examined.contains(name) && waits(d));
    let waiting: Vec<Arc<str>> = waiting.map(|(name, _)| name.clone()).collect();
    examined.extend(waiting);
    let decisions = examined.iter().filter_map(|name| guarded(name, || decide(&crds, name)));
    Synced { decisions: decisions.collect(), crds, ended }
}

/// Runs `work` for one CRD, and logs a panic instead of propagating it, so that no stored CRD keeps the server from starting and serving
/// the rest.
fn guarded<T>(name: &str, work: impl FnOnce() -> Option<T>) -> Option<T> {
    let done = catch_unwind(AssertUnwindSafe(work));
    done.unwrap_or_else(|_| {
        tracing::error!(crd = name, "failed to serve CRD");
        None
    })
}

/// Returns the status that a CRD should have, or `None` if its current status needs no update.
///
/// If several CRDs want the same names and none has a `NamesAccepted` decision yet, the one with the lowest revision gets the names, on
/// every API server. The later CRDs wait for that decision.
fn decide(crds: &Crds, name: &Arc<str>) -> Option<StatusUpdate> {
    let crd = crds.get(name)?;
    let object = crd.object.parse();
    let others =
        crds.iter().filter(|(other, d)| *other != name && d.spec.group == crd.spec.group).map(|(_, other)| other);
    let is_before =
        |other: &CrdInfo| other.spec.names_accepted.is_none() && other.object.revision < crd.object.revision;
    let mut before = others.clone().filter(|other| is_before(other)).peekable();
    if crd.spec.names_accepted.is_none() && before.peek().is_some() {
        let wanted = before.map(|other| &other.spec.names);
        let next = structural::next_status(&object, wanted, Timestamp::now());
        if next.is_some_and(|status| condition(&json!({"status": status}), "NamesAccepted") != Some(true)) {
            return None;
        }
    }
    // A built-in kind has its names for good.
    let own = crd.is_reserved.then_some(&crd.spec.names);
    let taken = others.map(|other| &other.spec.accepted).chain(own);
    let next = structural::next_status(&object, taken, Timestamp::now())?;
    Some(StatusUpdate { name: name.clone(), revision: crd.object.revision, status: next })
}
