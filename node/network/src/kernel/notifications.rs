//! The kernel's notifications over netlink, and a watch for those about devices, addresses and routes.
//!
//! They only say when to compare: nothing is believed from them. It must not know what is compared.

use std::time::Duration;

use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, TokioSocket};
use tokio::time::{Instant, sleep_until};

use super::conntrack::messages;
use super::netlink::socket_error;
use crate::error::NetworkError;

/// How many bytes may wait in the kernel. Writing the rules of thousands of Services makes that many.
const BUFFER_BYTES: usize = 16 << 20;
/// The longest time between two comparisons, for what the kernel changes without a notification.
const RESYNC_PERIOD: Duration = Duration::from_secs(30);
/// Changes come in bursts: the comparison waits this long after the first.
const DEBOUNCE: Duration = Duration::from_millis(200);

/// A socket that is a member of multicast groups.
pub(crate) struct Notifications(TokioSocket);

/// A datagram; none where notifications were lost, because more came than the socket holds.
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

    /// The next one, if it is there already.
    pub(crate) fn waiting(&mut self) -> Option<Received> {
        match self.0.socket_ref().recv_from_full() {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => None,
            received => Some(received.ok().map(|(bytes, _)| bytes)),
        }
    }
}

/// Says when devices, addresses or routes should be compared again.
pub(crate) struct LinkWatch {
    notifications: Notifications,
    /// The devices whose neighbour and FDB entries count too; those of others change all the time.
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

    /// Waits for a change, or for the slow timer. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        loop {
            tokio::select! {
                () = sleep_until(self.due) => break,
                received = self.notifications.next() => {
                    if received.is_none_or(|bytes| messages(&bytes).any(|m| self.counts(m))) {
                        self.due = self.due.min(Instant::now() + DEBOUNCE);
                    }
                }
            }
        }
        self.due = Instant::now() + RESYNC_PERIOD;
    }

    fn counts(&self, (kind, payload): (u16, &[u8])) -> bool {
        // A virtual IP is renewed all the time. `struct ifaddrmsg` has the prefix length and the flags after one byte.
        if let (libc::RTM_NEWADDR, [_, 32 | 128, flags, ..]) = (kind, payload) {
            return u32::from(*flags) & libc::IFA_F_DEPRECATED == 0;
        }
        let is_neighbour = matches!(kind, libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH);
        // `struct ndmsg` has the device's index after four bytes.
        let device = payload.get(4..).and_then(<[u8]>::first_chunk);
        !is_neighbour
            || device.is_some_and(|bytes| self.neighbours_of.contains(&u32::from_ne_bytes(*bytes)))
    }
}
