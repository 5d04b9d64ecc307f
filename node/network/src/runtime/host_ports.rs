//! Keeps the host ports of running pods through a restart of the agent.
//!
//! A pod's worker reports them only once the container runtime responds, which can take any time. Until then, a saved port stays for as
//! long as a sandbox on the bridge has its pod's address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tokio::sync::watch;
use tokio::time::sleep;

use super::Shared;
use crate::pod_network::CNI_RESULTS;
use crate::proxy::{HostPort, Saved};
use crate::report::POLL_PERIOD;

impl Shared {
    /// Publishes the host ports that the proxy serves and the checkpoint saves.
    pub(super) async fn follow_host_ports(&self) {
        let network = &self.network;
        let saved = self.saved_services.load::<Saved>().filter(|_| network.config.pod_network);
        let saved = saved.map(|saved| saved.host_ports).unwrap_or_default();
        let unreported = || network.policy_gate.unregistered_addresses(CNI_RESULTS.as_ref());
        follow(saved, network.host_ports.clone(), unreported, &self.host_ports).await;
    }
}

/// Sends the `reported` ports to `all`, with the `saved` ones that lead to an `unreported` address.
async fn follow(
    mut saved: Vec<HostPort>,
    mut reported: watch::Receiver<Vec<HostPort>>,
    unreported: impl Fn() -> BTreeSet<IpAddr>,
    all: &watch::Sender<Vec<HostPort>>,
) {
    loop {
        // A worker reports the ports before it registers the pod, so reading in the opposite order leaves no gap.
        let addresses = if saved.is_empty() { BTreeSet::new() } else { unreported() };
        let mut ports = reported.borrow_and_update().clone();
        saved.retain(|old| addresses.contains(&old.pod_ip) && !ports.iter().any(|port| port.replaces(old)));
        ports.extend_from_slice(&saved);
        all.send_if_modified(|now| std::mem::replace(now, ports) != *now);
        tokio::select! {
            Ok(()) = reported.changed() => {}
            () = sleep(POLL_PERIOD), if !saved.is_empty() => {}
            else => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::Protocol;

    fn port(host_port: u16, pod: u8) -> HostPort {
        let pod_ip = IpAddr::from([10, 42, 0, pod]);
        HostPort { host_ip: None, host_port, protocol: Protocol::Tcp, pod_ip, container_port: 80 }
    }

    #[tokio::test(start_paused = true)]
    async fn saved_host_port_stays_until_it_is_replaced_or_its_sandbox_is_gone() {
        let saved = vec![port(1, 2), port(2, 3), port(3, 4)];
        let sandboxes = watch::Sender::new(BTreeSet::from([saved[0].pod_ip, saved[1].pod_ip]));
        let (workers, reported) = watch::channel(Vec::<HostPort>::new());
        let all = watch::Sender::new(Vec::<HostPort>::new());
        let steps = async {
            sleep(POLL_PERIOD * 100).await;
            assert_eq!(*all.borrow(), [port(1, 2), port(2, 3)]);
            workers.send_replace(vec![port(1, 9)]);
            sleep(POLL_PERIOD).await;
            assert_eq!(*all.borrow(), [port(1, 9), port(2, 3)]);
            sandboxes.send_replace(BTreeSet::new());
            sleep(POLL_PERIOD * 2).await;
            assert_eq!(*all.borrow(), [port(1, 9)]);
            drop(workers);
        };
        let unreported = || sandboxes.borrow().clone();
        tokio::join!(follow(saved, reported, unreported, &all), steps);
    }
}
