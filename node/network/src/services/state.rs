//! The state of all Services and EndpointSlices, with indexes for the lookups of the service proxy and the cluster DNS.
//!
//! It does no I/O: callers pass in the objects, already reduced to the fields that are needed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::model::{Key, ServiceInfo, SliceInfo};

/// All Services and slices, with the lookups that proxy and DNS make.
#[derive(Debug, Default)]
pub struct ServiceState {
    services: BTreeMap<Key, Arc<ServiceInfo>>,
    slices: BTreeMap<Key, Arc<SliceInfo>>,
    /// The EndpointSlices of each Service, sorted by name.
    by_service: Index<Key>,
    by_cluster_ip: HashMap<IpAddr, Arc<ServiceInfo>>,
    /// The EndpointSlices that contain each endpoint address, sorted by Service.
    by_endpoint: Index<IpAddr>,
}

/// A snapshot of all Services and EndpointSlices, without the lookup indexes. It shares the objects with the live state, so it is cheap to
/// create and to compare.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    services: Vec<Arc<ServiceInfo>>,
    slices: Vec<Arc<SliceInfo>>,
}

/// One incremental change to the state of Services and EndpointSlices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    Service(Arc<ServiceInfo>),
    Slice(Arc<SliceInfo>),
    DeleteService(Key),
    DeleteSlice(Key),
}

impl Snapshot {
    /// Returns the changes that turn `old` into this snapshot. Additions and updates come before deletions, so that no DNS name is
    /// temporarily missing while the changes are applied one by one.
    pub(crate) fn changes_since(&self, old: &Snapshot) -> Vec<Change> {
        let (services, gone_services) =
            difference(&old.services, &self.services, |service| (&service.namespace, &service.name));
        let (slices, gone_slices) = difference(&old.slices, &self.slices, |slice| (&slice.key.0, &slice.key.1));
        let changes = slices.into_iter().map(Change::Slice);
        let changes = changes.chain(services.into_iter().map(Change::Service));
        let changes = changes.chain(gone_services.into_iter().map(Change::DeleteService));
        let changes = changes.chain(gone_slices.into_iter().map(Change::DeleteSlice));
        changes.collect()
    }

    /// Returns this snapshot with all EndpointSlices of `services` replaced by `slices`.
    pub(super) fn with_slices(mut self, services: &BTreeSet<Key>, slices: Vec<Arc<SliceInfo>>) -> Snapshot {
        self.slices.retain(|slice| !services.contains(&slice.service));
        self.slices.extend(slices);
        self
    }

    /// Fills in the kinds that have not been listed from the API yet from the checkpoint `saved`: its Services unless `has_services` is
    /// set, and its EndpointSlices unless `has_slices` is set.
    pub(super) fn or(mut self, saved: Snapshot, has_services: bool, has_slices: bool) -> Snapshot {
        if !has_services {
            self.services = saved.services;
        }
        if !has_slices {
            self.slices = saved.slices;
        }
        self
    }

    pub(crate) fn to_state(&self) -> ServiceState {
        let mut state = ServiceState::default();
        for change in self.changes_since(&Snapshot::default()) {
            state.apply(change);
        }
        state
    }
}

/// Compares two lists of objects. Returns the objects that are new or changed in `new`, and the keys of the objects that are only in `old`.
fn difference<T: Eq>(old: &[Arc<T>], new: &[Arc<T>], key: fn(&T) -> (&String, &String)) -> (Vec<Arc<T>>, Vec<Key>) {
    let mut old: HashMap<_, _> = old.iter().map(|object| (key(object), object)).collect();
    let mut changed = Vec::new();
    for object in new {
        if old.remove(&key(object)) != Some(object) {
            changed.push(object.clone());
        }
    }
    let gone = old.into_keys().map(|(a, b)| (a.clone(), b.clone()));
    (changed, gone.collect())
}

