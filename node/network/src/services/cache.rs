//! Watches Services and EndpointSlices through the API, and keeps them in a single cache that the service proxy and the cluster DNS share.
//!
//! This module must not depend on how the cached state is used.

mod offline;

use std::collections::BTreeSet;

use features::Features;
use futures::{Stream, StreamExt};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::jiff::Timestamp;
use kube::api::ApiResource;
use kube::runtime::watcher::{self, Event};
use node_io::retrying_watch;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::watch;

use super::model::{Key, Service, ServiceInfo, SliceInfo, drop_disabled_fields};
use super::state::ServiceState;
use crate::watch_failures::warn_once;

/// The limit on the number of changed Services that the cache tracks individually. When it is reached, all Services are treated as changed.
const MAX_CHANGED: usize = 10_000;

/// The maximum number of EndpointSlice trigger times that are kept for the latency metric. The latency of further changes is not measured.
const MAX_TRIGGERS: usize = 1000;

/// The time of the pod or Service change that caused an EndpointSlice to be written.
#[derive(Debug)]
pub(crate) struct Trigger {
    pub(crate) family: &'static str,
    pub(crate) at: Timestamp,
}

/// The state of all Services and EndpointSlices, kept up to date.
#[derive(Debug)]
pub struct ServiceCache {
    state: RwLock<ServiceState>,
    /// The Services as last received from the masters, saved here while no master is reachable. During that time the field `state` has
    /// endpoints that the node computes itself. It is `None` at other times.
    masters: Mutex<Option<ServiceState>>,
    progress: watch::Sender<Progress>,
    /// The Services that changed since [`Self::take_changed`]; `None` if any may have.
    changed: Mutex<Option<BTreeSet<Key>>>,
    triggers: Mutex<Vec<Trigger>>,
}

/// The sync progress of the Service cache.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    /// A counter that increases with every change of the cached Services and EndpointSlices.
    pub(crate) generation: u64,
    services_listed: bool,
    slices_listed: bool,
    /// Whether the cached Services were loaded from the checkpoint on disk while no master was reachable.
    restored: bool,
    /// Whether the node has replaced some cached Service endpoints with ones that it computed itself, while no master was reachable. The
    /// proxy rules that the agent's previous run left in the kernel are then outdated.
    corrected: bool,
}

impl Progress {
    /// Returns whether the cache is current enough that the proxy and DNS must use it. Until it is, the state that the agent's previous run
    /// left behind, such as its kernel rules, may be newer than the cache.
    pub fn synced(self) -> bool {
        self.is_listed() || self.corrected
    }

    /// Returns whether the Service cache has been filled, either by a list from the API or from the checkpoint on disk.
    pub fn has_services(self) -> bool {
        self.is_listed() || self.restored
    }

    fn is_listed(self) -> bool {
        self.services_listed && self.slices_listed
    }
}

impl ServiceCache {
    /// Lists and watches Services and EndpointSlices forever.
    pub(crate) async fn watch(&self, client: kube::Client, features: Features) {
        let kind = ApiResource::erase::<k8s_openapi::api::core::v1::Service>(&());
        let report = || warn_once!("Services or EndpointSlices");
        let services = kube::Api::<Service>::all_with(client.clone(), &kind);
        let services = retrying_watch(services, watcher::Config::default(), report());
        let services = services.map(|event| event.modify(|service| drop_disabled_fields(service, features)));
        let slices = kube::Api::<EndpointSlice>::all(client);
        let slices = retrying_watch(slices, watcher::Config::default(), report());
        tokio::join!(watch_resource(self, services, Services), watch_resource(self, slices, Slices));
    }

    pub fn empty() -> ServiceCache {
        ServiceCache {
            state: RwLock::default(),
            masters: Mutex::default(),
            progress: watch::Sender::new(Progress::default()),
            changed: Mutex::default(),
            triggers: Mutex::default(),
        }
    }

