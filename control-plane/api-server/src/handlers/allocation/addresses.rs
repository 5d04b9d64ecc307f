//! Allocates the cluster IPs of Services. Each address is recorded as an IPAddress object (KEP-1880), which is created and deleted with its
//! Service.
//!
//! Upstream: `pkg/registry/core/service/ipallocator`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Status, Timestamp, format_time};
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
/// The name of the ServiceCIDR for the cluster's configured range.
const OWN_CIDR: &str = "kubernetes";
/// The number of random probes for a free address before all addresses are scanned in order.
const RANDOM_TRIES: usize = 32;

fn key(address: IpAddr) -> Bytes {
    Bytes::from(format!("{PREFIX}{address}"))
}

/// Returns the cluster IPs that a Service has or requests. An entry that does not parse is returned as its text.
fn own(service: &Value) -> Vec<Result<IpAddr, &str>> {
    let list = service.list(&["spec", "clusterIPs"]).iter();
    let mut texts: Vec<&str> = list.filter_map(Value::as_str).collect();
    match service.text(&["spec", "clusterIP"]) {
        "" => {}
        first => drop(texts.splice(..texts.len().min(1), [first])),
    }
    let texts = texts.into_iter().filter(|t| !matches!(*t, "" | "None"));
    texts.map(|text| text.parse().map_err(|_| text)).collect()
}

pub(super) fn entry(address: IpAddr, service: &Value) -> (Bytes, Bytes) {
    (key(address), object(address, service).to_string().into())
}

pub(super) fn held(service: &Value) -> Vec<IpAddr> {
    let addresses = own(service).into_iter().flatten();
    addresses.filter(|_| needs_address(service)).collect()
}

/// Returns the cluster's configured Service ranges, with that of the primary family first.
fn cidrs(core: &Core) -> Vec<(IpAddr, u8)> {
    let secondary = core.settings.service_ranges.read().secondary_cidr;
    let primary = [core.settings.service_cidr].into_iter();
    primary.chain(secondary).collect()
}

fn is_headless(service: &Value) -> bool {
    let first = service.list(&["spec", "clusterIPs"]).first().and_then(Value::as_str);
    service.text(&["spec", "clusterIP"]) == "None" || first == Some("None")
}

/// Allocates the cluster IPs of the Service `new`, and releases those of `old` that `new` no longer has. The store operations for both are
/// added to `extra_ops`.
pub(super) fn plan(core: &Core, old: Option<&Value>, new: &mut Value, extra_ops: &mut ExtraOps) -> Result<(), Status> {
    let before = old.map(held).unwrap_or_default();
    let mut after = Vec::new();
    if needs_address(new) {
        let cidrs = cidrs(core);
        let configured: Vec<_> = cidrs.iter().map(|cidr| families::of(cidr.0)).collect();
        families::settle(new, old, &configured)?;
        let mut texts = vec!["None".to_owned()];
        if !is_headless(new) {
            after = choose(core, &cidrs, new, &before)?;
            texts = after.iter().map(IpAddr::to_string).collect();
        }
        new.set(&["spec", "clusterIP"], json!(texts.first()));
        new.set(&["spec", "clusterIPs"], json!(texts));
    } else {
        for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            new.remove_field(&["spec", field]);
        }
    }
    let gone = before.iter().filter(|address| !after.contains(address));
    extra_ops.ops.extend(gone.map(|address| Op::Delete { key: key(*address) }));
    for &address in after.iter().filter(|address| !before.contains(address)) {
        extra_ops.compares.push(Compare::ModRevision { key: key(address), revision: 0 });
        let (key, value) = entry(address, new);
        extra_ops.ops.push(Op::Put { key, value, lease: 0 });
    }
    Ok(())
}