impl ServiceState {
    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot {
            services: self.services.values().cloned().collect(),
            slices: self.slices.values().cloned().collect(),
        }
    }

    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Service(service) => self.apply_service(Arc::unwrap_or_clone(service)),
            Change::Slice(slice) => self.apply_slice(Arc::unwrap_or_clone(slice)),
            Change::DeleteService(key) => self.delete_service(&key),
            Change::DeleteSlice(key) => self.delete_slice(&key),
        };
    }

    pub fn services(&self) -> impl Iterator<Item = &Arc<ServiceInfo>> {
        self.services.values()
    }

    /// Returns the Services with these keys, or all Services if `keys` is `None`.
    pub(crate) fn some_services(&self, keys: Option<&BTreeSet<Key>>) -> Vec<&Arc<ServiceInfo>> {
        match keys {
            Some(keys) => keys.iter().filter_map(|key| self.services.get(key)).collect(),
            None => self.services().collect(),
        }
    }

    pub(crate) fn service(&self, namespace: &str, name: &str) -> Option<&Arc<ServiceInfo>> {
        self.services.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// Returns whether a namespace has any Service. DNS names below a namespace without Services do not exist.
    pub(crate) fn has_namespace(&self, namespace: &str) -> bool {
        let start = (namespace.to_owned(), String::new());
        self.services.range(start..).next().is_some_and(|((found, _), _)| found == namespace)
    }

    /// The slices of a Service, in the order of their names.
    pub fn slices(&self, service: &Key) -> impl Iterator<Item = &Arc<SliceInfo>> {
        self.by_service.get(service).into_iter().flatten()
    }

    pub(super) fn service_of_slice(&self, slice: &Key) -> Option<&Key> {
        Some(&self.slices.get(slice)?.service)
    }

    pub(crate) fn service_of_cluster_ip(&self, address: IpAddr) -> Option<&Arc<ServiceInfo>> {
        self.by_cluster_ip.get(&address)
    }

    /// Returns the Services that have `address` among their endpoints.
    pub(crate) fn services_of_endpoint(&self, address: IpAddr) -> impl Iterator<Item = &Arc<ServiceInfo>> {
        let slices = self.by_endpoint.get(&address).map_or(&[][..], Vec::as_slice);
        let by_service = slices.chunk_by(|a, b| a.service == b.service);
        by_service.filter_map(|slices| self.services.get(&slices[0].service))
    }

    /// Inserts or updates a Service, and returns whether that changed anything.
    pub fn apply_service(&mut self, service: ServiceInfo) -> bool {
        let key = service.key();
        if self.services.get(&key).is_some_and(|old| **old == service) {
            return false;
        }
        self.delete_service(&key);
        let service = Arc::new(service);
        for ip in &service.cluster_ips {
            self.by_cluster_ip.insert(*ip, service.clone());
        }
        self.services.insert(key, service);
        true
    }

    pub(crate) fn delete_service(&mut self, key: &Key) -> bool {
        let Some(old) = self.services.remove(key) else {
            return false;
        };
        for ip in &old.cluster_ips {
            if self.by_cluster_ip.get(ip) == Some(&old) {
                self.by_cluster_ip.remove(ip);
            }
        }
        true
    }

    /// Inserts or updates an EndpointSlice, and returns whether that changed anything.
    pub fn apply_slice(&mut self, slice: SliceInfo) -> bool {
        if self.slices.get(&slice.key).is_some_and(|old| **old == slice) {
            return false;
        }
        self.delete_slice(&slice.key);
        let slice = Arc::new(slice);
        index(&mut self.by_service, slice.service.clone(), &slice);
        for endpoint in &slice.endpoints {
            index(&mut self.by_endpoint, endpoint.address, &slice);
        }
        self.slices.insert(slice.key.clone(), slice);
        true
    }

    pub(crate) fn delete_slice(&mut self, key: &Key) -> bool {
        let Some(old) = self.slices.remove(key) else {
            return false;
        };
        unindex(&mut self.by_service, &old.service, &old);
        for endpoint in &old.endpoints {
            unindex(&mut self.by_endpoint, &endpoint.address, &old);
        }
        true
    }

    /// Returns the keys of all Services. After a relist, the caller uses them to find the Services that were deleted.
    pub(crate) fn service_keys(&self) -> Vec<Key> {
        self.services.keys().cloned().collect()
    }

    /// The keys of all slices.
    pub(crate) fn slice_keys(&self) -> Vec<Key> {
        self.slices.keys().cloned().collect()
    }
}

/// An index of EndpointSlices. The values are sorted lists and not sets, because nearly all of them hold one slice, and a `BTreeSet`
/// allocates space for at least eleven elements.
type Index<K> = HashMap<K, Vec<Arc<SliceInfo>>>;

fn position(slices: &[Arc<SliceInfo>], slice: &SliceInfo) -> Result<usize, usize> {
    slices.binary_search_by_key(&(&slice.service, &slice.key), |s| (&s.service, &s.key))
}

fn index<K: Eq + Hash>(index: &mut Index<K>, key: K, slice: &Arc<SliceInfo>) {
    let slices = index.entry(key).or_default();
    if let Err(at) = position(slices, slice) {
        slices.insert(at, slice.clone());
    }
}

fn unindex<K: Eq + Hash>(index: &mut Index<K>, key: &K, slice: &SliceInfo) {
    let Some(slices) = index.get_mut(key) else {
        return;
    };
    if let Ok(at) = position(slices, slice) {
        slices.remove(at);
    }
    if slices.is_empty() {
        index.remove(key);
    }
}

#[cfg(test)]
mod tests;
