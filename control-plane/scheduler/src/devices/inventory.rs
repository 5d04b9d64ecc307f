//! The devices that drivers publish in ResourceSlices, grouped into pools, and the DeviceClasses that requests name.
//!
//! Upstream: `staging/src/k8s.io/dynamic-resource-allocation/structured/internal/incubating/pools_incubating.go`.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use api_client::Change;
use api_client::devices::rule_selects;
use corev1_helpers::node_selector_matches;
use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{
    CounterSet, Device, DeviceClass, DeviceCounterConsumption, DeviceTaint, DeviceTaintRule, ResourceSlice,
    ResourceSliceSpec,
};

use super::selectors::{Matches, Selectors};
use super::usage::amount;
use crate::node_info::NodeInfo;

/// The prefix of the implicit extended resource name that every DeviceClass has.
const IMPLICIT_PREFIX: &str = "deviceclass.resource.kubernetes.io/";

/// The identity of a resource pool: its driver and its name.
pub type PoolId = (String, String);

/// The devices that drivers publish in ResourceSlices, grouped into pools, and the DeviceClasses.
#[derive(Debug, Default)]
pub struct Inventory {
    pools: HashMap<PoolId, Pool>,
    /// For each node name, the device pools that have ResourceSlices with that `nodeName`, and the number of those slices. Slices without a
    /// `nodeName` are counted under the empty name.
    by_node: HashMap<String, BTreeMap<PoolId, usize>>,
    classes: HashMap<String, Arc<DeviceClass>>,
    by_extended_name: HashMap<String, Arc<DeviceClass>>,
    taint_rules: HashMap<String, Arc<DeviceTaintRule>>,
    pub selectors: Selectors,
}

/// The ResourceSlices of one device pool, from all of the pool's generations.
#[derive(Debug, Default)]
pub struct Pool {
    pub id: PoolId,
    slices: BTreeMap<String, Slice>,
    generation: i64,
    state: OnceCell<PoolState>,
}

/// The state of a resource pool. Devices are allocated only from complete pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolState {
    Complete {
        has_binding_conditions: bool,
    },
    /// The driver has not yet published all ResourceSlices of the pool.
    Incomplete,
    /// The device pool has two devices or two counter sets with the same name, a negative counter, or a device that consumes a counter that
    /// does not exist.
    Invalid,
}

#[derive(Debug)]
pub struct Slice {
    object: Arc<ResourceSlice>,
    pub matches: Matches,
}

/// A device published in a ResourceSlice.
#[derive(Clone, Copy)]
pub struct Offer<'a> {
    pub pool: &'a Pool,
    pub slice: &'a Slice,
    /// The device's index in its slice.
    pub index: usize,
    pub device: &'a Device,
}

/// The nodes from which a slice or device can be used.
#[derive(Clone, Copy)]
pub enum Reach<'a> {
    Node(&'a str),
    Selected(&'a NodeSelector),
    All,
}

impl<'a> Reach<'a> {
    fn new(name: Option<&'a str>, selector: Option<&'a NodeSelector>) -> Self {
        match (name.filter(|name| !name.is_empty()), selector) {
            (Some(name), _) => Self::Node(name),
            (None, Some(selector)) => Self::Selected(selector),
            (None, None) => Self::All,
        }
    }

    fn includes(self, node: &NodeInfo) -> bool {
        match self {
            Self::Node(name) => name == node.name,
            Self::Selected(selector) => node_selector_matches(selector, &node.name, node.labels()),
            Self::All => true,
        }
    }
}

impl<'a> Offer<'a> {
    pub fn reach(self) -> Reach<'a> {
        let device = self.device;
        match self.slice.spec().per_device_node_selection {
            Some(true) => Reach::new(device.node_name.as_deref(), device.node_selector.as_ref()),
            _ => self.slice.reach(),
        }
    }

    pub fn is_shareable(self) -> bool {
        self.device.allow_multiple_allocations == Some(true)
    }

    /// Returns the calls that a node must not make to the driver for this device.
    pub fn skipped_operations(self) -> &'a [String] {
        self.slice.spec().skip_node_operations.as_deref().unwrap_or_default()
    }
}

