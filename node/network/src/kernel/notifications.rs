//! The kernel's netlink notifications, and a watch for those about devices, addresses and routes.
//!
//! Notifications only trigger a comparison; their content is never trusted as state. This module must not know what is compared.

use std::time::Duration;

use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, TokioSocket};
use tokio::time::{Instant, sleep_until};

use super::conntrack::{find, messages};
use super::netlink::socket_error;
use crate::error::NetworkError;

/// The size of the socket's receive buffer. Writing the rules of thousands of Services produces this many bytes of notifications.
const BUFFER_BYTES: usize = 16 << 20;
/// The maximum interval between two comparisons of the kernel's state with the desired state. The periodic comparison finds changes for
/// which the kernel sends no notification.
const RESYNC_PERIOD: Duration = Duration::from_secs(30);
/// How long to wait after a notification of a network change before the kernel's state is compared with the desired state. The delay
/// batches changes, which come in bursts.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The debounce delay for the network changes that every pod start and stop causes. Each resync that follows lists all network devices, so
/// it gets more expensive with every pod.
const POD_DEBOUNCE: Duration = Duration::from_secs(3);
/// The attribute of a netconf message with the device's index, which is negative for `all` and `default`.
const NETCONFA_IFINDEX: u16 = 1;
const RTM_DELNETCONF: u16 = libc::RTM_NEWNETCONF + 1;

/// A netlink socket that receives the kernel's notifications from multicast groups.
pub(crate) struct Notifications(TokioSocket);

/// A datagram of netlink notifications from the kernel, or `None` if notifications were lost because the socket's buffer overflowed.
pub(crate) type Received = Option<Vec<u8>>;

impl Notifications {
    pub(crate) fn open(protocol: isize, groups: &[u32]) -> Result<Notifications, NetworkError> {
        let open = || {
            let mut socket = TokioSocket::new(protocol)?;
            socket.socket_mut().bind_auto()?;
            // Without it they are lost sooner, which is noticed.
            let _ = setsockopt(socket.socket_ref(), sockopt::RcvBufForce, &BUFFER_BYTES);
            for group in groups {
                socket.socket_mut().add_membership(*group)?;
            }
            Ok(Notifications(socket))
        };
        open().map_err(socket_error)
    }

    pub(crate) async fn next(&mut self) -> Received {
        self.0.recv_from_full().await.ok().map(|(bytes, _)| bytes)
    }

    /// Returns the next notification if one is already queued.
    pub(crate) fn waiting(&mut self) -> Option<Received> {
        match self.0.socket_ref().recv_from_full() {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => None,
            received => Some(received.ok().map(|(bytes, _)| bytes)),
        }
    }
}

/// Signals when the kernel's devices, addresses or routes should be compared with the desired state again.
pub(crate) struct LinkWatch {
    notifications: Notifications,
    /// The indexes of the devices whose neighbour and FDB changes also trigger a comparison with the desired state. Such changes on other
    /// devices are ignored, because they happen all the time.
    pub(crate) neighbours_of: Vec<u32>,
    due: Instant,
}

impl LinkWatch {
    pub(crate) fn new() -> Result<LinkWatch, NetworkError> {
        let groups = [
            libc::RTNLGRP_LINK,
            libc::RTNLGRP_NEIGH,
            libc::RTNLGRP_IPV4_IFADDR,
            libc::RTNLGRP_IPV4_ROUTE,
            libc::RTNLGRP_IPV4_NETCONF,
            libc::RTNLGRP_IPV6_IFADDR,
            libc::RTNLGRP_IPV6_ROUTE,
        ];
        Ok(LinkWatch {
            notifications: Notifications::open(libc::NETLINK_ROUTE as isize, &groups)?,
            neighbours_of: Vec::new(),
            due: Instant::now() + RESYNC_PERIOD,
        })
    }

    /// Waits until the kernel reports a relevant network change, or until the periodic resync is due. It is cancel safe.
    pub(crate) async fn changed(&mut self) {
        loop {
            tokio::select! {
                () = sleep_until(self.due) => break,
                received = self.notifications.next() => {
                    if let Some(wait) = self.wait_after(received) {
                        self.due = self.due.min(Instant::now() + wait);
                    }
                }
            }
        }
        self.due = Instant::now() + RESYNC_PERIOD;
    }

