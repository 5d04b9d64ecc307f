//! Finds the interface of the default route in the main routing table, as k3s does. A VPN that takes all traffic by a routing rule
//! leaves that table alone.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/net/interface.go`.

use std::future::ready;
use std::net::IpAddr;

use futures::TryStreamExt;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteType};

pub(crate) fn interface(is_ipv6: bool) -> Option<String> {
    // The caller may be on a runtime's thread, which cannot start another runtime.
    let routes = std::thread::spawn(move || default_routes(is_ipv6)).join().ok()??;
    let (_, index) = routes.into_iter().min_by_key(|(metric, _)| *metric)?;
    nix::net::if_::if_indextoname(index).ok()?.into_string().ok()
}

/// Returns the metric and the interface's index of each default route in the main table.
fn default_routes(is_ipv6: bool) -> Option<Vec<(u32, u32)>> {
    let mut request = RouteMessageBuilder::<IpAddr>::new().build();
    request.header.address_family = if is_ipv6 { AddressFamily::Inet6 } else { AddressFamily::Inet };
    tokio::runtime::Builder::new_current_thread().enable_io().build().ok()?.block_on(async {
        let (connection, handle, _) = rtnetlink::new_connection().ok()?;
        tokio::spawn(connection);
        let routes = handle.route().get(request).execute();
        routes.try_filter_map(|route| ready(Ok(as_default(&route)))).try_collect().await.ok()
    })
}

fn as_default(route: &RouteMessage) -> Option<(u32, u32)> {
    let RouteHeader { table, destination_prefix_length, kind, .. } = route.header;
    if (table, destination_prefix_length, kind) != (RouteHeader::RT_TABLE_MAIN, 0, RouteType::Unicast) {
        return None;
    }
    let (mut metric, mut index) = (0, None);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Priority(value) => metric = *value,
            RouteAttribute::Oif(value) => index = Some(*value),
            RouteAttribute::MultiPath(hops) => index = hops.first().map(|hop| hop.interface_index),
            _ => {}
        }
    }
    Some((metric, index?))
}
