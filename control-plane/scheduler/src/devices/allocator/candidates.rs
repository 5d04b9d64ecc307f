//! Lists the devices that could satisfy one request of a ResourceClaim, without regard to the other requests. Such a device matches the
//! request's selectors, is free, has only tolerated taints, and has enough capacity.

use std::collections::HashMap;

use api_client::ObjectKey;
use api_client::devices::{device_claim, tolerates};
use cel::DeviceValue;
use component_helpers::Quantity;
use features::{Features, Gate, KubernetesVersion};
use k8s_openapi::api::resource::v1::{
    CapacityRequirements, Device, DeviceClass, DeviceConstraint, DeviceRequest, DeviceSelector, DeviceTaint,
    DeviceToleration, ResourceClaim,
};

use super::capacity::{Draw, draws, provides};
use super::{AllocationError, Steps};
use crate::devices::Devices;
use crate::devices::inventory::{Offer, Pool, PoolId, PoolState, can_skip_operations};
use crate::devices::selectors::attribute_value;
use crate::devices::usage::{DeviceUsage, amount};
use crate::node_info::NodeInfo;

/// The identity of a shared counter: its pool, its counter set and its name.
pub type CounterId<'a> = (&'a PoolId, &'a str, &'a str);

/// A device request of a claim, with its alternatives in order of preference.
pub struct Request<'a> {
    /// The index of this device request's ResourceClaim among the claims that are being allocated.
    pub claim: usize,
    pub alternatives: Vec<Alternative<'a>>,
}

impl Request<'_> {
    pub fn fewest(&self) -> usize {
        self.alternatives.iter().map(|a| a.count).min().unwrap_or(0)
    }

    pub fn most(&self) -> usize {
        self.alternatives.iter().map(|a| a.count).max().unwrap_or(0)
    }
}

/// A concrete device request: either `exactly` or one entry of `firstAvailable`.
pub struct Wanted<'a> {
    /// The name of the entry in the claim's `requests` that this request comes from. For a subrequest in `firstAvailable`, it is the name
    /// of the enclosing request.
    parent: &'a str,
    /// The full name of the device request within its ResourceClaim: `REQUEST` or `REQUEST/SUBREQUEST`.
    pub name: String,
    pub class: &'a str,
    /// The number of devices requested, or `None` for all matching devices.
    count: Option<i64>,
    pub admin_access: bool,
    selectors: &'a [DeviceSelector],
    pub tolerations: &'a [DeviceToleration],
    capacity: Option<&'a CapacityRequirements>,
}

impl<'a> Wanted<'a> {
    pub fn all_of(request: &'a DeviceRequest) -> Vec<Self> {
        let count = |mode: Option<&str>, count: Option<i64>| (mode != Some("All")).then(|| count.unwrap_or(1));
        let exactly = request.exactly.iter().map(|exact| Self {
            parent: &request.name,
            name: request.name.clone(),
            class: &exact.device_class_name,
            count: count(exact.allocation_mode.as_deref(), exact.count),
            admin_access: exact.admin_access == Some(true),
            selectors: exact.selectors.as_deref().unwrap_or_default(),
            tolerations: exact.tolerations.as_deref().unwrap_or_default(),
            capacity: exact.capacity.as_ref(),
        });
        let listed = request.first_available.iter().flatten().map(|sub| Self {
            parent: &request.name,
            name: format!("{}/{}", request.name, sub.name),
            class: &sub.device_class_name,
            count: count(sub.allocation_mode.as_deref(), sub.count),
            admin_access: false,
            selectors: sub.selectors.as_deref().unwrap_or_default(),
            tolerations: sub.tolerations.as_deref().unwrap_or_default(),
            capacity: sub.capacity.as_ref(),
        });
        exactly.chain(listed).collect()
    }

    /// Returns whether this device request is named in `names`, the `requests` list of a ResourceClaim's constraint or device
    /// configuration. An empty list stands for all requests.
    pub fn is_among(&self, names: Option<&[String]>) -> bool {
        let names = names.unwrap_or_default();
        names.is_empty() || names.iter().any(|name| name == self.parent || *name == self.name)
    }

    fn tolerates<'t>(&self, taints: impl Iterator<Item = &'t DeviceTaint>) -> bool {
        let mut taints = taints.filter(|t| matches!(t.effect.as_str(), "NoSchedule" | "NoExecute"));
        taints.all(|taint| self.tolerations.iter().any(|one| tolerates(one, taint)))
    }
}

pub struct Alternative<'a> {
    pub wanted: Wanted<'a>,
    pub class: &'a DeviceClass,
    /// The number of devices to allocate, which is at least 1.
    pub count: usize,
    pub candidates: Vec<Candidate<'a>>,
    /// The error from evaluating one of the request's CEL selectors for a device, if that failed. The list of candidate devices ends before
    /// that device, so the error matters only if the listed candidates are not enough.
    pub error: Option<AllocationError>,
}

pub struct Candidate<'a> {
    pub offer: Offer<'a>,
    pub capacities: Vec<Draw<&'a str>>,
    /// The shared counters that the device would consume. Empty with admin access, and if it is already allocated.
    pub counters: Vec<Draw<CounterId<'a>>>,
    pub constrained: Vec<Constrained<'a>>,
}

