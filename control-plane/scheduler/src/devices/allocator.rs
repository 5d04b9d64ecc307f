//! Finds devices for claims on one node. Pure.
//!
//! `candidates` lists, for each request, the devices that suit it taken alone; `search` finds the first combination of them
//! that fits together; `result` writes that down as a claim's allocation.
//!
//! Upstream: `staging/src/k8s.io/dynamic-resource-allocation/structured`.

mod candidates;
mod capacity;
mod result;
mod search;

use std::cell::Cell;
use std::time::{Duration, Instant};

use api_client::ObjectKey;
use k8s_openapi::api::resource::v1::{AllocationResult, DeviceRequest, ResourceClaim};

use super::Devices;
use super::inventory::PoolState;
use super::selectors::SelectorError;
use crate::node_info::NodeInfo;
use candidates::Candidates;
pub use candidates::Wanted;

/// Devices of one claim.
const CLAIM_LIMIT: usize = 32;
/// Devices of one pod. The search recurses for each.
const POD_LIMIT: usize = 512;
/// What a second of `filterTimeout` allows. Other pods wait for a decision, so this is far less than a second's work.
const STEPS_PER_SECOND: f64 = 500_000.0;
/// The clock is read once in so many steps.
const STEPS_PER_CLOCK_READ: u64 = 4096;

/// Why the search ended without an answer. The pod is not scheduled to any node then.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AllocationError {
    #[error("timed out trying to allocate devices")]
    Timeout,
    #[error("{of}: selector #{index}: {source}")]
    Selector {
        of: String,
        index: usize,
        source: SelectorError,
    },
    #[error("claim {claim}, request {request}: could not retrieve device class {class}")]
    NoClass {
        claim: ObjectKey,
        request: String,
        class: String,
    },
    #[error(
        "claim {claim}, request {request}: asks for all devices, but resource pool {pool} is currently {state}"
    )]
    PoolUnusable {
        claim: ObjectKey,
        request: String,
        pool: String,
        state: &'static str,
    },
    #[error(
        "claim {claim}: number of requested devices {count} exceeds the claim limit of {CLAIM_LIMIT}"
    )]
    ClaimTooLarge { claim: ObjectKey, count: usize },
    #[error("the pod's claims ask for more than {POD_LIMIT} devices")]
    PodTooLarge,
}

/// The work that is left for one pod, over all nodes. It is counted, so that the same cluster gives the same decision. The
/// deadline ends work that the count underestimates.
#[derive(Debug)]
pub struct Steps {
    left: Cell<u64>,
    deadline: Option<Instant>,
}

impl Steps {
    /// A timeout of zero sets no limit.
    pub fn new(timeout: Duration) -> Self {
        let timeout = if timeout.is_zero() {
            Duration::MAX
        } else {
            timeout
        };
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

/// What a search has found.
#[derive(Debug)]
pub enum Outcome {
    /// One for each claim.
    Allocated(Vec<AllocationResult>),
    NoDevices,
    /// Nor is there a combination, but a pool was left out that its driver must correct.
    InvalidPools,
}

pub fn requests(claim: &ResourceClaim) -> &[DeviceRequest] {
    let devices = claim.spec.devices.as_ref();
    devices
        .and_then(|d| d.requests.as_deref())
        .unwrap_or_default()
}

/// Devices for all of the claims, or for none.
pub fn allocate(
    devices: &Devices,
    node: &NodeInfo,
    claims: &[&ResourceClaim],
    steps: &Steps,
) -> Result<Outcome, AllocationError> {
    let pools = devices.inventory.pools_on(node);
    let mut candidates = Candidates::new(devices, node, &pools, steps);
    let mut all = Vec::new();
    let mut most = 0;
    for (at, claim) in claims.iter().enumerate() {
        let own = requests(claim)
            .iter()
            .map(|request| candidates.request(at, claim, request));
        let own = own.collect::<Result<Vec<_>, _>>()?;
        let count = own
            .iter()
            .map(|request| request.fewest())
            .fold(0, usize::saturating_add);
        if count > CLAIM_LIMIT {
            let claim = ObjectKey::of(*claim);
            return Err(AllocationError::ClaimTooLarge { claim, count });
        }
        let largest = own
            .iter()
            .map(|request| request.most())
            .fold(0, usize::saturating_add);
        most += largest.min(CLAIM_LIMIT);
        if most > POD_LIMIT {
            return Err(AllocationError::PodTooLarge);
        }
        all.extend(own);
    }
    let Some(picks) = search::run(&all, steps)? else {
        return Ok(
            if pools.iter().any(|pool| pool.state() == PoolState::Invalid) {
                Outcome::InvalidPools
            } else {
                Outcome::NoDevices
            },
        );
    };
    let results = claims.iter().enumerate().map(|(at, claim)| {
        let own: Vec<_> = picks.iter().filter(|pick| pick.claim == at).collect();
        result::allocation(claim, &own, &node.name)
    });
    Ok(Outcome::Allocated(results.collect()))
}