/// Returns whether the node's agent knows `skipNodeOperations`. Another would wait for a driver that may not run on nodes at all.
pub fn can_skip_operations(node: &NodeInfo) -> bool {
    let status = node.node.as_ref().and_then(|node| node.status.as_ref());
    let mut declared = status.iter().flat_map(|status| status.declared_features.iter().flatten());
    declared.any(|feature| feature == "DRAOptionalNodeOperations")
}

impl Slice {
    fn spec(&self) -> &ResourceSliceSpec {
        &self.object.spec
    }

    pub fn devices(&self) -> &[Device] {
        self.spec().devices.as_deref().unwrap_or_default()
    }

    fn reach(&self) -> Reach<'_> {
        let spec = self.spec();
        Reach::new(spec.node_name.as_deref(), spec.node_selector.as_ref())
    }
}

impl Pool {
    /// Returns the ResourceSlices of this device pool's newest generation, sorted by name.
    fn current(&self) -> impl Iterator<Item = &Slice> {
        let slices = self.slices.values();
        slices.filter(|slice| slice.spec().pool.generation == self.generation)
    }

    pub fn devices(&self) -> impl Iterator<Item = &Device> {
        self.current().flat_map(Slice::devices)
    }

    pub fn counter_sets(&self) -> impl Iterator<Item = &CounterSet> {
        self.current().flat_map(|slice| slice.spec().shared_counters.iter().flatten())
    }

    /// Returns the devices of this pool that are accessible from `node`.
    pub fn offers<'a>(&'a self, node: &NodeInfo) -> impl Iterator<Item = Offer<'a>> {
        let slices = self.current().filter(|slice| slice.reach().includes(node));
        let offers = slices.flat_map(move |slice| {
            let devices = slice.devices().iter().enumerate();
            devices.map(move |(index, device)| Offer { pool: self, slice, index, device })
        });
        offers
            .filter(|offer| offer.slice.spec().per_device_node_selection != Some(true) || offer.reach().includes(node))
    }

    pub fn state(&self) -> PoolState {
        *self.state.get_or_init(|| {
            let announced = self.current().next().map(|s| s.spec().pool.resource_slice_count);
            if announced != i64::try_from(self.current().count()).ok() {
                return PoolState::Incomplete;
            }
            if !self.is_valid() {
                return PoolState::Invalid;
            }
            let has_binding_conditions = self.devices().any(|d| d.binding_conditions.is_some());
            PoolState::Complete { has_binding_conditions }
        })
    }

    fn consumptions(&self) -> impl Iterator<Item = &DeviceCounterConsumption> {
        self.devices().flat_map(|device| device.consumes_counters.iter().flatten())
    }

    fn is_valid(&self) -> bool {
        let (mut names, mut sets) = (HashSet::new(), HashMap::new());
        let counters = self.counter_sets().map(|set| &set.counters).chain(self.consumptions().map(|set| &set.counters));
        self.devices().all(|device| names.insert(&device.name))
            && counters.flat_map(BTreeMap::values).all(|counter| amount(&counter.value).sign() >= 0)
            && self.counter_sets().all(|set| sets.insert(&set.name, &set.counters).is_none())
            && self.consumptions().all(|consumed| {
                let set = sets.get(&consumed.counter_set);
                set.is_some_and(|set| consumed.counters.keys().all(|name| set.contains_key(name)))
            })
    }

    fn slices_changed(&mut self) {
        let generations = self.slices.values().map(|slice| slice.spec().pool.generation);
        self.generation = generations.max().unwrap_or(0);
        self.state.take();
    }
}

/// Returns the ID of a ResourceSlice's pool, the name of its node (empty if it has none), and the slice's own name.
fn place(slice: &ResourceSlice) -> (PoolId, String, String) {
    let spec = &slice.spec;
    (
        (spec.driver.clone(), spec.pool.name.clone()),
        spec.node_name.clone().unwrap_or_default(),
        slice.metadata.name.clone().unwrap_or_default(),
    )
}

