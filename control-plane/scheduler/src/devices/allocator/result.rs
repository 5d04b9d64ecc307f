//! A claim's `status.allocation`: its devices, their configuration, and the nodes from which all of them can be used.

use std::collections::BTreeMap;

use api_client::devices::device_claim;
use features::{Features, KubernetesVersion};
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceRequestAllocationResult,
    ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::candidates::Alternative;
use super::search::Pick;
use crate::devices::inventory::Reach;

pub fn allocation(claim: &ResourceClaim, picks: &[&Pick<'_>], node: &str, features: Features) -> AllocationResult {
    AllocationResult {
        allocation_timestamp: None,
        devices: Some(DeviceAllocationResult {
            config: unless_empty(configuration(claim, picks, features)),
            results: unless_empty(picks.iter().map(|pick| device(pick)).collect()),
        }),
        node_selector: node_selector(picks, node),
    }
}

fn unless_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    Some(items).filter(|items| !items.is_empty())
}

fn device(pick: &Pick<'_>) -> DeviceRequestAllocationResult {
    let (offer, wanted) = (pick.candidate.offer, &pick.alternative.wanted);
    let draws = pick.candidate.capacities.iter().filter(|_| offer.is_shareable());
    let consumed: BTreeMap<_, _> = draws.map(|d| (d.of.to_owned(), Quantity(d.amount.to_string()))).collect();
    DeviceRequestAllocationResult {
        request: wanted.name.clone(),
        driver: offer.pool.id.0.clone(),
        pool: offer.pool.id.1.clone(),
        device: offer.device.name.clone(),
        admin_access: wanted.admin_access.then_some(true),
        tolerations: unless_empty(wanted.tolerations.to_vec()),
        share_id: offer.is_shareable().then(api_machinery::new_uid),
        consumed_capacity: Some(consumed).filter(|consumed| !consumed.is_empty()),
        binding_conditions: offer.device.binding_conditions.clone(),
        binding_failure_conditions: offer.device.binding_failure_conditions.clone(),
        skip_node_operations: unless_empty(offer.skipped_operations().to_vec()),
    }
}

/// Collects the device configuration of an allocation: that of the classes first, then the claim's own, which drivers give precedence.
fn configuration(claim: &ResourceClaim, picks: &[&Pick<'_>], features: Features) -> Vec<DeviceAllocationConfiguration> {
    let mut chosen: Vec<&Alternative<'_>> = picks.iter().map(|pick| pick.alternative).collect();
    chosen.dedup_by(|a, b| a.wanted.name == b.wanted.name);
    let mut all = Vec::new();
    for (at, first) in chosen.iter().enumerate() {
        let is_of_class = |other: &&&Alternative<'_>| other.wanted.class == first.wanted.class;
        if chosen[..at].iter().any(|other| is_of_class(&other)) {
            continue;
        }
        let names = chosen.iter().filter(is_of_class).map(|one| one.wanted.name.clone());
        let names: Vec<String> = names.collect();
        let configs = first.class.spec.iter().flat_map(|spec| spec.config.iter().flatten());
        all.extend(configs.map(|config| DeviceAllocationConfiguration {
            source: "FromClass".into(),
            requests: Some(names.clone()),
            opaque: config.opaque.clone(),
        }));
    }
    let own = device_claim(claim).into_iter().flat_map(|d| d.config.iter().flatten());
    let own = own.filter(|config| {
        let names = config.requests.as_deref().filter(|names| !names.is_empty());
        names.is_none() || chosen.iter().any(|one| one.wanted.is_among(names))
    });
    all.extend(own.map(|config| DeviceAllocationConfiguration {
        source: "FromClaim".into(),
        requests: config.requests.clone(),
        opaque: config.opaque.clone(),
    }));
    if features.since(KubernetesVersion::V1_37) {
        // An empty list stands for all requests, and cannot exceed the limit of its length.
        for config in &mut all {
            config.requests.take_if(|names| chosen.iter().all(|one| one.wanted.is_among(Some(names))));
        }
    }
    all
}

/// Returns a selector for the nodes that can use all of the allocated devices in `picks`, or `None` if every node can. It assumes that the
/// node selector of a ResourceSlice or of a device has only one term.
fn node_selector(picks: &[&Pick<'_>], node: &str) -> Option<NodeSelector> {
    let (mut expressions, mut fields) = (Vec::new(), Vec::new());
    for offer in picks.iter().map(|pick| pick.candidate.offer) {
        match offer.reach() {
            Reach::All if offer.device.binds_to_node != Some(true) => {}
            Reach::Selected(selector) if offer.device.binds_to_node != Some(true) => {
                for term in &selector.node_selector_terms {
                    add_new(&mut expressions, term.match_expressions.as_deref());
                    add_new(&mut fields, term.match_fields.as_deref());
                }
            }
            _ => {
                expressions.clear();
                fields = vec![NodeSelectorRequirement {
                    key: "metadata.name".into(),
                    operator: "In".into(),
                    values: Some(vec![node.to_owned()]),
                }];
                break;
            }
        }
    }
    let term = NodeSelectorTerm { match_expressions: unless_empty(expressions), match_fields: unless_empty(fields) };
    let node_selector_terms = (term != NodeSelectorTerm::default()).then(|| vec![term])?;
    Some(NodeSelector { node_selector_terms })
}

fn add_new(all: &mut Vec<NodeSelectorRequirement>, more: Option<&[NodeSelectorRequirement]>) {
    for requirement in more.unwrap_or_default() {
        if !all.contains(requirement) {
            all.push(requirement.clone());
        }
    }
}
