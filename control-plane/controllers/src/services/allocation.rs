//! Distributes endpoints over slices with as few writes as possible. It does no I/O.
//!
//! An endpoint stays in its slice as long as it is wanted. New endpoints go first into slices that are written anyway, then into a slice
//! with room, and only then into new slices.

use std::collections::HashMap;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};

/// The maximum number of endpoints per slice of a Service with a selector.
pub(super) const MAX_ENDPOINTS: usize = 100;

/// An endpoint that must appear in one of the Service's EndpointSlices, together with the address type and the ports that such a slice must
/// have.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Desired {
    pub(super) address_type: String,
    pub(super) ports: Vec<EndpointPort>,
    pub(super) endpoint: Endpoint,
}

/// The EndpointSlices to create, update and delete.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Actions {
    pub(super) create: Vec<EndpointSlice>,
    pub(super) update: Vec<EndpointSlice>,
    pub(super) delete: Vec<EndpointSlice>,
}

struct Group {
    ports: Vec<EndpointPort>,
    endpoints: Vec<Endpoint>,
    slices: Vec<EndpointSlice>,
}

/// Distributes the `desired` endpoints over the `existing` EndpointSlices and new ones, with up to `limit` endpoints per slice. Every slice
/// gets the metadata of `template`, an empty slice of the Service. If `template` has no `annotations` field, the slices keep their own
/// annotations.
pub(super) fn allocate(
    template: &EndpointSlice,
    address_types: &[String],
    mut desired: Vec<Desired>,
    mut existing: Vec<EndpointSlice>,
    limit: usize,
) -> Actions {
    let mut actions = Actions::default();
    for address_type in address_types {
        let template = EndpointSlice { address_type: address_type.clone(), ..template.clone() };
        let (own, rest) = existing.into_iter().partition(|slice| slice.address_type == *address_type);
        existing = rest;
        let wanted = desired.extract_if(.., |d| d.address_type == *address_type).collect();
        allocate_family(&template, wanted, own, limit, &mut actions);
    }
    // Slices of a family that the service no longer has.
    actions.delete.extend(existing);
    recycle(&mut actions);
    actions
}

/// Saves writes, as upstream does: if `actions` would create one EndpointSlice and delete another with the same address type and owner, it
/// updates the existing slice instead.
fn recycle(actions: &mut Actions) {
    for mut new in std::mem::take(&mut actions.create) {
        let suits = |old: &EndpointSlice| {
            old.address_type == new.address_type
                && old.metadata.owner_references == new.metadata.owner_references
                && old.metadata.deletion_timestamp.is_none()
        };
        let Some(at) = actions.delete.iter().position(suits) else {
            actions.create.push(new);
            continue;
        };
        let wanted = std::mem::replace(&mut new.metadata, actions.delete.swap_remove(at).metadata);
        new.metadata.labels = wanted.labels;
        new.metadata.annotations = wanted.annotations;
        actions.update.push(new);
    }
}

fn allocate_family(
    template: &EndpointSlice,
    desired: Vec<Desired>,
    own: Vec<EndpointSlice>,
    limit: usize,
    actions: &mut Actions,
) {
    let mut groups: Vec<Group> = Vec::new();
    for wanted in desired {
        let ports = sorted(wanted.ports);
        match groups.iter_mut().find(|group| group.ports == ports) {
            Some(group) => group.endpoints.push(wanted.endpoint),
            None => groups.push(Group { ports, endpoints: vec![wanted.endpoint], slices: Vec::new() }),
        }
    }
    let mut unused = Vec::new();
    for slice in own {
        let ports = sorted(slice.ports.clone().unwrap_or_default());
        match groups.iter_mut().find(|group| group.ports == ports) {
            Some(group) => group.slices.push(slice),
            None => unused.push(slice),
        }
    }
    if groups.is_empty() {
        return keep_placeholder(template, unused, actions);
    }
    for group in groups {
        allocate_group(template, group, limit, actions);
    }
    actions.delete.extend(unused);
}