impl Inventory {
    /// Returns the pools that offer devices to the node, sorted by name. Pools whose devices have binding conditions, and so must first be
    /// attached, come last.
    pub fn pools_on(&self, node: &NodeInfo) -> Vec<&Pool> {
        let near = [node.name.as_str(), ""].into_iter().filter_map(|name| self.by_node.get(name));
        let ids: BTreeSet<&PoolId> = near.flat_map(BTreeMap::keys).collect();
        let pools = ids.into_iter().filter_map(|id| self.pools.get(id));
        let mut pools: Vec<&Pool> = pools.filter(|pool| pool.offers(node).next().is_some()).collect();
        pools.sort_by_key(|pool| pool.state() == PoolState::Complete { has_binding_conditions: true });
        pools
    }

    pub fn class(&self, name: &str) -> Option<&DeviceClass> {
        self.classes.get(name).map(Arc::as_ref)
    }

    /// Returns the name of the DeviceClass whose devices satisfy requests for the extended resource `resource`.
    pub fn class_of_resource(&self, resource: &str) -> Option<&str> {
        let class = match resource.strip_prefix(IMPLICIT_PREFIX) {
            Some(name) => self.classes.get(name),
            None => self.by_extended_name.get(resource),
        };
        class?.metadata.name.as_deref()
    }

    pub fn class_changed(&mut self, change: &Change<DeviceClass>) {
        let name = change.object().metadata.name.clone().unwrap_or_default();
        match change {
            Change::Applied { new, .. } => self.classes.insert(name, new.clone()),
            Change::Deleted(_) => self.classes.remove(&name),
        };
        // Of several with one extended resource the newest wins, then the first by name.
        let mut classes: Vec<_> = self.classes.iter().collect();
        classes.sort_by_key(|(name, class)| {
            let created = class.metadata.creation_timestamp.as_ref().map(|time| time.0);
            (created, std::cmp::Reverse(*name))
        });
        let named = classes
            .into_iter()
            .filter_map(|(_, class)| Some((class.spec.as_ref()?.extended_resource_name.clone()?, class.clone())));
        self.by_extended_name = named.collect();
    }

    /// Returns the device's own taints, and those that DeviceTaintRules give it.
    pub fn taints<'a>(&'a self, offer: Offer<'a>) -> impl Iterator<Item = &'a DeviceTaint> {
        let (driver, pool) = &offer.pool.id;
        let rules = self.taint_rules.values().filter(move |rule| rule_selects(rule, driver, pool, &offer.device.name));
        offer.device.taints.iter().flatten().chain(rules.map(|rule| &rule.spec.taint))
    }

    pub fn rule_changed(&mut self, change: &Change<DeviceTaintRule>) {
        let name = change.object().metadata.name.clone().unwrap_or_default();
        match change {
            Change::Applied { new, .. } => self.taint_rules.insert(name, new.clone()),
            Change::Deleted(_) => self.taint_rules.remove(&name),
        };
    }

    pub fn slice_changed(&mut self, change: &Change<ResourceSlice>) {
        match change {
            Change::Applied { old, new } => {
                old.iter().for_each(|old| self.remove_slice(old));
                self.add_slice(new.clone());
            }
            Change::Deleted(old) => self.remove_slice(old),
        }
    }

    fn add_slice(&mut self, object: Arc<ResourceSlice>) {
        let (id, node, name) = place(&object);
        *self.by_node.entry(node).or_default().entry(id.clone()).or_default() += 1;
        let pool = self.pools.entry(id.clone()).or_default();
        pool.id = id;
        let matches = Matches::default();
        pool.slices.insert(name, Slice { object, matches });
        pool.slices_changed();
    }

    fn remove_slice(&mut self, object: &ResourceSlice) {
        let (id, node, name) = place(object);
        let (Some(pool), Some(near)) = (self.pools.get_mut(&id), self.by_node.get_mut(&node)) else {
            return;
        };
        pool.slices.remove(&name);
        pool.slices_changed();
        if pool.slices.is_empty() {
            self.pools.remove(&id);
        }
        match near.get_mut(&id) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(near.remove(&id)),
        }
        if near.is_empty() {
            self.by_node.remove(&node);
        }
    }
}
