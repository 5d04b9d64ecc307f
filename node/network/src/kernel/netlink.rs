//! Reads network devices, addresses and routes from the kernel into plain values, which code without I/O can then compare with the desired
//! state.
//!
//! This module must not depend on that desired state.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{
    InfoBridgePort, InfoData, InfoPortData, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteProtocol,
};
use rtnetlink::{Error, Handle, RouteMessageBuilder};

use crate::error::NetworkError;

/// A network device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) up: bool,
    pub(crate) carrier: bool,
    pub(crate) mtu: u32,
    pub(crate) mac: Vec<u8>,
    /// The index of the bridge to which this device is attached, if any.
    pub(crate) bridge: Option<u32>,
    pub(crate) hairpin: bool,
    pub(crate) binding: Binding,
}

/// The device through which a VXLAN device sends, and the address from which it does. The host's routes decide what is not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Binding {
    pub(crate) device: Option<u32>,
    pub(crate) source: Option<IpAddr>,
}

/// An address that is not link-local, with the prefix length of its subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) device: u32,
    pub(crate) address: IpNet,
}

/// A route of either family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) to: IpNet,
    pub(crate) via: Option<IpAddr>,
    pub(crate) device: Option<u32>,
    pub(crate) protocol: RouteProtocol,
    pub(crate) metric: u32,
    /// The route's MTU, if it differs from the device's.
    pub(crate) mtu: Option<u32>,
    /// The address from which the host sends on this route.
    pub(crate) source: Option<IpAddr>,
}

/// A snapshot of the devices, addresses and routes of this network namespace.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observed {
    pub(crate) links: Vec<Link>,
    pub(crate) addresses: Vec<Address>,
    /// The routes of the main routing table.
    pub(crate) routes: Vec<Route>,
}

impl Observed {
    pub(crate) async fn read(handle: &Handle) -> Result<Observed, NetworkError> {
        let links = handle.link().get().execute().map_ok(Link::from);
        let links = links.try_collect().await;
        let all = RouteMessageBuilder::<IpAddr>::new().build();
        let routes = handle.route().get(all).execute();
        let routes = routes.try_filter_map(|message| {
            let is_main = message.header.table == RouteHeader::RT_TABLE_MAIN;
            std::future::ready(Ok(route(&message).filter(|_| is_main)))
        });
        let routes = routes.try_collect().await;
        Ok(Observed {
            links: links.map_err(step("list the devices"))?,
            addresses: addresses(handle).await?,
            routes: routes.map_err(step("list the routes"))?,
        })
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    pub(crate) fn link(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }

    /// Returns the network device of the default route. The IPv4 default route is preferred over that of IPv6.
    pub(crate) fn uplink(&self) -> Option<&Link> {
        let defaults = self.routes.iter().filter(|r| r.to.prefix_len() == 0);
        self.link(defaults.min_by_key(|r| (r.to.addr().is_ipv6(), r.metric))?.device?)
    }

    /// Fails if a route to the pods in `range` would lock the machine out, by hiding the part of its uplink's subnet that has the machine
    /// or its gateway. A narrower subnet wins by itself.
    pub(crate) fn check_keeps_uplink(&self, range: IpNet) -> Result<(), NetworkError> {
        let Some(link) = self.uplink() else {
            return Ok(());
        };
        let defaults = self.routes.iter().filter(|route| route.to.prefix_len() == 0);
        let has_gateway = defaults.filter_map(|route| route.via).any(|gateway| range.contains(&gateway));
        let mut networks = self.addresses.iter().filter(|found| found.device == link.index).map(|found| found.address);
        match networks.find(|network| network.contains(&range) && (has_gateway || range.contains(&network.addr()))) {
            Some(network) => {
                Err(NetworkError::OverlappingRoute { device: link.name.clone(), network: network.trunc(), range })
            }
            None => Ok(()),
        }
    }
}

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Link {
        let mut link = Link {
            index: message.header.index,
            up: message.header.flags.contains(LinkFlags::Up),
            carrier: message.header.flags.contains(LinkFlags::LowerUp),
            ..Link::default()
        };
        let has_hairpin = |info: &LinkInfo| {
            matches!(info, LinkInfo::PortData(InfoPortData::BridgePort(port))
                if port.contains(&InfoBridgePort::HairpinMode(true)))
        };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::Address(mac) => link.mac = mac,
                LinkAttribute::Controller(index) => link.bridge = Some(index),
                LinkAttribute::LinkInfo(infos) => {
                    link.hairpin = infos.iter().any(has_hairpin);
                    link.binding = binding(&infos);
                }
                _ => {}
            }
        }
        link
    }
}

