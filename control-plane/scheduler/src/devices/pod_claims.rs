//! The ResourceClaims of one pod: whether they can be used at all, and which devices they would get on a node.
//!
//! Upstream: `pkg/scheduler/framework/plugins/dynamicresources/dynamicresources.go`.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use api_client::ObjectKey;
use api_client::devices::{
    ClaimName, allocated_devices, allocation, can_be_reserved, is_made_for, is_reserved_for, pod_claims,
};
use corev1_helpers::node_selector_matches;
use features::Features;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use k8s_openapi::jiff::Timestamp;

use super::allocator::{AllocationError, Outcome, Steps, Wanted, allocate, requests};
use super::extended::{self, Mappings};
use super::inventory::can_skip_operations;
use super::{BindingState, Devices};
use crate::framework::Rejection;
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

pub const NOT_ON_NODE: &str = "resourceclaim not available on the node";
/// The maximum number of entries in `firstAvailable`.
const ALTERNATIVES_LIMIT: i64 = 8;

/// The ResourceClaims and device-backed extended resources of one pod, looked up once for all nodes.
pub struct PodClaims<'a> {
    pod: &'a PodInfo,
    devices: &'a Devices,
    /// The pod's claims, without duplicates.
    pub claims: Vec<&'a Arc<ResourceClaim>>,
    /// The extended resources that the pod requests and that a DeviceClass backs, each with that class.
    extended: Vec<(&'a str, &'a str)>,
    features: Features,
}

/// The allocations that a pod's unallocated claims would get on a node.
pub struct Fit {
    pub allocations: Vec<(Arc<ResourceClaim>, AllocationResult)>,
    /// For each extended resource of the pod's containers, the device request that serves it. If this is set, the last claim in
    /// `allocations` is the ResourceClaim for those resources, which has yet to be created.
    pub mappings: Option<Mappings>,
}

/// The reason why a node cannot satisfy a pod's claims.
pub enum Unfit {
    Rejected(Cow<'static, str>),
    /// No other node is tried either.
    Failed(AllocationError),
}

impl From<AllocationError> for Unfit {
    fn from(error: AllocationError) -> Self {
        match error {
            AllocationError::PoolUnusable { .. } => Self::Rejected(error.to_string().into()),
            _ => Self::Failed(error),
        }
    }
}

/// Returns whether every ResourceClaim that must be generated for the pod from a ResourceClaimTemplate exists.
pub fn are_generated(pod: &PodInfo, devices: &Devices) -> bool {
    pod_claims(&pod.pod).iter().all(|entry| match ClaimName::of(&pod.pod, entry) {
        ClaimName::Pending => false,
        ClaimName::Generated(name) => devices.claims.get(&ObjectKey::new(&pod.key.namespace, name)).is_some(),
        ClaimName::Given(_) | ClaimName::Unneeded => true,
    })
}

/// Returns whether the claim's allocated devices, if it has any, can be used from the node.
pub fn is_available_on(claim: &ResourceClaim, node: &NodeInfo, binding_timeout: Duration, now: Timestamp) -> bool {
    let selector = allocation(claim).and_then(|allocation| allocation.node_selector.as_ref());
    let state = || BindingState::of(claim, binding_timeout, now);
    let mut devices = allocation(claim).into_iter().flat_map(allocated_devices);
    let skips_operations = devices.any(|device| device.skip_node_operations.iter().flatten().next().is_some());
    selector.is_none_or(|selector| node_selector_matches(selector, &node.name, node.labels()))
        && (!skips_operations || can_skip_operations(node))
        && matches!(state(), BindingState::Ready | BindingState::Pending)
}

fn being_allocated(key: &ObjectKey) -> Rejection {
    Rejection::unresolvable(format!("resource claim {key} is in the process of being allocated"))
}

impl<'a> PodClaims<'a> {
    /// Looks up the pod's claims. Returns `None` if the pod needs no devices.
    pub fn of(pod: &'a PodInfo, devices: &'a Devices, features: Features) -> Result<Option<Self>, Rejection> {
        let entries = pod_claims(&pod.pod);
        if entries.is_empty() && pod.requests.others.is_empty() {
            return Ok(None);
        }
        let mut own = Self::without_claims(pod, devices, features);
        for entry in entries {
            let name = ClaimName::of(&pod.pod, entry);
            if let Some(claim) = own.usable(name)?
                && !own.claims.iter().any(|known| Arc::ptr_eq(known, claim))
            {
                own.claims.push(claim);
            }
        }
        if !own.extended.is_empty() {
            if let Some(key) = devices.claims.in_flight_for(&pod.uid) {
                return Err(being_allocated(key));
            }
            if Self::leftover(pod, devices).is_some() {
                return Err(Rejection::unresolvable("cannot schedule extended resource claim"));
            }
        }
        Ok(Some(own).filter(|own| !own.claims.is_empty() || !own.extended.is_empty()))
    }

    fn without_claims(pod: &'a PodInfo, devices: &'a Devices, features: Features) -> Self {
        let asked = pod.requests.others.iter().filter(|(_, amount)| **amount > 0);
        let backed = asked.filter_map(|(name, _)| Some((name.as_str(), devices.inventory.class_of_resource(name)?)));
        Self { pod, devices, claims: Vec::new(), extended: backed.collect(), features }
    }

