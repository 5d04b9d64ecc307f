//! What a write must change besides its object, in the same transaction: addresses and ports of Services.
//!
//! An address is taken by creating its IPAddress object, a node port by creating a key of its own; two Services that want
//! the same cannot both commit. Kinds other than Service have no companions.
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

/// Writes that lost a race for an address, a port or the rest of a quota are planned again this often at most. Each time
/// somebody else has won.
pub(crate) const PLANS_LIMIT: usize = 500;

/// Fills in what is allocated and says what must be written beside the object. `attempt` grows when a race was lost.
///
/// # Errors
/// 422 for addresses and ports that cannot be had, 500 where none is free.
pub(crate) fn plan(
    core: &Core,
    resource: &Resource,
    old: Option<&Value>,
    new: Option<&mut Value>,
    attempt: usize,
) -> Result<ExtraOps, Status> {
    let mut extra_ops = ExtraOps::default();
    if resource.is("", "services") {
        match (old, new) {
            (old, Some(new)) => {
                addresses::plan(core, old, new, &mut extra_ops)?;
                ports::plan(core, old, new, attempt, &mut extra_ops)?;
            }
            (Some(old), None) => {
                addresses::release(old, &mut extra_ops);
                ports::release(old, &[], &mut extra_ops);
            }
            (None, None) => {}
        }
    }
    Ok(extra_ops)
}

/// What the client asked for, before [`plan`] filled in the rest. Another attempt must start from it, or it would insist on the
/// address or port that turned out to be taken.
pub(crate) struct Requested(Option<Value>);

impl Requested {
    pub fn of(resource: &Resource, object: &Value) -> Self {
        Self(resource.is("", "services").then(|| object["spec"].clone()))
    }

    pub fn restore(self, object: &mut Value) {
        if let Some(spec) = self.0 {
            object["spec"] = spec;
        }
    }
}

/// The keys and values that a store holds beside this Service.
pub fn allocations_of(service: &Value) -> Vec<(Bytes, Bytes)> {
    let addresses = addresses::held(service).into_iter();
    let addresses = addresses.map(|address| addresses::entry(address, service));
    let ports = ports::held(service).into_iter();
    addresses
        .chain(ports.map(|port| ports::entry(port, service)))
        .collect()
}

fn service_type(service: &Value) -> &str {
    match service.text(&["spec", "type"]) {
        "" => "ClusterIP",
        other => other,
    }
}

/// All Services but aliases have an address (or state that they want none).
fn needs_address(service: &Value) -> bool {
    service_type(service) != "ExternalName"
}

fn invalid(service: &Value, error: FieldError) -> Status {
    Status::invalid("", "Service", service.name(), &[error])
}
