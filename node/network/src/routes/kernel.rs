//! Routes to other nodes' pods in the kernel's table, over netlink: read each time, and changed where they differ.
//!
//! It must not know Node objects.

use std::net::Ipv4Addr;

use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::{Handle, RouteMessageBuilder};

use super::plan::{PROTOCOL, Plan, Source, Underlay, others};
use super::{Nodes, vxlan};
use crate::error::NetworkError;
use crate::kernel::netlink::{Observed, Route, route_to, step};

/// What a round finds, whether it fails or not.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The index of that device, if there is one.
    pub(super) tunnel: Option<u32>,
    /// A node that cannot be reached, by no fault of this one.
    pub(super) unreachable: Option<NetworkError>,
}

/// One round. A node that cannot be reached does not hold up the others.
pub(super) async fn reconcile(
    handle: &Handle,
    nodes: &Nodes,
    own_name: &str,
    source: Source,
    found: &mut Findings,
) -> Result<(), NetworkError> {
    let mut underlay = Underlay::new();
    let addresses: Vec<_> = others(nodes, own_name).map(|(_, n)| n.address).collect();
    for address in addresses {
        underlay.extend(
            route_to(handle, address)
                .await
                .map(|route| (address, route)),
        );
    }
    let mut observed = Observed::read(handle).await?;
    let mut plan = Plan::new(nodes, own_name, &underlay, &observed);
    found.unreachable = plan.unreachable.take();
    let mut outcome = plan.problem.take().map_or(Ok(()), Err);
    if let (Some(own), Some(mtu)) = (nodes.get(own_name), plan.link_mtu) {
        let made = vxlan::ensure(handle, &mut observed, own.pod_cidr, mtu).await;
        outcome = outcome.and(made.map(drop));
    }
    found.tunnel = observed.named(vxlan::DEVICE).map(|link| link.index);
    if let Some(device) = found.tunnel {
        let set = vxlan::set_peers(handle, device, &plan.peers, source == Source::Api).await;
        outcome = outcome.and(set.map_err(step(format!("set the peers of {}", vxlan::DEVICE))));
    }
    let (stale, missing) = plan.changes(&observed, found.tunnel, source);
    for route in stale {
        remove(handle, route).await;
    }
    for route in missing {
        let (to, via) = (route.to, route.via.unwrap_or(Ipv4Addr::UNSPECIFIED));
        let request = handle.route().add(message(route)).replace();
        match request.execute().await {
            Ok(()) => tracing::info!(%to, %via, "added the route to a node's pods"),
            Err(error) => outcome = outcome.and(Err(step(format!("route {to} via {via}"))(error))),
        }
    }
    outcome
}

/// Removes the routes to all other nodes.
pub(crate) async fn remove_all(handle: &Handle, observed: &Observed) {
    for route in &observed.routes {
        if route.protocol == PROTOCOL {
            remove(handle, *route).await;
        }
    }
}

async fn remove(handle: &Handle, route: Route) {
    let to = route.to;
    match handle.route().del(message(route)).execute().await {
        Ok(()) => tracing::info!(%to, "removed the route to a node's pods"),
        Err(error) => tracing::debug!(%to, %error, "route to a node's pods was already removed"),
    }
}

fn message(route: Route) -> RouteMessage {
    let mut message = RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(route.to.network(), route.to.prefix_len())
        .protocol(PROTOCOL);
    if let Some(via) = route.via {
        message = message.gateway(via);
    }
    if let Some(device) = route.device {
        message = message.output_interface(device);
    }
    if route.via == Some(vxlan::endpoint(route.to)) {
        message = message.onlink();
    }
    message.build()
}