/// The values that a device has for the attribute that one of the claim's constraints names.
pub struct Constrained<'a> {
    /// The index of the constraint in the ResourceClaim's list of device constraints.
    pub constraint: usize,
    pub must_differ: bool,
    /// The attribute's value, or the elements of its list.
    pub values: Vec<DeviceValue<'a>>,
}

/// The result of checking whether a device can be allocated for a device request.
enum Suits<'a> {
    Yes(Candidate<'a>),
    /// The device matches the request's selectors but cannot be allocated, for example because it is already in use or has a taint that the
    /// request does not tolerate.
    Unavailable,
    No,
}

/// Lists the candidate devices for requests on one node.
pub struct Candidates<'a> {
    devices: &'a Devices,
    node: &'a NodeInfo,
    pools: &'a [&'a Pool],
    steps: &'a Steps,
    /// The amount of each shared counter that is left after subtracting what the allocated devices consume. It covers only the pools
    /// examined so far.
    counters: HashMap<CounterId<'a>, Quantity>,
    features: Features,
}

impl<'a> Candidates<'a> {
    pub fn new(
        devices: &'a Devices,
        node: &'a NodeInfo,
        pools: &'a [&'a Pool],
        steps: &'a Steps,
        features: Features,
    ) -> Self {
        let counters = HashMap::new();
        Self { devices, node, pools, steps, counters, features }
    }

    pub fn request(
        &mut self,
        at: usize,
        claim: &'a ResourceClaim,
        request: &'a DeviceRequest,
    ) -> Result<Request<'a>, AllocationError> {
        let alternatives = Wanted::all_of(request).into_iter();
        let alternatives = alternatives.map(|wanted| self.alternative(claim, wanted));
        Ok(Request { claim: at, alternatives: alternatives.collect::<Result<_, _>>()? })
    }

    fn alternative(
        &mut self,
        claim: &'a ResourceClaim,
        wanted: Wanted<'a>,
    ) -> Result<Alternative<'a>, AllocationError> {
        let class = self.devices.inventory.class(wanted.class);
        let class = class.ok_or_else(|| AllocationError::NoClass {
            claim: ObjectKey::of(claim),
            request: wanted.name.clone(),
            class: wanted.class.to_owned(),
        })?;
        let (mut candidates, mut unavailable, mut error) = (Vec::new(), 0, None);
        'pools: for pool in self.usable_pools(claim, &wanted)? {
            for offer in pool.offers(self.node) {
                self.steps.take(1)?;
                match self.suits(claim, &wanted, class, offer) {
                    Ok(Suits::Yes(candidate)) => candidates.push(candidate),
                    Ok(Suits::Unavailable) => unavailable += 1,
                    Ok(Suits::No) => {}
                    Err(failed) if wanted.count.is_none() => return Err(failed),
                    Err(failed) => {
                        error = Some(failed);
                        break 'pools;
                    }
                }
            }
        }
        let count = match wanted.count {
            Some(count) => usize::try_from(count).unwrap_or(usize::MAX),
            None => candidates.len() + unavailable,
        };
        Ok(Alternative { wanted, class, count: count.max(1), candidates, error })
    }

    /// Returns the device pools whose ResourceSlices have all been published. If `wanted` requests all matching devices, it fails when a
    /// pool is incomplete or invalid, because the full set of devices is then unknown.
    fn usable_pools(&self, claim: &ResourceClaim, wanted: &Wanted<'_>) -> Result<Vec<&'a Pool>, AllocationError> {
        let mut usable = Vec::new();
        for pool in self.pools {
            let state = match pool.state() {
                PoolState::Complete { .. } => {
                    usable.push(*pool);
                    continue;
                }
                _ if wanted.count.is_some() => continue,
                PoolState::Incomplete => "being updated",
                PoolState::Invalid => "invalid",
            };
            return Err(AllocationError::PoolUnusable {
                claim: ObjectKey::of(claim),
                request: wanted.name.clone(),
                pool: format!("{}/{}", pool.id.0, pool.id.1),
                state,
            });
        }
        Ok(usable)
    }

    fn usage(&self, pool: &Pool, device: &str) -> Option<&'a DeviceUsage> {
        self.devices.claims.usage.of(&pool.id)?.get(device)
    }

    fn suits(
        &mut self,
        claim: &'a ResourceClaim,
        wanted: &Wanted<'a>,
        class: &DeviceClass,
        offer: Offer<'a>,
    ) -> Result<Suits<'a>, AllocationError> {
        let usage = self.usage(offer.pool, &offer.device.name);
        let is_taken = !wanted.admin_access && usage.is_some_and(|usage| usage.exclusive > 0 || !offer.is_shareable());
        if is_taken && wanted.count.is_some() {
            return Ok(Suits::No);
        }
        let of_class = class.spec.as_ref().and_then(|spec| spec.selectors.as_deref());
        let of_class = of_class.unwrap_or_default();
        if !self.selects(of_class, offer, || format!("class {}", wanted.class))?
            || !self.selects(wanted.selectors, offer, || format!("claim {}", ObjectKey::of(claim)))?
        {
            return Ok(Suits::No);
        }
        let capacities = if wanted.admin_access {
            provides(&offer.pool.id.0, offer.device, wanted.capacity, self.features).then(Vec::new)
        } else {
            draws(&offer.pool.id.0, offer.device, wanted.capacity, usage, self.features)
        };
        let Some(capacities) = capacities else {
            // A request for all devices must not leave out one that is large enough, but used up by others.
            let is_used_up = wanted.count.is_none()
                && self.features.since(KubernetesVersion::V1_37)
                && draws(&offer.pool.id.0, offer.device, wanted.capacity, None, self.features).is_some();
            return Ok(if is_used_up { Suits::Unavailable } else { Suits::No });
        };
        let constrained = constrained(claim, wanted, offer, self.features);
        let is_usable = !is_taken
            && wanted.tolerates(self.devices.inventory.taints(offer))
            && (offer.skipped_operations().is_empty()
                || self.features.enabled(Gate::DRAOptionalNodeOperations) && can_skip_operations(self.node));
        let Some(constrained) = constrained.filter(|_| is_usable) else {
            return Ok(Suits::Unavailable);
        };
        let counters = if usage.is_some() || wanted.admin_access { Vec::new() } else { self.counters(offer) };
        if counters.iter().any(|draw| draw.amount > draw.available) {
            return Ok(Suits::Unavailable);
        }
        Ok(Suits::Yes(Candidate { offer, capacities, counters, constrained }))
    }

    fn selects(
        &self,
        selectors: &[DeviceSelector],
        offer: Offer<'_>,
        of: impl Fn() -> String,
    ) -> Result<bool, AllocationError> {
        for (index, selector) in selectors.iter().enumerate() {
            self.steps.take(1)?;
            let expression = selector.cel.as_ref().map_or("", |cel| cel.expression.as_str());
            let matches = self.devices.inventory.selectors.matches(expression, offer, self.steps, self.features);
            if !matches.map_err(|source| AllocationError::Selector { of: of(), index, source })? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn counters(&mut self, offer: Offer<'a>) -> Vec<Draw<CounterId<'a>>> {
        let draws = consumption(offer.pool, offer.device).map(|(of, amount)| {
            if !self.counters.contains_key(&of) {
                self.count_pool(offer.pool);
            }
            let available = self.counters.get(&of).copied().unwrap_or(Quantity::ZERO);
            Draw { of, amount, available }
        });
        draws.collect()
    }

    /// Computes how much is left of each of the pool's shared counters, by subtracting what the allocated devices consume. Allocated
    /// devices on other nodes count too.
    fn count_pool(&mut self, pool: &'a Pool) {
        for set in pool.counter_sets() {
            for (name, counter) in &set.counters {
                let id = (&pool.id, set.name.as_str(), name.as_str());
                self.counters.insert(id, amount(&counter.value));
            }
        }
        for device in pool.devices() {
            self.steps.spend(1);
            if self.usage(pool, &device.name).is_some() {
                for (id, amount) in consumption(pool, device) {
                    self.counters.entry(id).and_modify(|left| *left = *left - amount);
                }
            }
        }
    }
}

fn consumption<'a>(pool: &'a Pool, device: &'a Device) -> impl Iterator<Item = (CounterId<'a>, Quantity)> {
    let sets = device.consumes_counters.iter().flatten();
    sets.flat_map(move |set| {
        set.counters.iter().map(move |(name, counter)| {
            let id = (&pool.id, set.counter_set.as_str(), name.as_str());
            (id, amount(&counter.value))
        })
    })
}

/// Returns the values that the offered device has for each attribute that a constraint of the claim names. Only the constraints that apply
/// to the request `wanted` count. Returns `None` if the device lacks one of these attributes.
fn constrained<'a>(
    claim: &ResourceClaim,
    wanted: &Wanted<'_>,
    offer: Offer<'a>,
    features: Features,
) -> Option<Vec<Constrained<'a>>> {
    let all = device_claim(claim).into_iter().flat_map(|d| d.constraints.iter().flatten());
    let own = all.enumerate().filter(|(_, c)| wanted.is_among(c.requests.as_deref()));
    let of = |(constraint, spec): (usize, &DeviceConstraint)| {
        let name = spec.match_attribute.as_ref().or(spec.distinct_attribute.as_ref())?;
        let attributes = offer.device.attributes.as_ref()?;
        let short = || name.strip_prefix(offer.pool.id.0.as_str())?.strip_prefix('/');
        let attribute = attributes.get(name).or_else(|| attributes.get(short()?))?;
        let mut values = match attribute_value(attribute)? {
            DeviceValue::List(values) => features.enabled(Gate::DRAListTypeAttributes).then_some(values)?,
            value => vec![value],
        };
        for value in &mut values {
            // Versions that differ only in their build are equal.
            if let DeviceValue::Version(text) = value {
                *text = text.split_once('+').map_or(*text, |(version, _)| version);
            }
        }
        Some(Constrained { constraint, must_differ: spec.match_attribute.is_none(), values })
    };
    own.map(of).collect()
}
