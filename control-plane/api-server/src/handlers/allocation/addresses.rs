//! ClusterIPs: each is an IPAddress object (KEP-1880), created and deleted with its Service.
//!
//! Upstream: `pkg/registry/core/service/ipallocator`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use api_machinery::{
    FieldError, FieldPath, ObjectExt, ObjectMutExt, Status, Timestamp, format_time,
};
use bytes::Bytes;
use rand::Rng;
use serde_json::{Value, json};

use super::{families, invalid, needs_address};
use crate::handlers::Core;
use crate::handlers::write::ExtraOps;
use crate::storage::scope::Scope;
use crate::storage::store::{Compare, Op};

const PREFIX: &str = "/registry/ipaddresses/";
const CIDRS: &str = "/registry/servicecidrs/";
/// The ServiceCIDR of the cluster's own range.
const OWN_CIDR: &str = "kubernetes";
/// Free addresses are looked for at random this often before all are tried in order.
const RANDOM_TRIES: usize = 32;

fn key(address: IpAddr) -> Bytes {
    Bytes::from(format!("{PREFIX}{address}"))
}

/// The address that a Service has or asks for, or the text that is no address; none if it wants none.
fn own(service: &Value) -> Option<Result<IpAddr, &str>> {
    let text = match service.text(&["spec", "clusterIP"]) {
        "" => service
            .list(&["spec", "clusterIPs"])
            .first()
            .and_then(Value::as_str)
            .unwrap_or_default(),
        text => text,
    };
    match text {
        "" | "None" => None,
        text => Some(text.parse().map_err(|_| text)),
    }
}

fn is_headless(service: &Value) -> bool {
    let first = service
        .list(&["spec", "clusterIPs"])
        .first()
        .and_then(Value::as_str);
    service.text(&["spec", "clusterIP"]) == "None" || first == Some("None")
}

/// Takes an address for `new`, gives back the one of `old` that it no longer has.
pub(super) fn plan(
    core: &Core,
    old: Option<&Value>,
    new: &mut Value,
    extra_ops: &mut ExtraOps,
) -> Result<(), Status> {
    let held = old
        .filter(|o| needs_address(o))
        .and_then(own)
        .and_then(Result::ok);
    let release = |extra_ops: &mut ExtraOps| {
        if let Some(held) = held {
            extra_ops.ops.push(Op::Delete { key: key(held) });
        }
    };
    if !needs_address(new) {
        release(extra_ops);
        for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            new.remove_field(&["spec", field]);
        }
        return Ok(());
    }
    let (network, _) = core.settings.service_cidr;
    let family = if network.is_ipv4() { "IPv4" } else { "IPv6" };
    families::settle(new, old, family)?;
    if is_headless(new) {
        release(extra_ops);
        new.set(&["spec", "clusterIP"], "None");
        new.set(&["spec", "clusterIPs"], json!(["None"]));
        return Ok(());
    }
    let address = match own(new) {
        Some(Ok(address)) if held == Some(address) => address,
        Some(Ok(address)) => {
            check(core, new, address)?;
            address
        }
        // What is no address is refused by validation; this is for those who skip it.
        Some(Err(text)) => return Err(refused(new, text, "must be a valid IP address")),
        None => free(core).ok_or_else(|| {
            Status::internal_error("failed to allocate a serviceIP: range is full")
        })?,
    };
    new.set(&["spec", "clusterIP"], address.to_string());
    new.set(&["spec", "clusterIPs"], json!([address.to_string()]));
    if held != Some(address) {
        release(extra_ops);
        extra_ops.compares.push(Compare::ModRevision {
            key: key(address),
            revision: 0,
        });
        let value = Bytes::from(object(address, new).to_string());
        extra_ops.ops.push(Op::Put {
            key: key(address),
            value,
            lease: 0,
        });
    }
    Ok(())
}

/// Gives the address of a Service back.
pub(super) fn release(old: &Value, extra_ops: &mut ExtraOps) {
    if let Some(Ok(address)) = own(old).filter(|_| needs_address(old)) {
        extra_ops.ops.push(Op::Delete { key: key(address) });
    }
}

fn refused(service: &Value, address: &str, why: &str) -> Status {
    let path = FieldPath::root("spec");
    let detail = format!("failed to allocate IP {address}: {why}");
    invalid(
        service,
        FieldError::invalid(&path.child("clusterIPs"), json!([address]), detail),
    )
}

fn check(core: &Core, service: &Value, address: IpAddr) -> Result<(), Status> {
    let is_inside = |range: &Range| {
        let offset = number(address).checked_sub(range.first);
        offset.is_some_and(|o| o < range.size)
    };
    let same_family = address.is_ipv4() == core.settings.service_cidr.0.is_ipv4();
    if !same_family || !ranges(core).iter().any(is_inside) {
        let (network, length) = core.settings.service_cidr;
        let why = format!(
            "the provided IP ({address}) is not in the valid range. The range of valid IPs is {network}/{length}"
        );
        return Err(refused(service, &address.to_string(), &why));
    }
    if is_taken(core, address) {
        return Err(refused(
            service,
            &address.to_string(),
            "provided IP is already allocated",
        ));
    }
    Ok(())
}