    pub fn state(&self) -> RwLockReadGuard<'_, ServiceState> {
        self.state.read()
    }

    /// Returns whether the cached Services are current enough to replace the state that the proxy and the DNS inherited from the agent's
    /// previous run. See `Progress::synced`.
    pub fn synced(&self) -> bool {
        self.progress.borrow().synced()
    }

    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Returns the keys of the Services that have changed, or whose EndpointSlices have changed, since the last call. Returns `None` if any
    /// Service may have changed. Each call resets the set, so only the proxy may call this.
    pub(crate) fn take_changed(&self) -> Option<BTreeSet<Key>> {
        self.changed.lock().replace(BTreeSet::new())
    }

    /// Returns and clears the trigger times that were collected since the last call. A trigger time is the time of the pod or Service
    /// change that caused an EndpointSlice change. They are used for the network programming latency metric.
    pub(crate) fn take_triggers(&self) -> Vec<Trigger> {
        std::mem::take(&mut self.triggers.lock())
    }

    /// Applies `change` to the cached state for one Service or EndpointSlice, and returns whether anything changed. It marks both the
    /// Service that the object belonged to before and the one that it belongs to now as changed, because a slice may move from one Service
    /// to another.
    fn update<F: Watched>(&self, object: &F::Object, change: impl FnOnce(&mut ServiceState, &Key) -> bool) -> bool {
        let Some(key) = F::key(object) else {
            return false;
        };
        self.with_masters_state(|state| {
            let before = F::service(state, &key);
            if !change(state, &key) {
                return false;
            }
            let mut changed = self.changed.lock();
            changed.take_if(|keys| keys.len() >= MAX_CHANGED);
            if let Some(keys) = changed.as_mut() {
                keys.extend(before.into_iter().chain(F::service(state, &key)));
            }
            true
        })
    }

    /// Applies `change` directly to the cached Services, without a watch. It exists for tests.
    #[cfg(any(test, feature = "testbed"))]
    pub fn change(&self, change: impl FnOnce(&mut ServiceState)) {
        change(&mut self.state.write());
        self.changed.lock().take();
        self.progress.send_modify(|progress| {
            progress.generation += 1;
            progress.services_listed = true;
            progress.slices_listed = true;
        });
    }
}

/// The operations that differ between the two watched kinds, Services and EndpointSlices.
trait Watched: Send {
    type Object: Send;
    type Info: Send;
    fn info(object: &Self::Object) -> Option<Self::Info>;
    fn key(object: &Self::Object) -> Option<Key>;
    fn info_key(info: &Self::Info) -> Key;
    fn apply(state: &mut ServiceState, info: Self::Info) -> bool;
    fn delete(state: &mut ServiceState, key: &Key) -> bool;
    fn keys(state: &ServiceState) -> Vec<Key>;
    /// Returns the key of the Service that the watched object `key`, a Service or an EndpointSlice, belongs to.
    fn service(state: &ServiceState, key: &Key) -> Option<Key>;
    fn listed(progress: &mut Progress);
    fn trigger(_: &Self::Object) -> Option<Trigger> {
        None
    }
}

struct Services;
struct Slices;

impl Watched for Services {
    type Object = Service;
    type Info = ServiceInfo;
    fn info(object: &Service) -> Option<ServiceInfo> {
        ServiceInfo::from_api(object)
    }
    fn key(object: &Service) -> Option<Key> {
        Some((object.metadata.namespace.clone()?, object.metadata.name.clone()?))
    }
    fn info_key(info: &ServiceInfo) -> Key {
        info.key()
    }
    fn apply(state: &mut ServiceState, info: ServiceInfo) -> bool {
        state.apply_service(info)
    }
    fn delete(state: &mut ServiceState, key: &Key) -> bool {
        state.delete_service(key)
    }
    fn keys(state: &ServiceState) -> Vec<Key> {
        state.service_keys()
    }
    fn service(_: &ServiceState, key: &Key) -> Option<Key> {
        Some(key.clone())
    }
    fn listed(progress: &mut Progress) {
        progress.services_listed = true;
    }
}

impl Watched for Slices {
    type Object = EndpointSlice;
    type Info = SliceInfo;
    fn info(object: &EndpointSlice) -> Option<SliceInfo> {
        SliceInfo::from_api(object)
    }
    fn key(object: &EndpointSlice) -> Option<Key> {
        Some((object.metadata.namespace.clone()?, object.metadata.name.clone()?))
    }
    fn trigger(slice: &EndpointSlice) -> Option<Trigger> {
        let annotations = slice.metadata.annotations.as_ref()?;
        let at = annotations.get("endpoints.kubernetes.io/last-change-trigger-time")?;
        Some(Trigger {
            family: ["IPv4", "IPv6"].into_iter().find(|family| *family == slice.address_type)?,
            at: at.parse().ok()?,
        })
    }
    fn info_key(info: &SliceInfo) -> Key {
        info.key.clone()
    }
    fn apply(state: &mut ServiceState, info: SliceInfo) -> bool {
        state.apply_slice(info)
    }
    fn delete(state: &mut ServiceState, key: &Key) -> bool {
        state.delete_slice(key)
    }
    fn keys(state: &ServiceState) -> Vec<Key> {
        state.slice_keys()
    }
    fn service(state: &ServiceState, key: &Key) -> Option<Key> {
        state.service_of_slice(key).cloned()
    }
    fn listed(progress: &mut Progress) {
        progress.slices_listed = true;
    }
}