/// Keeps one empty placeholder slice for a Service without endpoints, to show that it has none.
fn keep_placeholder(template: &EndpointSlice, slices: Vec<EndpointSlice>, actions: &mut Actions) {
    let is_empty = |slice: &EndpointSlice| {
        slice.endpoints.as_ref().is_none_or(Vec::is_empty) && slice.ports.as_ref().is_none_or(Vec::is_empty)
    };
    let mut kept = false;
    for slice in slices {
        if kept || !is_empty(&slice) {
            actions.delete.push(slice);
        } else {
            kept = true;
            actions.update.extend(corrected(template, &slice));
        }
    }
    if !kept {
        actions.create.push(template.clone());
    }
}

fn allocate_group(template: &EndpointSlice, group: Group, limit: usize, actions: &mut Actions) {
    let mut positions = HashMap::<_, Vec<usize>>::new();
    for (at, endpoint) in group.endpoints.iter().enumerate().rev() {
        positions.entry(identity(endpoint)).or_default().push(at);
    }
    let present = group.slices.iter().map(|slice| {
        let endpoints = slice.endpoints.iter().flatten();
        endpoints.filter_map(|e| positions.get_mut(&identity(e))?.pop()).collect()
    });
    let present: Vec<Vec<usize>> = present.collect();
    let mut left: Vec<_> = group.endpoints.into_iter().map(Some).collect();
    let mut untouched = Vec::new();
    let mut changed = Vec::new();
    for (slice, present) in group.slices.into_iter().zip(present) {
        let endpoints = Some(present.into_iter().filter_map(|at| left[at].take()).collect());
        match corrected(template, &slice) {
            None if slice.endpoints == endpoints => untouched.push(slice),
            other => changed.push(EndpointSlice { endpoints, ..other.unwrap_or(slice) }),
        }
    }
    let mut left: Vec<_> = left.into_iter().flatten().collect();
    left.sort_by(|a, b| a.addresses.cmp(&b.addresses));
    // The fullest first, so that others may run empty.
    changed.sort_by_key(|slice| std::cmp::Reverse(length(slice)));
    for slice in &mut changed {
        fill(slice, &mut left, limit);
    }
    if !left.is_empty() {
        let rest = left.len() % limit;
        let fitting = |slice: &EndpointSlice| rest > 0 && length(slice) + rest <= limit;
        let fullest = untouched.iter().enumerate().filter(|(_, slice)| fitting(slice)).max_by_key(|(_, s)| length(s));
        if let Some(at) = fullest.map(|(at, _)| at) {
            let mut slice = untouched.swap_remove(at);
            let endpoints: Vec<Endpoint> = left.split_off(left.len() - rest);
            slice.endpoints.get_or_insert_default().extend(endpoints);
            changed.push(slice);
        }
    }
    while !left.is_empty() {
        let mut slice = EndpointSlice { ports: Some(group.ports.clone()), ..template.clone() };
        fill(&mut slice, &mut left, limit);
        actions.create.push(slice);
    }
    let (empty, filled): (Vec<_>, Vec<_>) = changed.into_iter().partition(|slice| length(slice) == 0);
    actions.update.extend(filled);
    actions.delete.extend(empty);
}

fn length(slice: &EndpointSlice) -> usize {
    slice.endpoints.as_ref().map_or(0, Vec::len)
}

fn fill(slice: &mut EndpointSlice, left: &mut Vec<Endpoint>, limit: usize) {
    let free = limit.saturating_sub(length(slice)).min(left.len());
    slice.endpoints.get_or_insert_default().extend(left.drain(..free));
}

/// Returns the identity of an endpoint: its pod's UID and its addresses, regardless of its conditions.
fn identity(endpoint: &Endpoint) -> (Option<&str>, &[String]) {
    (endpoint.target_ref.as_ref().and_then(|r| r.uid.as_deref()), &endpoint.addresses)
}

