//! Validation of a ResourceClaim's status: its allocation, its consumers, and the drivers' reports about its devices.

use std::collections::HashSet;
use std::net::IpAddr;

use api_machinery::{FieldError, FieldPath, ObjectExt, go_quote};
use features::Features;
use serde_json::{Value, json};

use super::configuration::{CONFIGURATIONS_LIMIT, configuration, opaque_data};
use super::requests::RequestNames;
use super::{by, capacity, each, each_once, node_operations};
use crate::checks::{Errors, one_of};
use crate::conditions;
use crate::immutable::immutable_field;
use crate::names;
use crate::node_selectors::node_selector;
use crate::values::get_mut;

const USERS_LIMIT: usize = 256;
const RESULTS_LIMIT: usize = 32;
const BINDING_CONDITIONS_LIMIT: usize = 4;
const CONDITIONS_LIMIT: usize = 8;
const ADDRESSES_LIMIT: usize = 16;
const RESULTS: [&str; 4] = ["status", "allocation", "devices", "results"];

/// Returns the ID of the device that an allocation result or a device status refers to, as error messages show it.
fn device_id(entry: &Value) -> Value {
    json!({"Driver": entry.text(&["driver"]), "Pool": entry.text(&["pool"]), "Device": entry.text(&["device"]),
        "ShareID": entry.text(&["shareID"])})
}

fn allocated(object: &Value) -> HashSet<String> {
    let results = object.list(&RESULTS).iter();
    results.map(|result| device_id(result).to_string()).collect()
}

/// Drops the device statuses of devices that are no longer allocated to the claim.
pub(super) fn drop_freed_devices(object: &mut Value, old: &Value) {
    let (kept, before) = (allocated(object), allocated(old));
    let Some(status) = get_mut(object, &["status"]).and_then(Value::as_object_mut) else {
        return;
    };
    if let Some(devices) = status.get_mut("devices").and_then(Value::as_array_mut) {
        devices.retain(|device| {
            let id = device_id(device).to_string();
            kept.contains(&id) || !before.contains(&id)
        });
        if devices.is_empty() {
            status.shift_remove("devices");
        }
    }
}

/// Validates the `status` of a ResourceClaim.
pub(super) fn claim_status(object: &Value, old: &Value, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("status");
    let users = object.list(&["status", "reservedFor"]);
    let users_path = path.child("reservedFor");
    each_once(users, USERS_LIMIT, by("uid"), &users_path, errors, user);
    let devices = object.list(&["status", "devices"]);
    let allocated = allocated(object);
    each_once(devices, usize::MAX, device_id, &path.child("devices"), errors, |device, path, errors| {
        device_status(device, &allocated, path, errors)
    });
    const ALLOCATION: [&str; 2] = ["status", "allocation"];
    let allocation = object.field(&ALLOCATION);
    if allocation.is_none() && !users.is_empty() {
        let detail = "may not be specified when `allocated` is not set";
        errors.push(FieldError::forbidden(&users_path, detail));
    } else if object.is_being_deleted() {
        let before = old.list(&["status", "reservedFor"]);
        if users.iter().any(|user| !before.contains(user)) {
            let detail = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
            errors.push(FieldError::forbidden(&users_path, detail));
        }
    }
    match allocation {
        Some(_) if old.field(&ALLOCATION).is_some() => {
            immutable_field("*resource.AllocationResult", object, old, &ALLOCATION, errors);
        }
        Some(allocation) => {
            let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
            let requested = RequestNames::of(spec);
            self::allocation(allocation, &requested, features, &path.child("allocation"), errors);
        }
        None => {}
    }
}

fn user(user: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["resource", "name", "uid"] {
        if user.text(&[field]).is_empty() {
            errors.push(FieldError::required(&path.child(field), ""));
        }
    }
}

