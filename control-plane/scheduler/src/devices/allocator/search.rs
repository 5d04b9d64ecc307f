//! Finds the first compatible combination of candidate devices by backtracking: no device is used twice, no constraint is violated, and no
//! capacity or counter is exceeded. The only state is the stack of picks.

use std::collections::HashSet;

use k8s_openapi::api::resource::v1::Device;

use super::candidates::{Alternative, Candidate, Request};
use super::capacity::Draw;
use super::{AllocationError, CLAIM_LIMIT, Steps};

/// A device that the search has tentatively chosen for a request.
pub struct Pick<'a> {
    pub claim: usize,
    pub alternative: &'a Alternative<'a>,
    pub candidate: &'a Candidate<'a>,
    /// Whether this is the search's first choice of this device without admin access. Only that choice consumes the device's counters.
    is_first: bool,
}

struct Search<'a> {
    requests: &'a [Request<'a>],
    steps: &'a Steps,
    picks: Vec<Pick<'a>>,
}

/// Searches for a combination of devices. Returns the picks in request order, or `None` if there is no combination.
pub fn run<'a>(requests: &'a [Request<'a>], steps: &'a Steps) -> Result<Option<Vec<Pick<'a>>>, AllocationError> {
    if are_too_few(requests, steps)? {
        let alternatives = requests.iter().flat_map(|request| &request.alternatives);
        let mut errors = alternatives.filter_map(|alternative| alternative.error.clone());
        return errors.next().map_or(Ok(None), Err);
    }
    let picks = Vec::new();
    let mut search = Search { requests, steps, picks };
    Ok(search.request(0)?.then_some(search.picks))
}

/// Returns whether there are too few candidate devices for any combination to satisfy the requests. Without this check, the search would
/// have to try every order of the devices before it fails.
fn are_too_few(requests: &[Request<'_>], steps: &Steps) -> Result<bool, AllocationError> {
    let lacks = |alternative: &Alternative<'_>| alternative.candidates.len() < alternative.count;
    if requests.iter().any(|request| request.alternatives.iter().all(lacks)) {
        return Ok(true);
    }
    if requests.len() < 2 {
        return Ok(false);
    }
    let exclusive: Vec<_> = requests.iter().filter_map(|r| Some((exclusive_devices(r)?, r.fewest()))).collect();
    let all: HashSet<_> = exclusive.iter().flat_map(|(devices, _)| devices).copied().collect();
    for devices in exclusive.iter().map(|(devices, _)| devices).chain([&all]) {
        steps.take(exclusive.len() * devices.len())?;
        let within = exclusive.iter().filter(|(other, _)| other.is_subset(devices));
        if within.map(|(_, count)| count).sum::<usize>() > devices.len() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the request's candidate devices, or `None` if any of them would be shared or used with admin access.
fn exclusive_devices(request: &Request<'_>) -> Option<HashSet<*const Device>> {
    let mut devices = HashSet::new();
    for alternative in &request.alternatives {
        for candidate in &alternative.candidates {
            if alternative.wanted.admin_access || candidate.offer.is_shareable() {
                return None;
            }
            devices.insert(std::ptr::from_ref(candidate.offer.device));
        }
    }
    Some(devices)
}

impl<'a> Search<'a> {
    /// Continues the search for devices with the request at index `at`. Returns whether devices were found for it and for all later
    /// requests.
    fn request(&mut self, at: usize) -> Result<bool, AllocationError> {
        let Some(request) = self.requests.get(at) else {
            return Ok(true);
        };
        let held = self.picks.iter().filter(|pick| pick.claim == request.claim).count();
        for alternative in &request.alternatives {
            if alternative.count <= CLAIM_LIMIT - held && self.devices(at, alternative, 0, alternative.count)? {
                return Ok(true);
            }
            if let Some(error) = &alternative.error {
                return Err(error.clone());
            }
        }
        Ok(false)
    }

    /// Chooses `missing` more devices for the request at index `at`, from its candidates at index `from` and later. Earlier candidates are
    /// not tried again, because the order in which devices are chosen does not matter.
    fn devices(
        &mut self,
        at: usize,
        alternative: &'a Alternative<'a>,
        from: usize,
        missing: usize,
    ) -> Result<bool, AllocationError> {
        if missing == 0 {
            return self.request(at + 1);
        }
        let claim = self.requests[at].claim;
        for index in from..(alternative.candidates.len() + 1).saturating_sub(missing) {
            let candidate = &alternative.candidates[index];
            let values: usize = candidate.constrained.iter().map(|own| own.values.len()).sum();
            let checks = 1 + candidate.counters.len() + values;
            self.steps.take(1 + self.picks.len() * checks / 4)?;
            let Some(pick) = self.pick(claim, alternative, candidate) else {
                continue;
            };
            self.picks.push(pick);
            if self.devices(at, alternative, index + 1, missing - 1)? {
                return Ok(true);
            }
            self.picks.pop();
        }
        Ok(false)
    }

    /// Tries to allocate the device `candidate` for `alternative`, which is one way to satisfy a ResourceClaim's request. `claim` is the
    /// index of that ResourceClaim. Returns `None` if the device is incompatible with those that the search has already chosen.
    fn pick(&self, claim: usize, alternative: &'a Alternative<'a>, candidate: &'a Candidate<'a>) -> Option<Pick<'a>> {
        let picks = || self.picks.iter();
        let same = || picks().filter(|pick| std::ptr::eq(pick.candidate.offer.device, candidate.offer.device));
        let is_first = !alternative.wanted.admin_access && same().all(|pick| pick.alternative.wanted.admin_access);
        let is_free = if candidate.offer.is_shareable() {
            fit(&candidate.capacities, || same().flat_map(|pick| &pick.candidate.capacities))
        } else {
            (is_first || alternative.wanted.admin_access) && same().all(|pick| pick.claim != claim)
        };
        let consumers = || picks().filter(|pick| pick.is_first);
        let has_counters = || fit(&candidate.counters, || consumers().flat_map(|pick| &pick.candidate.counters));
        let keeps_constraints = || {
            candidate.constrained.iter().all(|own| {
                let of_claim = picks().filter(|pick| pick.claim == claim);
                let others = of_claim.flat_map(|pick| &pick.candidate.constrained);
                let others = others.filter(|other| other.constraint == own.constraint);
                let mut values = own.values.iter();
                if own.must_differ {
                    values.all(|value| others.clone().all(|other| !other.values.contains(value)))
                } else {
                    values.any(|value| others.clone().all(|other| other.values.contains(value)))
                }
            })
        };
        let fits = is_free && (!is_first || has_counters()) && keeps_constraints();
        fits.then_some(Pick { claim, alternative, candidate, is_first })
    }
}

/// Returns whether every device capacity or shared counter has enough left for the amounts in `draws`, after subtracting the amounts that
/// the `earlier` allocations consume from it.
fn fit<'a, K, I>(draws: &[Draw<K>], earlier: impl Fn() -> I) -> bool
where
    K: PartialEq + 'a,
    I: Iterator<Item = &'a Draw<K>>,
{
    draws.iter().all(|draw| {
        let same = earlier().filter(|other| other.of == draw.of);
        same.fold(draw.amount, |sum, other| sum + other.amount) <= draw.available
    })
}
