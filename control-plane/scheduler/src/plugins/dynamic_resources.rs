//! DynamicResources: places pods on nodes where their ResourceClaims have devices or can get them. New allocations are written to the
//! claims before the pod is bound.
//!
//! Upstream: `pkg/scheduler/framework/plugins/dynamicresources`.

mod deallocation;
mod pre_bind;

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use api_client::ObjectKey;
use api_client::devices::allocation;
use futures::TryFutureExt;
use k8s_openapi::jiff::Timestamp;

pub use deallocation::post_filter;

use crate::args::Args;
use crate::cache::Cluster;
use crate::devices::{Fit, PodClaims, Steps, Unfit, are_generated};
use crate::framework::{Abort, Cycle, NodeScore, PreFilterResult, Rejection, Task, TaskError};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use pre_bind::{Allocation, Binding};

pub fn pre_enqueue(cluster: &Cluster, pod: &PodInfo) -> bool {
    are_generated(pod, &cluster.devices)
}

/// Returns a function that checks whether a node can satisfy the pod's ResourceClaims, and finds devices for them there. All calls of that
/// function share one budget of search steps.
fn fitter<'a>(claims: &'a PodClaims<'_>, args: &'a Args) -> impl Fn(&NodeInfo) -> Result<Fit, Unfit> {
    let args = &args.dynamic_resources;
    let (steps, now) = (Steps::new(args.filter_timeout), Timestamp::now());
    move |node| claims.on(node, args.binding_timeout, now, &steps)
}

fn rejection(unfit: Unfit, node: &NodeInfo) -> Rejection {
    match unfit {
        Unfit::Rejected(why) => Rejection::unresolvable(why),
        Unfit::Failed(error) => Rejection::unresolvable(format!("node {}: {error}", node.name)),
    }
}

pub fn filter(cycle: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let Some(claims) = PodClaims::of(cycle.pod, &cycle.cluster.devices, cycle.cluster.features)? else {
        return Ok(PreFilterResult::skip());
    };
    let args = &cycle.args.dynamic_resources;
    let (steps, now) = (Steps::new(args.filter_timeout), Timestamp::now());
    let abort = Abort::default();
    let aborted = abort.clone();
    // A node is asked again for the reasons and by preemption, and its pods do not matter here.
    let known = RefCell::new(HashMap::new());
    let check = move |node: &NodeInfo| {
        if aborted.get().is_some() {
            return Err(Rejection::unresolvable("not looked at"));
        }
        let ask = || {
            let fit = claims.on(node, args.binding_timeout, now, &steps);
            fit.map(drop).map_err(|unfit| {
                let has_failed = matches!(unfit, Unfit::Failed(_));
                let rejection = rejection(unfit, node);
                if has_failed {
                    aborted.get_or_init(|| rejection.reasons.join(", "));
                }
                rejection
            })
        };
        known.borrow_mut().entry(node.id).or_insert_with(ask).clone()
    };
    Ok(PreFilterResult { abort: Some(abort), ..PreFilterResult::each(check) })
}

pub fn score<'a>(cycle: Cycle<'a>, nodes: &[&'a NodeInfo]) -> Option<NodeScore<'a>> {
    let claims = PodClaims::of(cycle.pod, &cycle.cluster.devices, cycle.cluster.features).ok()?;
    let claims = claims.filter(PodClaims::have_preferences)?;
    let fit = fitter(&claims, cycle.args);
    let of = |node: &&NodeInfo| (node.id, fit(node).map_or(0, |fit| fit.preference()));
    let scores: HashMap<_, _> = nodes.iter().map(of).collect();
    Some(Box::new(move |node| scores.get(&node.id).copied().unwrap_or(0)))
}

/// Reserves the devices for the pod's claims on the node, so that no other pod is given them.
pub fn reserve(cluster: &mut Cluster, args: &Args, pod: &Arc<PodInfo>, node: &str) -> Result<Option<Task>, Rejection> {
    let Some((claims, info)) = PodClaims::of(pod, &cluster.devices, cluster.features)?.zip(cluster.node(node)) else {
        return Ok(None);
    };
    let fit = fitter(&claims, args)(info).map_err(|unfit| rejection(unfit, info))?;
    let allocated = claims.claims.iter().filter(|claim| allocation(claim).is_some());
    let allocated: Vec<_> =
        allocated.map(|claim| (Arc::clone(claim), cluster.devices.claims.write_lock(claim))).collect();
    let allocations = fit.allocations.into_iter().map(|(claim, result)| {
        let key = ObjectKey::of(claim.as_ref());
        let sent = cluster.devices.claims.assume(key, &pod.uid, result.clone());
        Allocation { claim, result, sent }
    });
    let binding = Binding {
        pod: pod.clone(),
        node: node.to_owned(),
        allocated,
        allocations: allocations.collect(),
        mappings: fit.mappings,
    };
    if binding.allocated.is_empty() && binding.allocations.is_empty() {
        return Ok(None);
    }
    Ok(Some(Box::new(|handle| Box::pin(binding.run(handle).map_err(|error| TaskError::PreBind(error.to_string()))))))
}

/// Releases the devices that were allocated for the pod but not yet written to its ResourceClaims. Allocations that were already written
/// stay. The pod's next scheduling attempt uses or deallocates them, or the ResourceClaim controller deallocates them once the pod is gone.
pub fn unreserve(cluster: &mut Cluster, pod: &PodInfo, _node: &str) {
    cluster.devices.claims.release(&pod.uid);
}
