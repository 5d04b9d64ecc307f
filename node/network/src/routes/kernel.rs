//! Reconciles the kernel's tunnel devices, their peers and the routes. Each round reads all of them from the kernel, and changes those that
//! differ from the desired state.
//!
//! This module must not know about Node objects.

use std::net::IpAddr;

use ipnet::IpNet;
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteMetric, RouteType};
use rtnetlink::{Handle, RouteMessageBuilder};

use super::nodes::{NodeNetwork, one_per_family};
use super::plan::{
    Findings, PROTOCOL, Path, Plan, Source, UNREACHABLE_METRIC, Underlay, clear_text_changes, others, usable_mtu,
};
use super::probe::{self, Targets};
use super::wireguard::{self, WireGuard};
use super::{Nodes, Published, RoutesConfig, conflicts, rules, vxlan};
use crate::config::Backend;
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::netlink::{Binding, Observed, Route, connect, route_to, step};
use crate::kernel::nft;
use crate::kernel::table_watch::TableWatch;

pub(super) const FAMILIES: [IpFamily; 2] = [IpFamily::V4, IpFamily::V6];

/// Reconciles tunnel devices and routes, and keeps the results of the last round, whether it failed or not.
pub(super) struct Reconciler<'a> {
    config: &'a RoutesConfig,
    handle: Handle,
    pub(super) guard: TableWatch,
    /// The rules that the kernel has, unless another program has changed them.
    rules: Option<String>,
    wireguard: Option<WireGuard>,
    /// This node's podCIDRs.
    own: Vec<IpNet>,
    pub(super) plan: Plan,
    pub(super) published: Published,
    /// The indexes of the VXLAN devices.
    pub(super) tunnels: Vec<u32>,
    pub(super) awaits_handshake: bool,
}

