//! Reconciles this node's pod network. It compares the actual state with the desired state whenever the kernel reports a change, and polls
//! the state for which there are no notifications.
//!
//! This module decides when to reconcile; `bridge`, `rules`, `firewall`, `sysctls` and `cni` define the desired state. It must not depend
//! on other nodes or on Services.

use std::time::Duration;

use health::Check;
use rtnetlink::Handle;
use tokio::time::{Instant, sleep, sleep_until};

use super::bridge::{self, PodMtu};
use super::plan::Plan;
use super::{NetworkConfig, cleanup, cni, dns_addresses, firewall, firewalld, rules, sysctls};
use crate::config::{Backend, Config};
use crate::error::NetworkError;
use crate::kernel::iptables;
use crate::kernel::netlink::connect;
use crate::kernel::notifications::LinkWatch;
use crate::kernel::table_watch::TableWatch;
use crate::report::{POLL_PERIOD, report};

/// The minimum interval between two reconciliations of the pod network. It prevents a busy loop if another program keeps undoing their
/// changes.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

/// Reconciles the pod network forever. Fails only if netlink cannot be opened or the configuration is unusable.
/// `firewall_check` reports what only the firewall's owner can fix, and leaves the node Ready.
pub(crate) async fn run(
    config: &NetworkConfig,
    pod_mtu: PodMtu<'_>,
    check: &Check,
    firewall_check: &Check,
) -> Result<(), NetworkError> {
    let mut reconciler = Reconciler::new(config, pod_mtu)?;
    let mut links = LinkWatch::new()?;
    loop {
        let begun = Instant::now();
        let done = report(check, reconciler.round()).await;
        firewall_check.fail_each(reconciler.firewall_problems.iter().cloned());
        tokio::select! {
            // The second round is for a pod that was being set up: the runtime has not recorded its device yet.
            () = links.changed() => reconciler.device_rounds = 2,
            () = reconciler.table.changed(), if done => {}
            () = reconciler.firewall.changed() => {}
            () = reconciler.firewalld.changed(), if done => {}
            () = sleep(POLL_PERIOD) => {}
        }
        sleep_until(begun + MIN_INTERVAL).await;
    }
}

/// Reconciles only IP forwarding and the cluster DNS addresses, for a node without a podCIDR or whose pod network another provider sets up.
pub(crate) async fn run_without_bridge(config: &Config, check: &Check) -> Result<(), NetworkError> {
    let handle = connect()?;
    loop {
        let round = async {
            config.families().into_iter().try_for_each(sysctls::allow_routing)?;
            dns_addresses::reconcile(&handle, &config.cluster_dns, config.dns).await?;
            match config.backend {
                Backend::None => cleanup::remove_if_left(&config.agent_dir).await,
                _ => Ok(()),
            }
        };
        report(check, round).await;
        sleep(POLL_PERIOD).await;
    }
}

/// Reconciles the pod network once, for tests that need a network.
#[cfg(any(test, feature = "testbed"))]
pub async fn configure(config: &NetworkConfig) -> Result<(), NetworkError> {
    Reconciler::new(config, &|observed| observed.uplink().map(|link| link.mtu))?.round().await
}

struct Reconciler<'a> {
    config: &'a NetworkConfig,
    pod_mtu: PodMtu<'a>,
    plan: Plan,
    handle: Handle,
    table: TableWatch,
    firewall: iptables::RuleWatch,
    firewalld: TableWatch,
    /// The number of upcoming reconciliation rounds that must also check the network devices, addresses and routes. While it is 0, rounds
    /// skip that check.
    device_rounds: u8,
    rules_due: bool,
    firewall_due: bool,
    firewall_problems: Vec<firewall::Problem>,
    firewalld_due: bool,
    /// The MTU for pods as of the last reconciliation.
    mtu: Option<u32>,
}

impl<'a> Reconciler<'a> {
    fn new(config: &'a NetworkConfig, pod_mtu: PodMtu<'a>) -> Result<Reconciler<'a>, NetworkError> {
        Ok(Reconciler {
            config,
            pod_mtu,
            plan: Plan::new(config)?,
            handle: connect()?,
            table: TableWatch::new(&[rules::TABLE])?,
            firewall: iptables::RuleWatch::new(&["filter"])?,
            firewalld: TableWatch::new(&[firewalld::TABLE])?,
            firewalld_due: true,
            device_rounds: 1,
            rules_due: true,
            firewall_due: true,
            firewall_problems: Vec::new(),
            mtu: None,
        })
    }

    /// Reconciles every part of the pod network once. A step that fails does not block the others.
    async fn round(&mut self) -> Result<(), NetworkError> {
        let rules = self.rules().await;
        let devices = self.devices().await;
        let mut families = self.plan.subnets.iter().map(|subnet| subnet.family);
        let sysctls = families.try_for_each(|family| sysctls::configure_kernel(family, rules.is_ok()));
        let firewall = self.firewall().await.and(self.firewalld().await);
        rules.and(devices).and(sysctls)?;
        // Last: with this file containerd reports the network ready.
        if let Some(mtu) = self.mtu {
            cni::write(&self.plan, self.config, mtu)?;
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
            let mtu = bridge::reconcile(&self.handle, &self.plan, results, self.pod_mtu, self.mtu).await;
            dns_addresses::reconcile(&self.handle, &self.config.cluster_dns, self.config.dns).await?;
            self.mtu = Some(mtu?);
            self.device_rounds -= 1;
        }
        Ok(())
    }

    async fn firewall(&mut self) -> Result<(), NetworkError> {
        self.firewall_due |= self.firewall.take();
        if self.firewall_due {
            let mut problems = Vec::new();
            for subnet in &self.plan.subnets {
                if self.config.firewall_rules {
                    problems.extend(firewall::reconcile(subnet).await?);
                } else {
                    firewall::remove(subnet.family).await?;
                }
            }
            self.firewall_problems = problems;
            self.firewall_due = false;
        }
        Ok(())
    }

    async fn firewalld(&mut self) -> Result<(), NetworkError> {
        self.firewalld_due |= self.firewalld.take() > 0;
        if self.firewalld_due {
            if self.config.firewall_rules {
                firewalld::reconcile(&self.plan, &self.config.agent_dir).await?;
            } else {
                firewalld::remove(&self.config.agent_dir).await?;
            }
            self.firewalld_due = false;
        }
        Ok(())
    }
}