async fn watch_resource<F: Watched>(cache: &ServiceCache, events: impl Stream<Item = Event<F::Object>> + Send, _: F) {
    let mut events = std::pin::pin!(events);
    let mut listing: Vec<F::Info> = Vec::new();
    while let Some(event) = events.next().await {
        let (changed, listed) = match event {
            Event::Init => {
                listing = Vec::new();
                continue;
            }
            Event::InitApply(object) => {
                listing.extend(F::info(&object));
                continue;
            }
            Event::InitDone => {
                let listing = std::mem::take(&mut listing);
                let changed = cache.with_masters_state(|state| replace::<F>(state, listing));
                cache.changed.lock().take();
                (changed, true)
            }
            Event::Apply(object) => {
                let apply = |state: &mut _, _: &_| apply::<F>(state, &object);
                let changed = cache.update::<F>(&object, apply);
                let mut triggers = cache.triggers.lock();
                if changed && triggers.len() < MAX_TRIGGERS {
                    triggers.extend(F::trigger(&object));
                }
                (changed, false)
            }
            Event::Delete(object) => (cache.update::<F>(&object, F::delete), false),
        };
        if changed || listed {
            cache.progress.send_modify(|progress| {
                progress.generation += 1;
                if listed {
                    F::listed(progress);
                }
            });
        }
    }
}

/// Stores a Service or EndpointSlice in the cached `state`, and returns whether that changed anything. An object that is no longer
/// relevant, such as a slice that has lost the label that names its Service, is deleted.
fn apply<F: Watched>(state: &mut ServiceState, object: &F::Object) -> bool {
    match F::info(object) {
        Some(info) => F::apply(state, info),
        None => F::key(object).is_some_and(|key| F::delete(state, &key)),
    }
}

fn replace<F: Watched>(state: &mut ServiceState, listing: Vec<F::Info>) -> bool {
    let listed: std::collections::HashSet<Key> = listing.iter().map(F::info_key).collect();
    let mut changed = false;
    for key in F::keys(state) {
        if !listed.contains(&key) {
            changed |= F::delete(state, &key);
        }
    }
    for info in listing {
        changed |= F::apply(state, info);
    }
    changed
}

#[cfg(test)]
mod tests {
    use features::Gate;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn service_cache_records_which_services_changed() {
        let cache = ServiceCache::empty();
        let slice = |service: &str| -> EndpointSlice {
            let labels = json!({"kubernetes.io/service-name": service});
            let slice = json!({"metadata": {"namespace": "ns", "name": "a", "labels": labels}, "addressType": "IPv4"});
            serde_json::from_value(slice).expect("a slice")
        };
        for (event, expect) in [
            (Event::InitDone, None),
            (Event::Apply(slice("web")), Some("web")),
            (Event::Apply(slice("web")), Some("")),
            (Event::Apply(slice("api")), Some("api web")),
            (Event::Delete(slice("api")), Some("api")),
            (Event::InitDone, None),
        ] {
            watch_resource(&cache, futures::stream::iter([event]), Slices).await;
            let names = |keys: BTreeSet<Key>| keys.into_iter().map(|key| key.1).collect::<Vec<_>>().join(" ");
            assert_eq!(cache.take_changed().map(names).as_deref(), expect);
        }
    }

    #[test]
    fn external_ips_are_ignored_if_their_feature_gate_is_off() {
        for (is_on, expected) in [(true, 1), (false, 0)] {
            let service = json!({"metadata": {"namespace": "ns", "name": "a"}, "spec": {"externalIPs": ["192.0.2.1"]}});
            let mut service: Service = serde_json::from_value(service).expect("a Service");
            drop_disabled_fields(&mut service, Features::NEWEST.with(Gate::AllowServiceExternalIPs, is_on));
            assert_eq!(Services::info(&service).expect("it has a name").external_ips.len(), expected);
        }
    }
}