/// Returns a cluster IP for each of the Service's IP families: the address that the Service already has or requests, or else a free one.
/// `before` holds the addresses that the Service had before this write.
fn choose(core: &Core, cidrs: &[(IpAddr, u8)], service: &Value, before: &[IpAddr]) -> Result<Vec<IpAddr>, Status> {
    let given = own(service);
    let of_family = |(index, family): (usize, &Value)| {
        let cidr = cidrs.iter().find(|cidr| *family == families::of(cidr.0));
        let cidr = cidr.copied().unwrap_or(core.settings.service_cidr);
        match given.get(index) {
            Some(Ok(address)) if before.contains(address) => Ok(*address),
            Some(Ok(address)) => check(core, cidr, service, *address).map(|()| *address),
            // What is no address is refused by validation; this is for those who skip it.
            Some(Err(text)) => Err(refused(service, text, "must be a valid IP address")),
            None => {
                free(core, cidr).ok_or_else(|| Status::internal_error("failed to allocate a serviceIP: range is full"))
            }
        }
    };
    let families = service.list(&["spec", "ipFamilies"]).iter();
    families.enumerate().map(of_family).collect()
}

/// Releases the addresses of a Service.
pub(super) fn release(old: &Value, extra_ops: &mut ExtraOps) {
    let keys = held(old).into_iter().map(key);
    extra_ops.ops.extend(keys.map(|key| Op::Delete { key }));
}

fn refused(service: &Value, address: &str, why: &str) -> Status {
    let path = FieldPath::root("spec");
    let detail = format!("failed to allocate IP {address}: {why}");
    invalid(service, FieldError::invalid(&path.child("clusterIPs"), json!([address]), detail))
}

fn check(core: &Core, cidr: (IpAddr, u8), service: &Value, address: IpAddr) -> Result<(), Status> {
    let is_inside = |range: &Range| {
        let offset = number(address).checked_sub(range.first);
        offset.is_some_and(|o| o < range.size)
    };
    let same_family = address.is_ipv4() == cidr.0.is_ipv4();
    if !same_family || !ranges(core, cidr).iter().any(is_inside) {
        let (network, length) = cidr;
        let why = format!(
            "the provided IP ({address}) is not in the valid range. The range of valid IPs is {network}/{length}"
        );
        return Err(refused(service, &address.to_string(), &why));
    }
    if is_taken(core, address) {
        return Err(refused(service, &address.to_string(), "provided IP is already allocated"));
    }
    Ok(())
}

fn is_taken(core: &Core, address: IpAddr) -> bool {
    core.caches.by_prefix(PREFIX).is_some_and(|cache| cache.get(&address.to_string()).is_some())
}

/// The usable addresses of a range, as the first address and a count. The network and broadcast addresses are excluded.
struct Range {
    first: u128,
    size: u128,
}

/// Returns the ranges to allocate from: the cluster's own range, followed by the other ready ServiceCIDRs of its family.
fn ranges(core: &Core, (network, length): (IpAddr, u8)) -> Vec<Range> {
    let mut ranges = vec![range(network, length)];
    let further = core.caches.by_prefix(CIDRS).filter(|cache| cache.len() > 1);
    let Some(cache) = further else { return ranges };
    for object in cache.all(&Scope::everything()) {
        let Ok(object) = serde_json::from_slice::<Value>(&object.json()) else {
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
        size: if network.is_ipv4() { size.saturating_sub(2) } else { size - 1 },
    }
}

fn free(core: &Core, cidr: (IpAddr, u8)) -> Option<IpAddr> {
    let mut ranges = ranges(core, cidr).into_iter();
    ranges.find_map(|range| free_in(core, &range, cidr.0.is_ipv4()))
}

/// Finds a free address in the range. It prefers the upper part, which leaves the lower part to Services that request a specific address.
fn free_in(core: &Core, range: &Range, is_ipv4: bool) -> Option<IpAddr> {
    let &Range { first, size } = range;
    let lower = (size / 16).clamp(16, 256).min(size);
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
    let in_order = (lower..size).chain(1..lower).map(|offset| from_number(first + offset, is_ipv4));
    in_order.into_iter().find(|candidate| !is_taken(core, *candidate))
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

/// Returns the first address of the Service network, which belongs to the `kubernetes` Service.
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
                "ipaddress.kubernetes.io/ip-family": families::of(address),
                "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
            },
        },
        "spec": {"parentRef": {
            "group": "", "resource": "services", "namespace": service.namespace(), "name": service.name(),
        }},
    })
}
