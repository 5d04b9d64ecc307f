//! Keeps this node's pod network as it should be: compares when the kernel reports a change, and polls what reports nothing.
//!
//! It decides when; `bridge`, `rules`, `firewall`, `sysctls` and `cni` know what. It must not know other nodes or Services.

use std::net::IpAddr;
use std::time::Duration;

use health::Check;
use rtnetlink::Handle;
use tokio::time::{Instant, sleep, sleep_until};

use super::bridge::{self, Plan};
use super::{NetworkConfig, cni, firewall, rules, sysctls};
use crate::error::NetworkError;
use crate::kernel::iptables;
use crate::kernel::netlink::connect;
use crate::kernel::notifications::LinkWatch;
use crate::kernel::table_watch::TableWatch;
use crate::report::{POLL_PERIOD, report};

/// The shortest time between two rounds, should another program undo each.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

/// Runs for ever, unless netlink cannot be opened or the configuration is unusable.
pub(crate) async fn run(config: &NetworkConfig, check: &Check) -> Result<(), NetworkError> {
    let mut reconciler = Reconciler::new(config)?;
    let mut links = LinkWatch::new()?;
    loop {
        let begun = Instant::now();
        let done = report(check, reconciler.round()).await;
        tokio::select! {
            // The second round is for a pod that was being set up: the runtime has not recorded its device yet.
            () = links.changed() => reconciler.device_rounds = 2,
            () = reconciler.table.changed(), if done => {}
            () = reconciler.firewall.changed() => {}
            () = sleep(POLL_PERIOD) => {}
        }
        sleep_until(begun + MIN_INTERVAL).await;
    }
}

/// What the node needs beside a runtime that makes the pods' network itself: routing, and the address of the cluster DNS.
pub(crate) async fn run_dns_address_only(
    address: IpAddr,
    check: &Check,
) -> Result<(), NetworkError> {
    let handle = connect()?;
    loop {
        let round = async {
            sysctls::allow_routing()?;
            bridge::add_cluster_dns(&handle, address).await
        };
        report(check, round).await;
        sleep(POLL_PERIOD).await;
    }
}

/// One round, for tests that need a network.
#[cfg(any(test, feature = "testbed"))]
pub async fn configure(config: &NetworkConfig) -> Result<(), NetworkError> {
    Reconciler::new(config)?.round().await
}

struct Reconciler<'a> {
    config: &'a NetworkConfig,
    plan: Plan,
    handle: Handle,
    table: TableWatch,
    firewall: iptables::RuleWatch,
    /// How many more rounds compare devices, addresses and routes.
    device_rounds: u8,
    rules_due: bool,
    firewall_due: bool,
    /// That of pods, as of the last comparison.
    mtu: Option<u32>,
}

impl Reconciler<'_> {
    fn new(config: &NetworkConfig) -> Result<Reconciler<'_>, NetworkError> {
        Ok(Reconciler {
            config,
            plan: Plan::new(config)?,
            handle: connect()?,
            table: TableWatch::new(&[rules::TABLE])?,
            firewall: iptables::RuleWatch::new(&["filter"])?,
            device_rounds: 1,
            rules_due: true,
            firewall_due: true,
            mtu: None,
        })
    }

    /// One step that fails does not hold up the others.
    async fn round(&mut self) -> Result<(), NetworkError> {
        let rules = self.rules().await;
        let devices = self.devices().await;
        let sysctls = sysctls::configure_kernel(rules.is_ok());
        let firewall = self.firewall().await;
        rules.and(devices).and(sysctls)?;
        // Last: with this file containerd reports the network ready.
        if let Some(mtu) = self.mtu {
            cni::write(&self.plan, &self.config.agent_dir, mtu)?;
        }
        firewall
    }

    async fn rules(&mut self) -> Result<(), NetworkError> {
        if self.table.take() > 0 && !self.rules_due {
            tracing::warn!("another program changed the pod network's rules; restoring them");
            self.rules_due = true;
        }
        if self.rules_due {
            rules::apply(&self.plan).await?;
            self.rules_due = self.table.take() > 1;
            // The rules have loaded what counts connections.
            sysctls::raise_conntrack_max();
        }
        Ok(())
    }

    async fn devices(&mut self) -> Result<(), NetworkError> {
        if self.device_rounds > 0 {
            let results = &self.config.cni_results;
            let mtu = bridge::reconcile(&self.handle, &self.plan, results, self.mtu).await?;
            self.mtu = Some(mtu);
            self.device_rounds -= 1;
        }
        Ok(())
    }

    async fn firewall(&mut self) -> Result<(), NetworkError> {
        self.firewall_due |= self.firewall.take();
        if self.firewall_due {
            firewall::reconcile(&self.plan).await?;
            self.firewall_due = false;
        }
        Ok(())
    }
}
