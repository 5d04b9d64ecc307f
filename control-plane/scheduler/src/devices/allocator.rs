//! Finds devices for ResourceClaims on one node. It does no I/O.
//!
//! `candidates` lists the devices that satisfy each request on its own, `search` finds the first compatible combination of them, and
//! `result` turns that combination into a claim's allocation.
//!
//! Upstream: `staging/src/k8s.io/dynamic-resource-allocation/structured`.

mod candidates;
mod capacity;
mod result;
mod search;

use std::cell::Cell;
use std::time::{Duration, Instant};

use api_client::ObjectKey;
use api_client::devices::device_claim;
use features::Features;
use k8s_openapi::api::resource::v1::{AllocationResult, DeviceRequest, ResourceClaim};

use super::Devices;
use super::inventory::PoolState;
use super::selectors::SelectorError;
use crate::node_info::NodeInfo;
use candidates::Candidates;
pub use candidates::Wanted;

/// The maximum number of devices in one claim.
const CLAIM_LIMIT: usize = 32;
/// The maximum number of devices for one pod. The search recurses once for each device.
const POD_LIMIT: usize = 512;
/// The number of search steps that the device allocator is granted for each second of `filterTimeout`. The number is deliberately low,
/// because other pods wait during the search: this many steps actually take far less than a second.
const STEPS_PER_SECOND: f64 = 500_000.0;
/// The number of steps that the device allocator's search takes between two checks of its deadline.
const STEPS_PER_CLOCK_READ: u64 = 4096;

/// The reason why the device search was aborted. The pod is then not scheduled to any node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AllocationError {
    #[error("timed out trying to allocate devices")]
    Timeout,
    #[error("{of}: selector #{index}: {source}")]
    Selector { of: String, index: usize, source: SelectorError },
    #[error("claim {claim}, request {request}: could not retrieve device class {class}")]
    NoClass { claim: ObjectKey, request: String, class: String },
    #[error("claim {claim}, request {request}: asks for all devices, but resource pool {pool} is currently {state}")]
    PoolUnusable { claim: ObjectKey, request: String, pool: String, state: &'static str },
    #[error("claim {claim}: number of requested devices {count} exceeds the claim limit of {CLAIM_LIMIT}")]
    ClaimTooLarge { claim: ObjectKey, count: usize },
    #[error("the pod's claims ask for more than {POD_LIMIT} devices")]
    PodTooLarge,
}

/// The remaining budget of search steps for one pod, across all nodes. Counting steps keeps decisions deterministic, and the deadline ends
/// work that the count underestimates.
#[derive(Debug)]
pub struct Steps {
    left: Cell<u64>,
    deadline: Option<Instant>,
}

impl Steps {
    /// Creates the budget of search steps for allocating one pod's devices. It allows as many steps as are expected to fit into `timeout`.
    /// A `timeout` of zero means no limit.
    pub fn new(timeout: Duration) -> Self {
        let timeout = if timeout.is_zero() { Duration::MAX } else { timeout };
        Self {
            left: Cell::new((timeout.as_secs_f64() * STEPS_PER_SECOND) as u64),
            deadline: Instant::now().checked_add(timeout),
        }
    }

    pub fn spend(&self, steps: u64) {
        let before = self.left.get();
        let left = before.saturating_sub(steps);
        let is_late = left / STEPS_PER_CLOCK_READ != before / STEPS_PER_CLOCK_READ
            && self.deadline.is_some_and(|at| at < Instant::now());
        self.left.set(if is_late { 0 } else { left });
    }

    fn take(&self, steps: usize) -> Result<(), AllocationError> {
        self.spend(steps as u64);
        match self.left.get() {
            0 => Err(AllocationError::Timeout),
            _ => Ok(()),
        }
    }
}

/// The result of a device search on one node.
#[derive(Debug)]
pub enum Outcome {
    /// The search succeeded, with one allocation for each claim.
    Allocated(Vec<AllocationResult>),
    NoDevices,
    /// No combination of devices satisfies the claims, and the search skipped at least one invalid device pool. The pool's driver must
    /// correct that pool.
    InvalidPools,
}

pub fn requests(claim: &ResourceClaim) -> &[DeviceRequest] {
    let devices = device_claim(claim);
    devices.and_then(|d| d.requests.as_deref()).unwrap_or_default()
}

/// Allocates devices on the node for all of the claims, or for none.
pub fn allocate(
    devices: &Devices,
    node: &NodeInfo,
    claims: &[&ResourceClaim],
    steps: &Steps,
    features: Features,
) -> Result<Outcome, AllocationError> {
    let pools = devices.inventory.pools_on(node);
    let mut candidates = Candidates::new(devices, node, &pools, steps, features);
    let mut all = Vec::new();
    let mut most = 0;
    for (at, claim) in claims.iter().enumerate() {
        let own = requests(claim).iter().map(|request| candidates.request(at, claim, request));
        let own = own.collect::<Result<Vec<_>, _>>()?;
        let count = own.iter().map(|request| request.fewest()).fold(0, usize::saturating_add);
        if count > CLAIM_LIMIT {
            let claim = ObjectKey::of(*claim);
            return Err(AllocationError::ClaimTooLarge { claim, count });
        }
        let largest = own.iter().map(|request| request.most()).fold(0, usize::saturating_add);
        most += largest.min(CLAIM_LIMIT);
        if most > POD_LIMIT {
            return Err(AllocationError::PodTooLarge);
        }
        all.extend(own);
    }
    let Some(picks) = search::run(&all, steps)? else {
        return Ok(if pools.iter().any(|pool| pool.state() == PoolState::Invalid) {
            Outcome::InvalidPools
        } else {
            Outcome::NoDevices
        });
    };
    let results = claims.iter().enumerate().map(|(at, claim)| {
        let own: Vec<_> = picks.iter().filter(|pick| pick.claim == at).collect();
        result::allocation(claim, &own, &node.name, features)
    });
    Ok(Outcome::Allocated(results.collect()))
}