/// Returns a copy of `slice` with the labels, annotations and owner references of `template`, or `None` if the slice already has them.
fn corrected(template: &EndpointSlice, slice: &EndpointSlice) -> Option<EndpointSlice> {
    let (wanted, mut metadata) = (&template.metadata, slice.metadata.clone());
    metadata.labels = wanted.labels.clone();
    metadata.owner_references = wanted.owner_references.clone();
    if let Some(annotations) = &wanted.annotations {
        metadata.annotations = Some(annotations.clone()).filter(|all| !all.is_empty());
    }
    (metadata != slice.metadata).then(|| EndpointSlice { metadata, ..slice.clone() })
}

fn sorted(mut ports: Vec<EndpointPort>) -> Vec<EndpointPort> {
    ports.sort_by(|a, b| (&a.name, a.port, &a.protocol).cmp(&(&b.name, b.port, &b.protocol)));
    ports
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn template() -> EndpointSlice {
        let value = json!({"metadata": {"labels": {"a": "b"}}, "addressType": "", "endpoints": []});
        serde_json::from_value(value).expect("a slice")
    }

    fn endpoint(number: usize, ready: bool) -> Endpoint {
        let value = json!({"addresses": [format!("10.0.{}.{}", number / 250, number % 250)],
            "conditions": {"ready": ready}, "targetRef": {"uid": number.to_string()}});
        serde_json::from_value(value).expect("an endpoint")
    }

    fn port(number: i32) -> Vec<EndpointPort> {
        vec![EndpointPort { port: Some(number), ..EndpointPort::default() }]
    }

    fn desired(numbers: std::ops::Range<usize>, ports: i32) -> Vec<Desired> {
        let one = |n| Desired { address_type: "IPv4".into(), ports: port(ports), endpoint: endpoint(n, true) };
        numbers.map(one).collect()
    }

    fn slice(name: &str, numbers: std::ops::Range<usize>) -> EndpointSlice {
        let mut slice = template();
        slice.metadata.name = Some(name.into());
        slice.address_type = "IPv4".into();
        slice.ports = Some(port(80));
        slice.endpoints = Some(numbers.map(|n| endpoint(n, true)).collect());
        slice
    }

    fn text(desired: Vec<Desired>, existing: Vec<EndpointSlice>) -> String {
        let actions = allocate(&template(), &["IPv4".to_owned()], desired, existing, MAX_ENDPOINTS);
        let line = |verb: &str, slices: &[EndpointSlice]| -> Vec<String> {
            let name = |s: &EndpointSlice| s.metadata.name.clone().unwrap_or_else(|| "new".into());
            slices.iter().map(|s| format!("{verb} {} {}", name(s), length(s))).collect()
        };
        let all = [line("create", &actions.create), line("update", &actions.update), line("delete", &actions.delete)];
        all.concat().join(", ")
    }

    #[test]
    fn endpoints_are_packed_into_endpoint_slices_and_only_changed_slices_are_written() {
        assert_eq!(text(vec![], vec![]), "create new 0");
        assert_eq!(text(desired(0..3, 80), vec![]), "create new 3");
        assert_eq!(text(desired(0..250, 80), vec![]), "create new 100, create new 100, create new 50");
        assert_eq!(text(desired(0..3, 80), vec![slice("a", 0..3)]), "");
        assert_eq!(text(desired(0..5, 80), vec![slice("a", 0..3)]), "update a 5");
        assert_eq!(text(desired(0..2, 80), vec![slice("a", 0..3)]), "update a 2");
        assert_eq!(text(desired(0..3, 81), vec![slice("a", 0..3)]), "update a 3");
        assert_eq!(text(vec![], vec![slice("a", 0..3)]), "update a 0");
        assert_eq!(text(desired(0..101, 80), vec![slice("a", 0..100)]), "create new 1");
        assert_eq!(text(desired(0..160, 80), vec![slice("a", 0..100), slice("b", 100..150)]), "update b 60");
    }

    #[test]
    fn a_changed_endpoint_condition_updates_the_slice() {
        let mut wanted = desired(0..2, 80);
        wanted[0].endpoint = endpoint(0, false);
        assert_eq!(text(wanted, vec![slice("a", 0..2)]), "update a 2");
    }
}