fn is_taken(core: &Core, address: IpAddr) -> bool {
    core.caches
        .by_prefix(PREFIX)
        .is_some_and(|cache| cache.get(&address.to_string()).is_some())
}

/// The first usable address as a number, and how many there are: without the network's own and the broadcast address.
struct Range {
    first: u128,
    size: u128,
}

/// What addresses are taken from: the cluster's own range, then further ServiceCIDRs of its family that are ready.
fn ranges(core: &Core) -> Vec<Range> {
    let (network, length) = core.settings.service_cidr;
    let mut ranges = vec![range(network, length)];
    let further = core.caches.by_prefix(CIDRS).filter(|cache| cache.len() > 1);
    let Some(cache) = further else { return ranges };
    for object in cache.all(&Scope::everything()) {
        let Ok(object) = serde_json::from_slice::<Value>(&object.json) else {
            continue;
        };
        if object.name() == OWN_CIDR || !is_ready(&object) {
            continue;
        }
        let texts = object.list(&["spec", "cidrs"]).iter();
        let blocks = texts.filter_map(|text| {
            let (address, length) = text.as_str()?.split_once('/')?;
            Some((address.parse::<IpAddr>().ok()?, length.parse().ok()?))
        });
        let same_family = blocks.filter(|(address, _)| address.is_ipv4() == network.is_ipv4());
        ranges.extend(same_family.map(|(address, length)| range(address, length)));
    }
    ranges
}

fn is_ready(cidr: &Value) -> bool {
    let conditions = cidr.list(&["status", "conditions"]);
    let is_ready = |c: &Value| c["type"] == "Ready" && c["status"] == "True";
    cidr.text(&["metadata", "deletionTimestamp"]).is_empty() && conditions.iter().any(is_ready)
}

fn range(network: IpAddr, length: u8) -> Range {
    let bits = if network.is_ipv4() { 32 } else { 128 };
    let host_bits = u32::from(bits - length.min(bits)).min(16 + 4);
    let size = 1_u128 << host_bits;
    let mask = !(size - 1);
    Range {
        first: (number(network) & mask) + 1,
        size: if network.is_ipv4() {
            size.saturating_sub(2)
        } else {
            size - 1
        },
    }
}

fn free(core: &Core) -> Option<IpAddr> {
    ranges(core).iter().find_map(|range| free_in(core, range))
}

/// A free address: from the upper part of the range first, which leaves the lower to those who choose for themselves.
fn free_in(core: &Core, range: &Range) -> Option<IpAddr> {
    let &Range { first, size } = range;
    let lower = (size / 16).clamp(16, 256).min(size);
    let is_ipv4 = core.settings.service_cidr.0.is_ipv4();
    let mut random = rand::rng();
    if lower < size {
        for _ in 0..RANDOM_TRIES {
            let candidate = from_number(first + random.random_range(lower..size), is_ipv4);
            if !is_taken(core, candidate) {
                return Some(candidate);
            }
        }
    }
    // The very first one is the API server's own.
    let in_order = (lower..size)
        .chain(1..lower)
        .map(|offset| from_number(first + offset, is_ipv4));
    in_order
        .into_iter()
        .find(|candidate| !is_taken(core, *candidate))
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(u32::from(v4)),
        IpAddr::V6(v6) => u128::from(v6),
    }
}

fn from_number(number: u128, is_ipv4: bool) -> IpAddr {
    match u32::try_from(number) {
        Ok(v4) if is_ipv4 => IpAddr::V4(Ipv4Addr::from(v4)),
        _ => IpAddr::V6(Ipv6Addr::from(number)),
    }
}

/// The first address of a network: that of the `kubernetes` Service.
pub(crate) fn first_address(core: &Core) -> IpAddr {
    let (network, length) = core.settings.service_cidr;
    from_number(range(network, length).first, network.is_ipv4())
}

fn object(address: IpAddr, service: &Value) -> Value {
    json!({
        "kind": "IPAddress",
        "apiVersion": "networking.k8s.io/v1",
        "metadata": {
            "name": address.to_string(),
            "uid": api_machinery::new_uid(),
            "creationTimestamp": format_time(Timestamp::now()),
            "labels": {
                "ipaddress.kubernetes.io/ip-family": if address.is_ipv4() { "IPv4" } else { "IPv6" },
                "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
            },
        },
        "spec": {"parentRef": {
            "group": "", "resource": "services", "namespace": service.namespace(), "name": service.name(),
        }},
    })
}