fn binding(infos: &[LinkInfo]) -> Binding {
    let mut binding = Binding::default();
    for info in infos {
        let LinkInfo::Data(InfoData::Vxlan(settings)) = info else {
            continue;
        };
        for setting in settings {
            match *setting {
                InfoVxlan::Link(index) => binding.device = Some(index),
                InfoVxlan::Local(ip) if !ip.is_unspecified() => binding.source = Some(ip.into()),
                InfoVxlan::Local6(ip) if !ip.is_unspecified() => binding.source = Some(ip.into()),
                _ => {}
            }
        }
    }
    binding
}

impl Address {
    pub(crate) async fn add(self, handle: &Handle) -> Result<(), Error> {
        let (ip, length) = (self.address.addr(), self.address.prefix_len());
        let mut request = handle.address().add(self.device, ip, length);
        if ip.is_ipv6() {
            // Usable at once: the cluster has given it to this node alone.
            request.message_mut().header.flags |= AddressHeaderFlags::Nodad;
        }
        request.replace().execute().await
    }

    pub(crate) async fn remove(self, handle: &Handle) -> Result<(), Error> {
        let (ip, length) = (self.address.addr(), self.address.prefix_len());
        let mut request = handle.address().add(self.device, ip, length);
        let message = request.message_mut().clone();
        handle.address().del(message).execute().await
    }
}

pub(crate) async fn addresses(handle: &Handle) -> Result<Vec<Address>, NetworkError> {
    let all = handle.address().get().execute();
    let all = all.try_filter_map(|message| std::future::ready(Ok(address(&message))));
    all.try_collect().await.map_err(step("list the addresses"))
}

fn address(message: &AddressMessage) -> Option<Address> {
    let mut attributes = message.attributes.iter();
    let ip = attributes.find_map(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some(*ip),
        AddressAttribute::Address(IpAddr::V6(ip)) if !ip.is_unicast_link_local() => Some((*ip).into()),
        _ => None,
    })?;
    Some(Address { device: message.header.index, address: IpNet::new(ip, message.header.prefix_len).ok()? })
}

fn route(message: &RouteMessage) -> Option<Route> {
    let mut to: IpAddr = match message.header.address_family {
        AddressFamily::Inet => Ipv4Addr::UNSPECIFIED.into(),
        AddressFamily::Inet6 => Ipv6Addr::UNSPECIFIED.into(),
        _ => return None,
    };
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(ip) => Some(IpAddr::V4(*ip)),
        RouteAddress::Inet6(ip) => Some(IpAddr::V6(*ip)),
        _ => None,
    };
    let (mut via, mut device, mut metric, mut mtu, mut source) = (None, None, 0, None, None);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => to = ip(address)?,
            RouteAttribute::Gateway(address) => via = ip(address),
            RouteAttribute::PrefSource(address) => source = ip(address),
            RouteAttribute::Metrics(all) => {
                mtu = all.iter().find_map(|metric| match metric {
                    RouteMetric::Mtu(mtu) => Some(*mtu),
                    _ => None,
                });
            }
            RouteAttribute::Oif(index) => device = Some(*index),
            RouteAttribute::Priority(priority) => metric = *priority,
            _ => {}
        }
    }
    Some(Route {
        to: IpNet::new(to, message.header.destination_prefix_length).ok()?,
        via,
        device,
        protocol: message.header.protocol,
        metric,
        mtu,
        source,
    })
}

/// Returns the route that the kernel would use for `address`, as `ip route get` does.
pub(crate) async fn route_to(handle: &Handle, address: IpAddr) -> Option<Route> {
    let query = RouteMessageBuilder::<IpAddr>::new();
    let length = IpNet::from(address).prefix_len();
    let query = query.destination_prefix(address, length).ok()?;
    let found = handle.route().get(query.build()).execute().try_next().await;
    route(&found.ok()??)
}

/// Returns a function that wraps a netlink error with the action that failed.
pub(crate) fn step(action: impl Into<String>) -> impl FnOnce(Error) -> NetworkError {
    let action = action.into();
    move |source| NetworkError::Netlink { action, source }
}

pub(crate) fn socket_error(source: std::io::Error) -> NetworkError {
    NetworkError::File { action: "cannot open", path: "netlink socket".into(), source }
}

pub(crate) fn connect() -> Result<Handle, NetworkError> {
    let (connection, handle, _) = rtnetlink::new_connection().map_err(socket_error)?;
    tokio::spawn(connection);
    Ok(handle)
}
