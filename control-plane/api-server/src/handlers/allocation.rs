//! Allocates the addresses and ports of Services, in the same transaction as the Service's write.
//!
//! An address is allocated by creating its IPAddress object, and a node port by creating a key of its own, so two Services that want the
//! same one cannot both commit. Other kinds have no allocations. Validating admission sees the result, and a Service that it rejects
//! has allocated nothing.
//!
//! Upstream: `pkg/registry/core/service/storage/alloc.go`.

mod addresses;
mod families;
mod ports;

pub(crate) use addresses::first_address;

use api_machinery::{FieldError, ObjectExt, Status};
use bytes::Bytes;
use serde_json::Value;

use crate::handlers::Core;
use crate::handlers::write::ExtraOps;
use crate::registry::Resource;
use crate::storage::errors::from_feed;

/// The maximum number of retries of a write that lost a race for an address, a port or remaining quota. Each lost race means that another
/// write has succeeded.
pub(crate) const PLANS_LIMIT: usize = 500;

/// Fills in a Service's allocated addresses and ports, and returns the store operations to commit with the Service.
///
/// # Errors
///
/// Returns 422 if a requested address or port is not available, and 500 if none is free.
pub(crate) async fn plan(
    core: &Core,
    resource: &Resource,
    old: Option<&Value>,
    new: &mut Value,
) -> Result<ExtraOps, Status> {
    if !resource.is("", "services") {
        return Ok(ExtraOps::default());
    }
    let requested = Requested::of(resource, new);
    if let Ok(extra_ops) = plan_by_caches(core, old, new) {
        return Ok(extra_ops);
    }
    // The caches may still have a Service that the client has just deleted.
    core.caches.catch_up().await.map_err(from_feed)?;
    requested.restore(new);
    plan_by_caches(core, old, new)
}

fn plan_by_caches(core: &Core, old: Option<&Value>, new: &mut Value) -> Result<ExtraOps, Status> {
    let mut extra_ops = ExtraOps::default();
    addresses::plan(core, old, new, &mut extra_ops)?;
    ports::plan(core, old, new, &mut extra_ops)?;
    Ok(extra_ops)
}

/// Returns the store operations that release the addresses and ports of a Service, to commit with its deletion.
pub(crate) fn release(resource: &Resource, old: &Value) -> ExtraOps {
    let mut extra_ops = ExtraOps::default();
    if resource.is("", "services") {
        addresses::release(old, &mut extra_ops);
        ports::release(old, &[], &mut extra_ops);
    }
    extra_ops
}

/// The Service as the client requested it, before [`plan`] filled in allocations. A retry must start from it, or it would insist on the
/// address or port that turned out to be taken.
pub(crate) struct Requested(Option<Value>);

impl Requested {
    pub fn of(resource: &Resource, object: &Value) -> Self {
        Self(resource.is("", "services").then(|| object["spec"].clone()))
    }

    /// Returns whether [`plan`] has filled anything in.
    pub fn differs_from(&self, object: &Value) -> bool {
        self.0.as_ref().is_some_and(|spec| *spec != object["spec"])
    }

    pub fn restore(self, object: &mut Value) {
        if let Some(spec) = self.0 {
            object["spec"] = spec;
        }
    }
}

/// Returns the store's keys and values that record the cluster IPs and node ports allocated to this Service.
pub fn allocations_of(service: &Value) -> Vec<(Bytes, Bytes)> {
    let addresses = addresses::held(service).into_iter();
    let addresses = addresses.map(|address| addresses::entry(address, service));
    let ports = ports::held(service).into_iter();
    addresses.chain(ports.map(|port| ports::entry(port, service))).collect()
}

fn service_type(service: &Value) -> &str {
    match service.text(&["spec", "type"]) {
        "" => "ClusterIP",
        other => other,
    }
}

/// Returns whether the Service has a cluster IP or is explicitly headless, which is true for every type but ExternalName.
fn needs_address(service: &Value) -> bool {
    service_type(service) != "ExternalName"
}

fn invalid(service: &Value, error: FieldError) -> Status {
    Status::invalid("", "Service", service.name(), &[error])
}