impl Reconciler<'_> {
    pub(super) fn new(config: &RoutesConfig) -> Result<Reconciler<'_>, NetworkError> {
        Ok(Reconciler {
            config,
            handle: connect()?,
            guard: TableWatch::new(&[rules::TABLE])?,
            rules: None,
            wireguard: None,
            own: Vec::new(),
            plan: Plan::default(),
            published: Published::default(),
            tunnels: Vec::new(),
            awaits_handshake: false,
        })
    }

    /// Reconciles the tunnel devices and routes once. A step that fails, or an unreachable node, does not block the other steps and nodes.
    ///
    /// Only failures that are local to this node are returned. Failures that another node can cause are recorded in `self.plan` instead.
    pub(super) async fn round(
        &mut self,
        nodes: &Nodes,
        source: Source,
        findings: &Findings,
    ) -> Result<(), NetworkError> {
        let mut observed = Observed::read(&self.handle).await?;
        let encrypted = self.change_routes(clear_text_changes(self.config, &observed)).await;
        let guard = encrypted.and(self.guard(nodes, source).await);
        let mut underlay = Underlay::new();
        let addresses: Vec<_> = others(nodes, self.config).flat_map(|(.., all)| all).collect();
        for address in addresses {
            underlay.extend(route_to(&self.handle, address).await.map(|route| (address, route)));
        }
        let own = nodes.get(&self.config.node_name);
        self.own = own.map(NodeNetwork::pod_cidrs).unwrap_or_default();
        self.plan = Plan::new(self.config, nodes, &underlay, &observed);
        let mut outcome = self.plan.problem.take().map_or(Ok(()), Err);
        outcome = self.annotate(own, &observed).and(outcome);
        let mut of_peers = conflicts::find(self.config, nodes, &observed).map_or(Ok(()), Err);
        for family in FAMILIES {
            // A device is first needed when a peer joins or falls silent.
            of_peers = of_peers.and(self.vxlan(family, &mut observed, source, findings).await);
        }
        let tunnels = FAMILIES.iter().filter_map(|family| observed.named(vxlan::device(*family)));
        self.tunnels = tunnels.map(|link| link.index).collect();
        outcome = outcome.and(self.wireguard(&mut observed, source, findings).await);
        let (stale, mut missing) = self.plan.changes(findings, &observed, source);
        of_peers = of_peers.and(missing.iter().try_for_each(|route| observed.check_keeps_uplink(route.to)));
        missing.retain(|route| observed.check_keeps_uplink(route.to).is_ok());
        let routed = self.change_routes((stale, missing)).await;
        self.plan.unreachable = self.plan.unreachable.take().or(of_peers.and(routed).err());
        outcome.and(guard)
    }

    async fn change_routes(&self, (stale, missing): (Vec<Route>, Vec<Route>)) -> Result<(), NetworkError> {
        let mut outcome = Ok(());
        for route in stale {
            remove_route(&self.handle, route).await;
        }
        for route in missing {
            outcome = outcome.and(add_route(&self.handle, route).await);
        }
        outcome
    }

    pub(super) fn targets(&self) -> Targets {
        if !self.published.annotations.answers_probes {
            return Targets::default();
        }
        let peers = self.plan.peers.iter().filter(|peer| peer.is_probed);
        Targets { own: self.own.clone(), peers: peers.cloned().collect(), sources: self.plan.sources.clone() }
    }

    fn annotate(&mut self, own: Option<&NodeNetwork>, observed: &Observed) -> Result<(), NetworkError> {
        let annotations = &mut self.published.annotations;
        if self.config.backend == Backend::None {
            return Ok(());
        }
        annotations.backend = Some(format!("{:?}", self.config.backend).to_lowercase());
        let is_local = |ip: IpAddr| observed.addresses.iter().any(|found| found.address.addr() == ip);
        annotations.answers_probes =
            !self.own.is_empty() && self.own.iter().all(|cidr| is_local(probe::address(*cidr)));
        let Some(name) = &self.config.interface else {
            return Ok(());
        };
        // After a start without the interface, the others must not turn to this node's InternalIP.
        if let Some(own) = own
            && annotations.addresses.is_empty()
        {
            annotations.addresses.clone_from(&own.annotations.addresses);
        }
        let device = observed.named(name).map(|link| link.index);
        let mut found: Vec<_> =
            observed.addresses.iter().filter(|a| Some(a.device) == device).map(|a| a.address).collect();
        // An address stays while the device has it; one without a subnet is likely a virtual one, which moves.
        found.sort_by_key(|a| (!annotations.addresses.contains(&a.addr()), a.prefix_len() == a.max_prefix_len()));
        if found.is_empty() {
            // A network manager removes the addresses of a link that has lost its carrier.
            if observed.named(name).is_some_and(|link| link.up && !link.carrier) {
                self.plan.unreachable = Some(NetworkError::NoCarrier(name.clone()));
                return Ok(());
            }
            return Err(NetworkError::NoInterface(name.clone()));
        }
        annotations.addresses = one_per_family(found.iter().map(IpNet::addr), |ip| *ip);
        Ok(())
    }

    async fn guard(&mut self, nodes: &Nodes, source: Source) -> Result<(), NetworkError> {
        let rules = rules::render(self.config, nodes, source);
        if self.guard.take() == 0 && self.rules.as_ref() == Some(&rules) {
            return Ok(());
        }
        self.rules = None;
        match self.config.backend {
            Backend::None => remove_guard().await?,
            _ => nft::apply(rules::TABLE, &rules).await?,
        }
        self.rules = (self.guard.take() <= 1).then_some(rules);
        Ok(())
    }

    /// Reconciles the VXLAN device of one IP family. A device that is no longer needed is kept, since another node may still send to it.
    async fn vxlan(
        &self,
        family: IpFamily,
        observed: &mut Observed,
        source: Source,
        findings: &Findings,
    ) -> Result<(), NetworkError> {
        let name = vxlan::device(family);
        if !self.config.may_use_vxlan() {
            return remove_device(&self.handle, observed, name).await;
        }
        let mtu = self.plan.devices(findings).get(name).copied();
        let mtu = mtu.or(observed.named(name).map(|link| link.mtu));
        let Some(mtu) = mtu.filter(|_| !self.own.is_empty()) else {
            return Ok(());
        };
        let mut binding = Binding::default();
        if self.config.vxlan_filter {
            binding.source = family.address(&self.plan.sources);
        }
        if let Some(interface) = self.config.vxlan_interface() {
            // The kernel deletes the device with its interface, and `annotate` reports that.
            let Some(link) = observed.named(interface) else {
                return Ok(());
            };
            // A bound device cannot have the MTU that IPv6 needs on a link as small as Tailscale's. There the rules alone confine it.
            binding.device = (mtu + vxlan::overhead(family) <= link.mtu).then_some(link.index);
        }
        if source == Source::Api && observed.named(name).is_some_and(|link| link.binding != binding) {
            remove_device(&self.handle, observed, name).await?;
            *observed = Observed::read(&self.handle).await?;
        }
        let device = vxlan::desired(family, &self.own, mtu, binding).ensure(&self.handle, observed).await?;
        let peers = self.plan.peers.iter().filter_map(|peer| match peer.chosen(findings)?.path {
            Path::Vxlan(ip) if IpFamily::of(ip) == family => Some((peer, ip)),
            _ => None,
        });
        let peers: Vec<_> = peers.collect();
        let set = vxlan::set_peers(&self.handle, device, &peers, source == Source::Api).await;
        set.map_err(step(format!("set the peers of {name}")))
    }

    async fn wireguard(
        &mut self,
        observed: &mut Observed,
        source: Source,
        findings: &Findings,
    ) -> Result<(), NetworkError> {
        if self.config.backend != Backend::WireGuard {
            return remove_device(&self.handle, observed, wireguard::DEVICE).await;
        }
        // Also on a node alone, which so shows a missing module before another joins.
        let mtu = self.plan.devices(findings).get(wireguard::DEVICE).copied();
        let mtu = usable_mtu(mtu.unwrap_or(1500 - wireguard::OVERHEAD), &self.own);
        wireguard::desired(&self.own, mtu).ensure(&self.handle, observed).await?;
        let own = match &mut self.wireguard {
            Some(own) => own,
            none => none.insert(WireGuard::open(&self.config.agent_dir).await?),
        };
        self.published.annotations.public_key = Some(own.public_key.clone());
        self.awaits_handshake = own.set_peers(&self.plan.peers, source == Source::Api).await?;
        Ok(())
    }
}

