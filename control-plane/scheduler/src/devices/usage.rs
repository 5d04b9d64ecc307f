//! Tracks which devices are allocated, and how much capacity of each shareable device is consumed.
//!
//! Upstream: `pkg/scheduler/framework/plugins/dynamicresources/allocateddevices.go`.

use std::collections::{BTreeMap, HashMap};

use api_client::devices::allocated_devices;
use component_helpers::Quantity;
use k8s_openapi::api::resource::v1::AllocationResult;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

use super::inventory::PoolId;

/// The usage of each allocated device, by pool and device name. Admin access is not counted.
#[derive(Debug, Default)]
pub struct Usage(HashMap<PoolId, HashMap<String, DeviceUsage>>);

/// The usage of a device that is allocated at least once.
#[derive(Debug, Default)]
pub struct DeviceUsage {
    pub exclusive: i64,
    shares: i64,
    pub consumed: BTreeMap<String, Quantity>,
}

/// Parses a quantity. An invalid one counts as zero, since validation keeps it out of the store.
pub fn amount(quantity: &ApiQuantity) -> Quantity {
    Quantity::parse(&quantity.0).unwrap_or(Quantity::ZERO)
}

impl Usage {
    pub fn of(&self, pool: &PoolId) -> Option<&HashMap<String, DeviceUsage>> {
        self.0.get(pool)
    }

    /// Counts the devices of a ResourceClaim's `allocation` as in use (`sign` 1), or stops counting them (`sign` -1).
    pub fn count(&mut self, allocation: Option<&AllocationResult>, sign: i64) {
        let results = allocation.into_iter().flat_map(allocated_devices);
        for result in results.filter(|result| result.admin_access != Some(true)) {
            let id = (result.driver.clone(), result.pool.clone());
            let pool = self.0.entry(id.clone()).or_default();
            let device = pool.entry(result.device.clone()).or_default();
            match result.share_id {
                Some(_) => device.shares += sign,
                None => device.exclusive += sign,
            }
            for (name, quantity) in result.consumed_capacity.iter().flatten() {
                let sum = device.consumed.entry(name.clone()).or_insert(Quantity::ZERO);
                *sum = if sign > 0 { *sum + amount(quantity) } else { *sum - amount(quantity) };
            }
            if device.exclusive == 0 && device.shares == 0 {
                pool.remove(&result.device);
            }
            if pool.is_empty() {
                self.0.remove(&id);
            }
        }
    }
}
