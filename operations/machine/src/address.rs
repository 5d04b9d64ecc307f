//! Handles a machine IP address that is assigned late or that changes, as with DHCP. The health check `address` fails while the machine has
//! no address.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use futures::future::BoxFuture;
use health::{Check, Health};
use node::SecondAddress;
use tokio::time::sleep;

use crate::detect::{Assigned, Search, addresses, is_beside, is_link_local, second};

const POLL: Duration = Duration::from_secs(1);
/// The number of consecutive polls in which the same new IP address must be seen before the machine's address counts as changed.
const CONFIRMING_POLLS: u32 = 3;
const LOST_FIX: &str = "check the link and DHCP (`ip address`, `ip route`); to move to another interface, set --network-interface, \
     or delete the file network-interface in DATA_DIR/server or DATA_DIR/agent and restart";

fn check(health: &Health) -> Check {
    health.check("address", LOST_FIX)
}

/// Waits until an address by which other machines can reach this one is detected, records it, and returns it. In the meantime the health
/// check `address` fails.
pub async fn wait_for_address(search: &Search, health: &Health) -> IpAddr {
    let check = check(health);
    loop {
        if let Some(found) = search.assigned() {
            search.note(found.clone());
            check.pass();
            return found.1;
        }
        let (cause, fix) = search.problem();
        check.fail_with_fix(format_args!("waiting for an address: {cause}"), fix);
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

/// Waits until the interface of the address `current` has another one in its place, and returns that. While the machine still has `current`,
/// changes of routes, such as a VPN's, are ignored.
pub async fn address_changed(current: IpAddr, search: Search, health: &Health) -> IpAddr {
    let search = Search { is_ipv6: current.is_ipv6(), ..search };
    let check = check(health);
    let (interface, new) = follow(current, |interface| search.successor(interface), |_| true, &check).await;
    // The address may have moved to that interface since the start.
    search.note((interface, new));
    new
}

/// How a node finds and follows its address of the cluster's second IP family.
pub const SECOND_ADDRESS: SecondAddress =
    SecondAddress { find: |primary| second(primary).map(|(_, address)| address), changed: second_changed };

fn second_changed(primary: IpAddr, current: Option<IpAddr>, health: &Health) -> BoxFuture<'static, ()> {
    let check = health.check("second-address", "check the link, the router and DHCP (`ip address`, `ip route`)");
    check.pass();
    Box::pin(async move {
        let Some(current) = current else {
            return second_appears(primary).await;
        };
        let detect =
            |_: Option<&str>| second(primary).filter(|(_, new)| !is_beside(primary, current) || is_public_ipv6(*new));
        // A router that announces a private prefix may only have lost its public one for a while.
        follow(current, detect, |current| !is_unique_local(current) && is_beside(primary, current), &check).await;
    })
}

fn is_unique_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unique_local())
}

fn is_public_ipv6(address: IpAddr) -> bool {
    address.is_ipv6() && !is_unique_local(address)
}

async fn second_appears(primary: IpAddr) {
    loop {
        sleep(2 * POLL).await;
        if let Some((_, new)) = second(primary) {
            return tracing::info!(%new, "this machine has a second address now: restarting with it");
        }
    }
}

/// Waits until the machine lacks the address `current`, and `detect` has found another one on the same interface for long enough. An address
/// that is not `is_final` only stands in until `detect` finds another.
async fn follow(
    current: IpAddr,
    detect: impl Fn(Option<&str>) -> Option<Assigned>,
    is_final: impl Fn(IpAddr) -> bool,
    check: &Check,
) -> Assigned {
    let mut change = Change::default();
    loop {
        let held = addresses().find(|(_, own)| *own == current);
        match held {
            Some(_) => check.pass(),
            None => check.fail_with_fix(format_args!("this machine no longer has its address {current}"), LOST_FIX),
        }
        // A link-local address only stands in until DHCP responds.
        let held = held.filter(|_| is_final(current) && !is_link_local(current)).map(|(interface, _)| interface);
        let candidate = if held.is_none() { detect(change.interface.as_deref()) } else { None };
        if let Some(new) = change.observe(held, candidate.filter(|(_, new)| *new != current)) {
            tracing::warn!(old = %current, new = %new.1, "this machine's address has changed: restarting with the new one");
            return new;
        }
        sleep(POLL).await;
    }
}

/// Detects, from successive polls, whether the machine's address has changed.
#[derive(Default)]
struct Change {
    /// The network interface on which the machine's current IP address was last seen. No other one can supply its successor: a switch that
    /// restarts would move the machine to its VPN or its storage network.
    interface: Option<String>,
    /// The candidate address that would replace the current one, and the number of consecutive polls that have seen it.
    pending: Option<(Assigned, u32)>,
}

impl Change {
    /// Records one poll of the machine's addresses. Returns `candidate` once it has been seen in enough consecutive polls to
    /// count as the machine's new address. `held` is the interface that still has the current address, if any.
    fn observe(&mut self, held: Option<String>, candidate: Option<Assigned>) -> Option<Assigned> {
        let before = self.pending.take();
        if held.is_some() {
            self.interface = held;
            return None;
        }
        let is_home = |name: &String| self.interface.as_ref().is_none_or(|home| home == name);
        let candidate = candidate.filter(|(name, address)| is_home(name) && !is_link_local(*address))?;
        let before = before.filter(|(pending, _)| *pending == candidate);
        let polls = before.map_or(0, |(_, polls)| polls) + 1;
        self.pending = Some((candidate.clone(), polls));
        (polls >= CONFIRMING_POLLS).then_some(candidate)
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
        assert_eq!(changed_at(&[(2, false, new), (1, true, new), (2, false, new)]), None);
        assert_eq!(changed_at(&[(999, false, other)]), None, "a link that is down");
    }
}