/// Checks that the kernel supports the configured backend. It loads the nftables rules and creates the backend's tunnel device, if the
/// backend requires one, in the caller's network namespace.
pub(crate) async fn check_support(config: &RoutesConfig) -> Result<(), NetworkError> {
    let (handle, mut observed) = (connect()?, Observed::default());
    nft::apply(rules::TABLE, &rules::render(config, &Nodes::new(), Source::Api)).await?;
    let (own, mtu) = (&config.cluster_cidrs, super::plan::MIN_IPV6_MTU);
    match config.backend {
        Backend::Vxlan => {
            vxlan::desired(IpFamily::V4, own, mtu, Binding::default()).ensure(&handle, &mut observed).await.map(drop)
        }
        Backend::WireGuard => {
            wireguard::desired(own, mtu).ensure(&handle, &mut observed).await?;
            wireguard::wg(&["show", wireguard::DEVICE], "").await.map(drop)
        }
        Backend::Auto | Backend::Routes | Backend::None => Ok(()),
    }
}

/// Removes the routes to all other nodes, the tunnel devices and their rules.
pub(crate) async fn remove(handle: &Handle) -> Result<(), NetworkError> {
    let observed = Observed::read(handle).await?;
    for route in observed.routes.iter().filter(|route| route.protocol == PROTOCOL) {
        remove_route(handle, *route).await;
    }
    for name in FAMILIES.map(vxlan::device).into_iter().chain([wireguard::DEVICE]) {
        remove_device(handle, &observed, name).await?;
    }
    remove_guard().await
}

async fn remove_guard() -> Result<(), NetworkError> {
    match nft::apply(rules::TABLE, &rules::deletion()).await {
        Err(NetworkError::NotInstalled { .. }) => Ok(()),
        removed => removed,
    }
}

async fn remove_device(handle: &Handle, observed: &Observed, name: &str) -> Result<(), NetworkError> {
    let Some(device) = observed.named(name) else {
        return Ok(());
    };
    let removed = handle.link().del(device.index).execute().await;
    removed.map_err(step(format!("remove {name}")))
}

async fn add_route(handle: &Handle, route: Route) -> Result<(), NetworkError> {
    let Route { to, via, mtu, .. } = route;
    let added = async { handle.route().add(message(route)?).replace().execute().await };
    let by = match (via, route.metric) {
        (Some(via), _) => via.to_string(),
        (None, UNREACHABLE_METRIC) => "unreachable".to_owned(),
        (None, _) => wireguard::DEVICE.to_owned(),
    };
    added.await.map_err(step(format!("route {to} via {by}")))?;
    tracing::info!(%to, via = by, mtu, "added the route to a node's pods");
    Ok(())
}

async fn remove_route(handle: &Handle, route: Route) {
    let (to, route) = (route.to, Route { mtu: None, ..route });
    match async { handle.route().del(message(route)?).execute().await }.await {
        Ok(()) => tracing::info!(%to, "removed the route to a node's pods"),
        Err(error) => tracing::debug!(%to, %error, "route to a node's pods was already removed"),
    }
}

fn message(route: Route) -> Result<RouteMessage, rtnetlink::Error> {
    let invalid = |_| rtnetlink::Error::RequestFailed;
    let message = RouteMessageBuilder::<IpAddr>::new().destination_prefix(route.to.network(), route.to.prefix_len());
    let mut message = message.map_err(invalid)?.protocol(PROTOCOL);
    if route.metric == UNREACHABLE_METRIC {
        return Ok(message.kind(RouteType::Unreachable).priority(route.metric).build());
    }
    if let Some(via) = route.via {
        message = message.gateway(via).map_err(invalid)?;
    }
    if let Some(device) = route.device {
        message = message.output_interface(device);
    }
    if route.via == Some(route.to.network()) {
        message = message.onlink();
    }
    let mut message = message.build();
    if let Some(mtu) = route.mtu {
        let mut metrics = vec![RouteMetric::Mtu(mtu)];
        // Older kernels forward IPv6 by a route's MTU only if it is locked (the bit of `RTAX_MTU`).
        metrics.extend(route.to.addr().is_ipv6().then_some(RouteMetric::Lock(1 << 2)));
        message.attributes.push(RouteAttribute::Metrics(metrics));
    }
    Ok(message)
}
