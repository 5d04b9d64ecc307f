//! NodeResourcesFit: a node must have enough free resources for the pod's requests.
//!
//! Upstream: `pkg/scheduler/framework/plugins/noderesources/fit.go`.

use crate::args::NodeResourcesArgs;
use crate::framework::{Cycle, PreFilterResult, Reason, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::resources::Resources;

/// A pod's request for a resource other than CPU, memory and storage.
struct Other<'a> {
    name: &'a str,
    amount: i64,
    /// Whether a DeviceClass provides this extended resource. If so, the DynamicResources plugin decides whether the pod fits on nodes that
    /// do not advertise the resource themselves.
    has_class: bool,
}

pub fn filter(Cycle { pod, args, cluster }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let args = &args.node_resources;
    let others = pod.requests.others.iter();
    let others = others.filter(|(name, amount)| **amount > 0 && !is_ignored(args, name));
    let others = others.map(|(name, amount)| Other {
        name,
        amount: *amount,
        has_class: cluster.devices.inventory.class_of_resource(name).is_some(),
    });
    let others: Vec<Other<'_>> = others.collect();
    Ok(PreFilterResult::each(move |node| insufficient(pod, &others, node).map_or(Ok(()), Err)))
}

fn is_ignored(args: &NodeResourcesArgs, name: &str) -> bool {
    let group = name.split('/').next().unwrap_or_default();
    corev1_helpers::is_extended_resource_name(name)
        && (args.ignored.iter().any(|n| n == name) || args.ignored_groups.iter().any(|g| g == group))
}

/// Returns what the node's other pods use, as its agent counts when it considers the pod's resize: without their own deferred resizes.
fn used_beside(pod: &PodInfo, node: &NodeInfo) -> Resources {
    let mut used = node.requested.clone();
    for other in node.pods.values() {
        match &other.resize {
            _ if other.key == pod.key => used.subtract(&other.requests),
            Some(resize) => used.subtract(&resize.missing),
            None => {}
        }
    }
    used
}

/// Returns a rejection that names every resource of which the node has too little, or `None` if the pod fits.
fn insufficient(pod: &PodInfo, others: &[Other<'_>], node: &NodeInfo) -> Option<Rejection> {
    let beside_resize = pod.resize.as_ref().map(|_| used_beside(pod, node));
    let (wanted, used, all) = (&pod.requests, beside_resize.as_ref().unwrap_or(&node.requested), &node.allocatable);
    let mut reasons: Vec<Reason> = Vec::new();
    let mut too_large = false;
    if pod.resize.is_none() && used.pods + 1 > all.pods {
        reasons.push("Too many pods".into());
    }
    let mut check = |wanted: i64, used: i64, all: i64, reason: &dyn Fn() -> Reason| {
        if wanted > 0 && wanted > all.saturating_sub(used) {
            reasons.push(reason());
            too_large |= wanted > all;
        }
    };
    check(wanted.cpu_milli, used.cpu_milli, all.cpu_milli, &|| "Insufficient cpu".into());
    check(wanted.memory, used.memory, all.memory, &|| "Insufficient memory".into());
    check(wanted.ephemeral_storage, used.ephemeral_storage, all.ephemeral_storage, &|| {
        "Insufficient ephemeral-storage".into()
    });
    for Other { name, amount, has_class } in others {
        let of = |map: &std::collections::BTreeMap<String, i64>| map.get(*name).copied();
        let (used, all) = (of(&used.others), of(&all.others));
        if *has_class && all.unwrap_or(0) == 0 {
            continue;
        }
        check(*amount, used.unwrap_or(0), all.unwrap_or(0), &|| format!("Insufficient {name}").into());
    }
    (!reasons.is_empty()).then_some(Rejection { reasons, resolvable: !too_large })
}