fn allocation(
    allocation: &Value,
    requested: &RequestNames<'_>,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let devices = path.child("devices");
    each(
        allocation.list(&["devices", "results"]),
        RESULTS_LIMIT,
        &devices.child("results"),
        errors,
        |result, path, errors| {
            requested.check(result.text(&["request"]), &path.child("request"), errors);
            device_names(result, path, errors);
            binding_conditions(result, path, errors);
            share_id(result, path, errors);
            node_operations::skipped(result, path, errors);
            capacity::amounts(result, "consumedCapacity", features, path, errors);
        },
    );
    each(
        allocation.list(&["devices", "config"]),
        2 * CONFIGURATIONS_LIMIT,
        &devices.child("config"),
        errors,
        |config, path, errors| {
            const SOURCES: [&str; 2] = ["FromClaim", "FromClass"];
            one_of(config, "source", &SOURCES, path, errors);
            requested.check_all(config, path, errors);
            configuration(config, path, errors);
        },
    );
    if let Some(selector) = allocation.field(&["nodeSelector"]) {
        node_selector(selector, false, &path.child("nodeSelector"), errors);
    }
}

fn device_names(entry: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    names::driver(entry.text(&["driver"]), &path.child("driver"), errors);
    super::names::pool(entry.text(&["pool"]), &path.child("pool"), errors);
    names::label(entry.text(&["device"]), &path.child("device"), errors);
}

fn share_id(entry: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(id) = entry.field(&["shareID"]).and_then(Value::as_str) else {
        return;
    };
    let path = path.child("shareID");
    match uuid::Uuid::try_parse(id) {
        Err(_) => {
            let detail = format!("error validating uid: {}", uuid_error(id));
            errors.push(FieldError::invalid(&path, id, detail));
        }
        Ok(parsed) if parsed.to_string() != id => {
            let detail = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase \
                          hexadecimal characters";
            errors.push(FieldError::invalid(&path, id, detail));
        }
        Ok(_) => {}
    }
}

fn uuid_error(id: &str) -> String {
    match id.len() {
        32 | 36 | 38 | 45 => "invalid UUID format".to_owned(),
        length => format!("invalid UUID length: {length}"),
    }
}

/// Validates a device's binding conditions, which must be true before a pod is bound to its node, and its binding failure conditions.
pub(super) fn binding_conditions(entry: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    const BINDING_CONDITIONS: &str = "bindingConditions";
    const FAILED: &str = "bindingFailureConditions";
    let (expected, failed) = (entry.list(&[BINDING_CONDITIONS]), entry.list(&[FAILED]));
    for (field, list) in [(BINDING_CONDITIONS, expected), (FAILED, failed)] {
        let path = path.child(field);
        let check = |condition: &Value, path: &FieldPath<'_>, errors: &mut Errors| {
            names::qualified(condition.as_str().unwrap_or_default(), path, errors);
        };
        let key = Value::clone;
        each_once(list, BINDING_CONDITIONS_LIMIT, key, &path, errors, check);
    }
    let failed_path = path.child(FAILED);
    let known: HashSet<Option<&str>> = expected.iter().map(Value::as_str).collect();
    for (i, condition) in failed.iter().enumerate() {
        if known.contains(&condition.as_str()) {
            let detail = "bindingFailureConditions must not overlap with bindingConditions";
            errors.push(FieldError::invalid(&failed_path.index(i), condition, detail));
        }
    }
    let (missing, other) = match (expected.is_empty(), failed.is_empty()) {
        (true, false) => (BINDING_CONDITIONS, FAILED),
        (false, true) => (FAILED, BINDING_CONDITIONS),
        _ => return,
    };
    let detail = format!("{missing} are required to use {other}");
    errors.push(FieldError::invalid(&path.child(missing), Value::Null, detail));
}

/// Validates the status that a driver reports for one device.
fn device_status(device: &Value, allocated: &HashSet<String>, path: &FieldPath<'_>, errors: &mut Errors) {
    device_names(device, path, errors);
    share_id(device, path, errors);
    let id = device_id(device);
    if !allocated.contains(&id.to_string()) {
        let detail = "must be an allocated device in the claim";
        errors.push(FieldError::invalid(path, id, detail));
    }
    let list = device.list(&["conditions"]);
    let conditions_path = path.child("conditions");
    if list.len() > CONDITIONS_LIMIT {
        let error = FieldError::too_many(&conditions_path, list.len(), CONDITIONS_LIMIT);
        errors.push(error);
    }
    conditions::check(list, &conditions_path, errors);
    if let Some(data) = device.field(&["data"]) {
        opaque_data(Some(data), &path.child("data"), errors);
    }
    if let Some(network) = device.field(&["networkData"]) {
        network_data(network, &path.child("networkData"), errors);
    }
}

