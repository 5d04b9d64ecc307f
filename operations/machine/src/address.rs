//! Handles a machine IP address that is assigned late or that changes, as with DHCP. The health check `address` fails while the machine has
//! no address.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use futures::future::BoxFuture;
use health::{Check, Health};
use node::SecondAddress;
use tokio::time::sleep;

use crate::detect::{Assigned, Search, addresses, second};

const POLL: Duration = Duration::from_secs(1);
/// The number of consecutive polls in which the same new IP address must be seen before the machine's address counts as changed. It applies
/// if the new address is on the interface that had the old one.
const SAME_INTERFACE_POLLS: u32 = 3;
/// The number of polls after which a new address on another interface counts as a change of the machine's address. It is higher than
/// `SAME_INTERFACE_POLLS`, because the original interface may be down only for a moment.
const OTHER_INTERFACE_POLLS: u32 = 60;

fn check(health: &Health) -> Check {
    health.check(
        "address",
        "check the link and DHCP (`ip address`, `ip route`); on a machine with several addresses and no default route, set \
         --advertise-address on a master, --node-ip on a node",
    )
}

/// Waits until an address by which other machines can reach this one is detected, and returns it. `search` gives the IP family and,
/// optionally, the interface to use. In the meantime the health check `address` fails.
pub async fn wait_for_address(search: &Search, health: &Health) -> IpAddr {
    let check = check(health);
    loop {
        if let Some((_, address)) = search.assigned() {
            check.pass();
            return address;
        }
        let family = if search.is_ipv6 { "IPv6" } else { "IPv4" };
        match &search.interface {
            Some(name) => {
                check.fail(format_args!("waiting for an address: --network-interface {name} has no {family} address"))
            }
            None => check.fail(format_args!(
                "waiting for an address: there is neither a default route nor exactly one address ({family})"
            )),
        }
        sleep(POLL).await;
    }
}

/// Waits until the process can listen on the address that `flag` names.
pub async fn wait_until_assigned(address: IpAddr, flag: &str, health: &Health) {
    let check = check(health);
    while UdpSocket::bind((address, 0)).is_err_and(|e| e.kind() == ErrorKind::AddrNotAvailable) {
        check.fail_with_fix(
            format_args!("waiting for {address}: no interface of this machine has it"),
            format_args!("bring the interface up, or set {flag} to an address that `ip address` shows"),
        );
        sleep(POLL).await;
    }
    check.pass();
}

/// Waits until the machine has lost the address `current`, and returns the new default address. While it still has `current`, changes of
/// routes, such as a VPN's, are ignored.
pub async fn address_changed(current: IpAddr, interface: Option<String>, health: &Health) -> IpAddr {
    let search = Search { is_ipv6: current.is_ipv6(), interface };
    follow(Some(current), || search.assigned(), &check(health)).await
}

/// How a node finds and follows its address of the cluster's second IP family.
pub const SECOND_ADDRESS: SecondAddress =
    SecondAddress { find: |primary| second(primary).map(|(_, address)| address), changed: second_changed };

fn second_changed(primary: IpAddr, current: Option<IpAddr>, health: &Health) -> BoxFuture<'static, ()> {
    let check = health.check("second-address", "check the link, the router and DHCP (`ip address`, `ip route`)");
    check.pass();
    Box::pin(async move {
        follow(current, || second(primary), &check).await;
    })
}

/// Waits until the machine lacks the address `current`, and `detect` has found another one for long enough. Without a `current` one, the
/// first will do.
async fn follow(current: Option<IpAddr>, detect: impl Fn() -> Option<Assigned>, check: &Check) -> IpAddr {
    let Some(current) = current else {
        loop {
            sleep(2 * POLL).await;
            if let Some((_, new)) = detect() {
                tracing::info!(%new, "this machine has a second address now: restarting with it");
                return new;
            }
        }
    };
    let mut change = Change::default();
    loop {
        let held = addresses().find(|(_, own)| *own == current);
        let candidate = if held.is_none() || is_link_local(current) { detect() } else { None };
        // A link-local address only stands in until DHCP responds.
        let is_replaced = is_link_local(current) && candidate.as_ref().is_some_and(|c| c.1 != current);
        match held {
            Some(_) => check.pass(),
            None => check.fail(format_args!("this machine no longer has its address {current}")),
        }
        let held = held.filter(|_| !is_replaced).map(|(interface, _)| interface);
        if let Some(new) = change.observe(held, candidate) {
            tracing::warn!(old = %current, %new, "this machine's address has changed: restarting with the new one");
            return new;
        }
        sleep(POLL).await;
    }
}

fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if address.is_link_local())
}

/// Detects, from successive polls, whether the machine's address has changed.
#[derive(Default)]
struct Change {
    /// The network interface on which the machine's current IP address was last seen.
    interface: Option<String>,
    /// The candidate address that would replace the current one, and the number of consecutive polls that have seen it.
    pending: Option<(Assigned, u32)>,
}

impl Change {
    /// Records one poll of the machine's addresses. Returns the address of `candidate` once it has been seen in enough consecutive polls to
    /// count as the machine's new address. `held` is the interface that still has the current address, if any.
    fn observe(&mut self, held: Option<String>, candidate: Option<Assigned>) -> Option<IpAddr> {
        let before = self.pending.take();
        if held.is_some() {
            self.interface = held;
            return None;
        }
        let candidate = candidate.filter(|(_, address)| !is_link_local(*address))?;
        let before = before.filter(|(pending, _)| *pending == candidate);
        let polls = before.map_or(0, |(_, polls)| polls) + 1;
        let needed =
            if self.interface.as_ref() == Some(&candidate.0) { SAME_INTERFACE_POLLS } else { OTHER_INTERFACE_POLLS };
        let address = candidate.1;
        self.pending = Some((candidate, polls));
        (polls >= needed).then_some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates polls of the machine's address, and returns the number (from 1) of the first poll that detects a change.
    ///
    /// Each of `phases` describes a run of identical polls: how many there are, whether eth0 still has the machine's address, and the
    /// default address as `INTERFACE IP`.
    fn changed_at(phases: &[(usize, bool, &str)]) -> Option<usize> {
        let mut change = Change::default();
        change.observe(Some("eth0".into()), None);
        let mut polls = phases.iter().flat_map(|p| std::iter::repeat_n(p, p.0));
        let at = polls.position(|(_, is_held, default)| {
            let default = default.split_once(' ');
            let default = default.map(|(name, ip)| (name.to_owned(), ip.parse().unwrap()));
            change.observe(is_held.then(|| "eth0".into()), default).is_some()
        });
        at.map(|at| at + 1)
    }

    #[test]
    fn machine_address_counts_as_changed_only_after_another_has_replaced_it_for_a_while() {
        let (new, other) = ("eth0 192.0.2.9", "wlan0 198.51.100.9");
        assert_eq!(changed_at(&[(9, false, new)]), Some(3), "a new DHCP lease");
        assert_eq!(changed_at(&[(99, false, ""), (9, false, new)]), Some(102));
        assert_eq!(changed_at(&[(99, true, other)]), None, "a VPN");
        assert_eq!(changed_at(&[(99, false, "eth0 169.254.0.9")]), None);
        let flaps = [(40, false, other), (1, true, other), (40, false, other)];
        assert_eq!(changed_at(&flaps), None, "a link that is down for a while");
        assert_eq!(changed_at(&[(99, false, other)]), Some(60));
    }
}