    /// Returns the ResourceClaim that an earlier scheduling attempt created for the pod's extended resources, if that attempt did not bind
    /// the pod. Such a claim is already allocated for one particular node.
    pub fn leftover(pod: &PodInfo, devices: &'a Devices) -> Option<&'a Arc<ResourceClaim>> {
        if pod.requests.others.is_empty() {
            return None;
        }
        let named = devices.claims.with_prefix(&pod.key.namespace, &extended::name_prefix(&pod.pod));
        named.into_iter().find(|claim| extended::is_claim_of(claim, &pod.pod))
    }

    fn usable(&self, name: ClaimName<'_>) -> Result<Option<&'a Arc<ResourceClaim>>, Rejection> {
        let pod = &self.pod.key;
        let reject = |why: String| Err(Rejection::unresolvable(why));
        let key = match name {
            ClaimName::Unneeded => return Ok(None),
            ClaimName::Pending => {
                return reject(format!("pod \"{pod}\": ResourceClaim not created yet"));
            }
            ClaimName::Given(name) | ClaimName::Generated(name) => ObjectKey::new(&pod.namespace, name),
        };
        let Some(claim) = self.devices.claims.get(&key) else {
            return reject(format!("could not find ResourceClaim \"{key}\""));
        };
        if claim.metadata.deletion_timestamp.is_some() {
            return reject(format!("resourceclaim \"{}\" is being deleted", key.name));
        }
        if matches!(name, ClaimName::Generated(_)) && !is_made_for(claim, &self.pod.pod) {
            return reject(format!("ResourceClaim {key} was not created for Pod {pod} (Pod is not owner)"));
        }
        if allocation(claim).is_some() {
            return if can_be_reserved(claim) || is_reserved_for(claim, &self.pod.pod) {
                Ok(Some(claim))
            } else {
                reject("resourceclaim in use".into())
            };
        }
        if self.devices.claims.is_in_flight(&key) {
            return Err(being_allocated(&key));
        }
        let mut wanted = requests(claim).iter().flat_map(Wanted::all_of);
        match wanted.find(|wanted| self.devices.inventory.class(wanted.class).is_none()) {
            Some(Wanted { name, class, .. }) => reject(format!("request {name}: device class {class} does not exist")),
            None => Ok(Some(claim)),
        }
    }

    pub fn on(&self, node: &NodeInfo, binding_timeout: Duration, now: Timestamp, steps: &Steps) -> Result<Fit, Unfit> {
        if !self.claims.iter().all(|claim| is_available_on(claim, node, binding_timeout, now)) {
            return Err(Unfit::Rejected(NOT_ON_NODE.into()));
        }
        let open = self.claims.iter().filter(|claim| allocation(claim).is_none());
        let mut open: Vec<Arc<ResourceClaim>> = open.map(|claim| Arc::clone(claim)).collect();
        // Where a device plugin offers the resource, it serves the pod.
        let mut extended = self.extended.clone();
        extended.retain(|(name, _)| node.allocatable.others.get(*name).is_none_or(|amount| *amount == 0));
        let made = (!extended.is_empty()).then(|| extended::claim(&self.pod.pod, &extended));
        let (claim, mappings) = made.filter(|(_, mappings)| !mappings.is_empty()).unzip();
        open.extend(claim.map(Arc::new));
        let claims: Vec<&ResourceClaim> = open.iter().map(Arc::as_ref).collect();
        match allocate(self.devices, node, &claims, steps, self.features)? {
            Outcome::Allocated(results) => {
                let allocations = open.into_iter().zip(results).collect();
                Ok(Fit { allocations, mappings })
            }
            Outcome::NoDevices => Err(Unfit::Rejected("cannot allocate all claims".into())),
            Outcome::InvalidPools => Err(Unfit::Rejected("invalid resource pools were encountered".into())),
        }
    }

    /// Returns whether an unallocated claim of the pod has a request with alternatives (`firstAvailable`). Nodes can then differ in which
    /// alternative they satisfy.
    pub fn have_preferences(&self) -> bool {
        let open = self.claims.iter().filter(|claim| allocation(claim).is_none());
        open.flat_map(|claim| requests(claim)).any(|request| request.first_available.is_some())
    }
}

impl Fit {
    /// Scores these device allocations by how well they meet the claims' preferences. The score is higher if the subrequests that got
    /// devices come earlier in their `firstAvailable` lists.
    pub fn preference(&self) -> i64 {
        let of_claim = |(claim, allocation): &(Arc<ResourceClaim>, AllocationResult)| -> i64 {
            let is_chosen =
                |wanted: &Wanted<'_>| allocated_devices(allocation).iter().any(|d| d.request == wanted.name);
            let listed = requests(claim).iter().filter(|request| request.first_available.is_some());
            let ranks = listed.filter_map(|request| Wanted::all_of(request).iter().position(is_chosen));
            ranks.map(|rank| ALTERNATIVES_LIMIT - rank as i64).sum()
        };
        self.allocations.iter().map(of_claim).sum()
    }
}