fn network_data(network: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for (field, most) in [("interfaceName", 256), ("hardwareAddress", 128)] {
        if network.text(&[field]).len() > most {
            errors.push(FieldError::too_long(&path.child(field), most));
        }
    }
    let addresses = network.list(&["ips"]);
    let path = path.child("ips");
    let check = |address: &Value, path: &FieldPath<'_>, errors: &mut Errors| {
        let address = address.as_str().unwrap_or_default();
        let detail = match canonical_address(address) {
            None => "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)".to_owned(),
            Some(canonical) if canonical != address => {
                format!("must be in canonical form ({})", go_quote(&canonical))
            }
            Some(_) => return,
        };
        errors.push(FieldError::invalid(path, address, detail));
    };
    let key = Value::clone;
    each_once(addresses, ADDRESSES_LIMIT, key, &path, errors, check);
}

/// Returns the canonical form of an IP address with a prefix length. Leading zeros in an IPv4 address are accepted.
fn canonical_address(text: &str) -> Option<String> {
    let (address, bits) = text.split_once('/')?;
    let bits: u8 = bits.parse().ok()?;
    let address: IpAddr = if address.contains(':') {
        address.parse().ok()?
    } else {
        let parts = address.split('.').map(|part| match part.trim_start_matches('0') {
            "" if !part.is_empty() => "0",
            part => part,
        });
        parts.collect::<Vec<_>>().join(".").parse().ok()?
    };
    let most = if address.is_ipv4() { 32 } else { 128 };
    let bits = Some(bits).filter(|bits| *bits <= most)?;
    Some(match address.to_canonical() {
        mapped if mapped != address => format!("{mapped}/{}", bits.saturating_sub(96)),
        canonical => format!("{canonical}/{bits}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_ip_addresses_are_normalized_to_their_canonical_spelling() {
        for (text, canonical) in [
            ("10.9.8.7/24", Some("10.9.8.7/24")),
            ("10.09.8.7/24", Some("10.9.8.7/24")),
            ("2001:DB8::1/64", Some("2001:db8::1/64")),
            ("::ffff:192.168.0.1/120", Some("192.168.0.1/24")),
            ("::ffff:192.168.0.1/64", Some("192.168.0.1/0")),
            ("10.9.8.7/33", None),
            ("10.9.8.7", None),
        ] {
            assert_eq!(canonical_address(text).as_deref(), canonical, "{text}");
        }
    }

    #[test]
    fn statuses_of_deallocated_devices_are_dropped() {
        let device = |name: &str| json!({"driver": "d", "pool": "p", "device": name});
        let claim = |results: Value, devices: Value| json!({"status": {"allocation": {"devices": {"results": results}}, "devices": devices}});
        let old = claim(json!([device("a"), device("b")]), json!([]));
        let both = json!([device("a"), device("b")]);
        let mut new = claim(json!([device("a")]), both);
        drop_freed_devices(&mut new, &old);
        assert_eq!(new["status"]["devices"], json!([device("a")]));
        let mut freed = claim(json!([]), json!([device("a")]));
        drop_freed_devices(&mut freed, &old);
        assert_eq!(freed["status"].get("devices"), None);
    }

    #[test]
    fn resource_claim_can_be_reserved_only_if_it_is_allocated() {
        let user = json!({"resource": "pods", "name": "a", "uid": "u"});
        let mut errors = Errors::new();
        let claim = json!({"status": {"reservedFor": [user, user]}});
        claim_status(&claim, &json!({}), Features::NEWEST, &mut errors);
        let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            [
                "status.reservedFor[1]: Duplicate value: \"u\"",
                "status.reservedFor: Forbidden: may not be specified when `allocated` is not set"
            ]
        );
    }
}
