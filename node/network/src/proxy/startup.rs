//! Provides the Services and host ports that the proxy uses after a start, until the API has listed Services and pods. They come from a
//! checkpoint, unless the kernel still has the previous run's rules.
//!
//! This module does no I/O, and must not access the kernel.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::HostPort;
use crate::services::{ServiceState, Snapshot};

/// How long the host ports that were saved by the agent's previous run are kept after the Services have been listed. The delay is needed
/// because pods report their host ports one by one.
const HOST_PORT_GRACE: Duration = Duration::from_secs(10);

/// The content of the proxy's checkpoint: the Services and host ports that it last served.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Saved {
    pub(crate) services: Snapshot,
    pub(crate) host_ports: Vec<HostPort>,
}

/// The proxy's state from the previous run, which is used until Services and pods are listed.
pub(super) struct Startup {
    services: Option<ServiceState>,
    host_ports: Vec<HostPort>,
    /// Whether the kernel still has the proxy rules that the agent's previous run wrote. Those rules may be newer than the Services that
    /// the agent has saved on disk.
    inherited: bool,
    /// The time at which the host ports that were saved by the previous run expire. It is `None` until the Services have been listed.
    grace_ends: Option<Instant>,
}

impl Startup {
    pub(super) fn new(saved: Option<Saved>, inherited: bool) -> Startup {
        Startup {
            services: saved.as_ref().map(|saved| saved.services.to_state()),
            host_ports: saved.unwrap_or_default().host_ports,
            inherited,
            grace_ends: None,
        }
    }

    /// Records that another program has changed the service proxy's rules in the kernel. Returns whether the rules can be restored from a
    /// checkpoint.
    pub(super) fn rules_lost(&mut self) -> bool {
        self.inherited = false;
        self.services.is_some()
    }

    /// Returns the Services from the checkpoint, for which the proxy writes rules until Services have been listed from the API. Returns
    /// `None` if the kernel's rules should be left unchanged.
    pub(super) fn services(&mut self, host_ports: &[HostPort]) -> Option<&ServiceState> {
        self.inherited &= host_ports.iter().all(|port| self.host_ports.contains(port));
        self.services.as_ref().filter(|_| !self.inherited)
    }

    /// Records that the Services have been listed from the API. The host ports that the agent's previous run saved are kept only for a
    /// grace period after that. Returns the time until they expire, or `None` if none are left.
    pub(super) fn listed(&mut self, now: Instant) -> Option<Duration> {
        self.services = None;
        // After a reboot the pods have other addresses.
        let grace = HOST_PORT_GRACE * u32::from(self.inherited);
        let ends = *self.grace_ends.get_or_insert(now + grace);
        if now >= ends {
            self.host_ports.clear();
        }
        (!self.host_ports.is_empty()).then(|| ends - now)
    }

    /// Returns the host ports to serve while the agent starts: the `known` ones, followed by any others that its previous run saved. The
    /// saved ports of the cluster DNS are left out, because the DNS reports its current ones at once.
    pub(super) fn host_ports(&self, known: &[HostPort], cluster_dns: &[IpAddr]) -> Vec<HostPort> {
        let saved = self
            .host_ports
            .iter()
            .filter(|saved| !cluster_dns.contains(&saved.pod_ip) && !known.iter().any(|port| port.replaces(saved)));
        known.iter().chain(saved).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::Protocol;

    fn port(host_port: u16, pod: u8) -> HostPort {
        HostPort {
            host_ip: None,
            host_port,
            protocol: Protocol::Tcp,
            pod_ip: [10, 42, 0, pod].into(),
            container_port: 80,
        }
    }

    fn start(inherited: bool) -> Startup {
        let saved = Saved { services: Snapshot::default(), host_ports: vec![port(1, 2), port(2, 3)] };
        Startup::new(Some(saved), inherited)
    }

    #[test]
    fn checkpoint_restores_lost_proxy_rules_but_never_replaces_existing_ones() {
        assert!(Startup::new(None, false).services(&[]).is_none());
        assert!(start(false).services(&[]).is_some());
        let mut kept = start(true);
        assert!(kept.services(&[port(1, 2)]).is_none());
        assert!(kept.rules_lost());
        assert!(kept.services(&[]).is_some());
    }

    #[test]
    fn saved_host_ports_are_kept_until_pods_have_had_time_to_report_their_own() {
        let (now, dns) = (Instant::now(), &[IpAddr::from([10, 43, 0, 10])]);
        let mut restarted = start(true);
        assert_eq!(restarted.listed(now), Some(HOST_PORT_GRACE));
        let known = [port(1, 9)];
        assert_eq!(restarted.host_ports(&known, dns), [port(1, 9), port(2, 3)]);
        assert_eq!(restarted.listed(now + HOST_PORT_GRACE), None);
        assert_eq!(restarted.host_ports(&known, dns), known);
        let mut rebooted = start(false);
        assert_eq!(rebooted.listed(now), None);
        assert_eq!(rebooted.host_ports(&[], dns), []);
    }
}