    /// Returns how long to wait after the received netlink notifications before comparing the kernel's state with the desired state.
    /// Returns `None` if the notifications require no comparison.
    fn wait_after(&self, received: Received) -> Option<Duration> {
        let Some(bytes) = received else {
            return Some(DEBOUNCE);
        };
        messages(&bytes).filter(|message| self.counts(*message)).map(debounce).min()
    }

    fn counts(&self, (kind, payload): (u16, &[u8])) -> bool {
        // A virtual IP is renewed all the time. `struct ifaddrmsg` has the prefix length and the flags after one byte.
        if let (libc::RTM_NEWADDR, [_, 32 | 128, flags, ..]) = (kind, payload) {
            return u32::from(*flags) & libc::IFA_F_DEPRECATED == 0;
        }
        let is_neighbour = matches!(kind, libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH);
        // `struct ndmsg` has the device's index after four bytes.
        let device = payload.get(4..).and_then(<[u8]>::first_chunk);
        !is_neighbour || device.is_some_and(|bytes| self.neighbours_of.contains(&u32::from_ne_bytes(*bytes)))
    }
}

/// Returns how long the comparison of the kernel's network state may be delayed after this netlink notification.
fn debounce((kind, payload): (u16, &[u8])) -> Duration {
    let attribute = |header_bytes, wanted| find(payload.get(header_bytes..)?, wanted);
    let comes_with_pods = match kind {
        libc::RTM_NEWLINK | libc::RTM_DELLINK => attribute(16, libc::IFLA_IFNAME).is_some_and(is_named_by_cni),
        // `struct ifaddrmsg` has the scope after three bytes.
        libc::RTM_NEWADDR | libc::RTM_DELADDR => payload.get(3) == Some(&libc::RT_SCOPE_LINK),
        // Each device has IPv6 routes to link-local and multicast addresses.
        libc::RTM_NEWROUTE | libc::RTM_DELROUTE => {
            matches!(attribute(12, libc::RTA_DST), Some(to @ ([0xfe, 0x80, ..] | [0xff, ..])) if to.len() == 16)
        }
        libc::RTM_NEWNETCONF | RTM_DELNETCONF => {
            let device = attribute(4, NETCONFA_IFINDEX).and_then(<[u8]>::first_chunk);
            device.is_some_and(|bytes| i32::from_ne_bytes(*bytes) > 0)
        }
        _ => false,
    };
    if comes_with_pods { POD_DEBOUNCE } else { DEBOUNCE }
}

/// Returns whether a device name is `veth` and eight hexadecimal digits, as CNI plugins name a pod's device.
fn is_named_by_cni(name: &[u8]) -> bool {
    matches!(name.strip_prefix(b"veth"), Some([digits @ .., 0]) if digits.len() == 8 && digits.iter().all(u8::is_ascii_hexdigit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testbed::{self, Namespace};

    #[test]
    fn only_changes_of_pod_network_interfaces_get_the_longer_debounce_delay() {
        if let Some(reason) = testbed::missing(&["ip"]) {
            return testbed_core::skip::because(&reason);
        }
        let node = Namespace::new();
        let pod = "ip link add veth0123abcd up type veth peer name veth4567abcd && ip link set veth4567abcd up";
        for (script, expected) in [
            (pod, POD_DEBOUNCE),
            ("ip link delete veth0123abcd", POD_DEBOUNCE),
            ("ip link add veth0 type veth peer name uplink", DEBOUNCE),
            ("ip address add 192.0.2.1/24 dev uplink", DEBOUNCE),
            ("ip route add blackhole fd42::/64", DEBOUNCE),
            ("echo 0 >$FORWARD; echo 1 >$FORWARD", DEBOUNCE),
        ] {
            let shortest = node.block_on(move || async move {
                let mut watch = LinkWatch::new().unwrap();
                let mut shell = std::process::Command::new("sh");
                shell.args(["-c", script]).env("FORWARD", "/proc/sys/net/ipv4/ip_forward");
                assert!(shell.status().unwrap().success(), "{script}");
                let received = std::iter::from_fn(|| watch.notifications.waiting()).collect::<Vec<_>>();
                received.into_iter().filter_map(|received| watch.wait_after(received)).min()
            });
            assert_eq!(shortest, Some(expected), "{script}");
        }
    }
}
