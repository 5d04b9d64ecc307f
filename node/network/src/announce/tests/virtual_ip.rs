//! Tests when a leader takes the virtual IP. The packets are real, and each machine's clock moves only in its own rounds.

use tokio::runtime::{Builder, Runtime};

use super::*;

struct Master<'a> {
    host: &'a Namespace,
    state: Arc<parking_lot::Mutex<(VirtualIp, Runtime)>>,
}

impl<'a> Master<'a> {
    fn new(host: &'a Namespace, cluster_id: u64) -> Self {
        let address: IpAddr = ADDRESSES[0].parse().unwrap();
        eventually("the link is up", || host.run(move || VirtualIp::check(address, None)).ok());
        let state = host.run(move || {
            let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
            let mut opened = runtime.block_on(async { VirtualIp::open(address, None, cluster_id) }).unwrap();
            opened.set_cluster_uid(&cluster_id.to_string());
            (opened, runtime)
        });
        Self { host, state: Arc::new(parking_lot::Mutex::new(state)) }
    }

    fn succeed_holder(&self) {
        self.state.lock().0.succeed_holder();
    }

    /// Leads for one round, and returns whether that succeeded.
    fn lead(&self) -> bool {
        let state = self.state.clone();
        self.host.run(move || {
            let mut state = state.lock();
            let (address, runtime) = &mut *state;
            runtime.block_on(tokio::time::advance(VirtualIp::RENEW_INTERVAL));
            runtime.block_on(address.hold()).is_ok()
        })
    }

    /// Leads for some rounds, and returns whether the machine had the address after any of them.
    fn takes_within(&self, rounds: u32) -> bool {
        (0..rounds).any(|_| {
            self.lead();
            self.host.sh("ip address").contains(ADDRESSES[0])
        })
    }
}

#[test]
fn virtual_ip_is_left_to_a_host_that_responds_late_also_by_the_next_leader() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let (printer, hosts) = lan();
    let [first, second] = hosts.each_ref().map(|host| Master::new(host, 1));
    second.succeed_holder();
    assert!(!first.takes_within(5));
    printer.ip(&format!("addr add {} dev lan", ADDRESSES[0]));
    assert!(!first.takes_within(20));
    assert!(!first.lead(), "the conflict is not reported");
    assert!(!second.takes_within(20));
    printer.ip(&format!("addr del {} dev lan", ADDRESSES[0]));
    assert!(second.takes_within(30));
}

#[test]
fn leader_keeps_the_virtual_ip_when_its_frozen_predecessor_wakes_up() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let (_switch, hosts) = lan();
    let [former, leader] = hosts.each_ref().map(|host| Master::new(host, 1));
    former.succeed_holder();
    leader.succeed_holder();
    // After these rounds, the leader probes and would yield to another host.
    assert!((0..12).all(|_| leader.lead()));
    assert!(former.lead());
    assert!((0..4).all(|_| leader.lead()));
}

#[test]
fn virtual_ip_of_another_cluster_is_not_taken_while_its_holder_is_gone() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let (_switch, hosts) = lan();
    let production = Master::new(&hosts[0], 1);
    let staging = Master::new(&hosts[1], 2);
    assert!(production.takes_within(30));
    eventually("the conflict is reported", || {
        production.lead();
        (!staging.lead()).then_some(())
    });
    hosts[0].ip("link set eth0 down");
    assert!(!staging.takes_within(30));
}
