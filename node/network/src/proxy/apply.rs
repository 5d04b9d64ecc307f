//! The proxy's edge: waits for changes, hands rules to the kernel, clears connection tracking of UDP flows that lead elsewhere.
//!
//! It must not decide what the rules are.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::time::{sleep, sleep_until};

use super::firewall::{Rules, Watch};
use super::plan::Plan;
use super::service_health::HealthChecks;
use super::startup::Startup;
use super::udp::UdpFrontends;
use super::{ProxyConfig, ProxyInputs};
use crate::error::NetworkError;
use crate::kernel::conntrack::delete_udp_flows;
use crate::report::{POLL_PERIOD, report};

/// The first delay after a refused transaction; each further one is twice as long.
const FIRST_RETRY: Duration = Duration::from_millis(500);
/// The shortest time between two restorations of the rules, should another program undo each.
const RESTORE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the kernel's rules equal to the cluster's Services, for ever. The rules stay when this is dropped.
///
/// Until Services and EndpointSlices have been listed, the rules of the former run stay as they are, so that a restart does not break
/// what works. If they are lost meanwhile, they are restored from the checkpoint.
pub(crate) async fn run(config: ProxyConfig, mut inputs: ProxyInputs) -> Result<(), NetworkError> {
    let mut progress = inputs.services.progress();
    let mut watch = Watch::new(config.mode)?;
    let mut start = Startup::new(inputs.saved.take(), watch.has_rules().await);
    let mut kernel = Kernel::default();
    let mut checks = HealthChecks::new(inputs.health.clone(), inputs.agent.clone());
    let (mut retry, mut next_restore) = (FIRST_RETRY, tokio::time::Instant::now());
    loop {
        if watch.were_changed(kernel.rules()).await {
            tracing::warn!("another program changed the service rules; restoring them");
            sleep_until(next_restore).await;
            next_restore = tokio::time::Instant::now() + RESTORE_INTERVAL;
            kernel = Kernel::default();
            if !start.rules_lost() && !inputs.services.synced() {
                let cause = "the service rules were changed, and no checkpoint has the Services";
                inputs.check.fail_with_fix(cause, "make a master reachable");
            }
        }
        let synced = progress.borrow_and_update().synced();
        let mut wake = synced.then(|| start.listed(Instant::now())).flatten();
        if let Some(plan) = plan(&config, &mut inputs, &mut start, synced) {
            let begun = Instant::now();
            inputs.health.changing();
            let mut transactions = None;
            let round = async {
                transactions = Some(kernel.sync_rules(&plan, &config).await?);
                Ok(())
            };
            if report(&inputs.check, round).await {
                inputs.health.changed();
                inputs.agent.observe_proxy_sync(begun.elapsed());
                retry = FIRST_RETRY;
            } else {
                wake = Some(retry);
                retry = (retry * 2).min(POLL_PERIOD);
            }
            watch.applied(transactions);
            checks.sync(&plan.health_checks).await;
        }
        tokio::select! {
            () = sleep(wake.unwrap_or_default()), if wake.is_some() => {}
            Ok(()) = progress.changed() => {}
            Ok(()) = inputs.host_ports.changed() => {}
            Ok(()) = inputs.node.changed() => {}
            () = watch.changed() => {}
        }
    }
}

/// None while the kernel is left alone.
fn plan(
    config: &ProxyConfig,
    inputs: &mut ProxyInputs,
    start: &mut Startup,
    synced: bool,
) -> Option<Plan> {
    let known = inputs.host_ports.borrow_and_update().clone();
    let host_ports = start.host_ports(&known, config.cluster_dns);
    let zone = inputs.node.borrow_and_update().zone.clone();
    Some(match synced {
        true => Plan::new(&inputs.services.state(), config, &zone, &host_ports),
        false => Plan::new(start.services(&known)?, config, &zone, &host_ports),
    })
}

/// What was last applied to the kernel.
#[derive(Default)]
pub(super) struct Kernel {
    applied: Option<(Rules, UdpFrontends)>,
}

impl Kernel {
    fn rules(&self) -> Option<&Rules> {
        self.applied.as_ref().map(|(rules, _)| rules)
    }

    /// From what there is to what is wanted. Gives the number of nftables transactions that this took.
    pub(super) async fn sync_rules(
        &mut self,
        plan: &Plan,
        config: &ProxyConfig,
    ) -> Result<u32, NetworkError> {
        let rules = Rules::of(plan, config);
        let (old_rules, old_udp) = self.applied.take().unzip();
        let transactions = rules.apply(old_rules.as_ref()).await?;
        // After a start nobody knows what was there before: everything is checked.
        if old_udp
            .as_ref()
            .is_none_or(|old| plan.udp.leaves_flows(old))
        {
            clear_flows(old_udp.unwrap_or_default(), plan.udp.clone()).await;
        }
        self.applied = Some((rules, plan.udp.clone()));
        Ok(transactions)
    }
}

async fn clear_flows(before: UdpFrontends, now: UdpFrontends) {
    let forget = move || {
        let own = own_addresses();
        delete_udp_flows(|flow| now.is_stale(&before, &own, flow.destination, flow.endpoint))
    };
    match tokio::task::spawn_blocking(forget).await {
        Ok(Ok(0)) => {}
        Ok(Ok(flows)) => tracing::debug!(flows, "deleted stale UDP conntrack entries"),
        Ok(Err(error)) => {
            tracing::warn!(%error, "failed to delete stale UDP conntrack entries")
        }
        Err(error) => tracing::error!(%error, "conntrack cleanup task failed"),
    }
}

fn own_addresses() -> BTreeSet<IpAddr> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    all.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::from(a.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::from(a.ip())))
    })
    .collect()
}
