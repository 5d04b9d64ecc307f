//! The proxy's I/O loop: waits for changes, writes rules to the kernel, and deletes the conntrack entries of stale flows.
//!
//! It must not decide what the rules are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use health::Backoff;
use tokio::time::{interval, sleep, sleep_until};

use super::budget::{Budget, MAX_COST};
use super::firewall::{Rules, Watch, remove_other_families};
use super::loopback::Relays;
use super::plan::{HealthCheck, NodeState, Plan};
use super::service_health::HealthChecks;
use super::startup::Startup;
use super::udp::UdpFrontends;
use super::{ProxyConfig, ProxyInputs, addresses, external_ips, metrics};
use crate::agent::NodeAgent;
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::conntrack::{delete_udp_flows, delete_unanswered_flows, set_tcp_timeouts};
use crate::report::{POLL_PERIOD, report};
use crate::services::{Key, ServiceState};

/// The initial delay before the service proxy retries a rule update that the kernel rejected. It doubles with each retry.
const FIRST_RETRY: Duration = Duration::from_millis(500);
/// The minimum interval between two restorations of the proxy's rules. It prevents a busy loop if another program removes the rules after
/// every restoration.
const RESTORE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the kernel's rules in sync with the cluster's Services until the future is dropped. The rules stay in place after that.
///
/// Until Services and EndpointSlices have been listed, the rules of the agent's previous run are left unchanged, so that a restart does not
/// interrupt traffic. If those rules are lost in the meantime, they are restored from the checkpoint.
pub(crate) async fn run(configs: Vec<ProxyConfig>, mut inputs: ProxyInputs) -> Result<(), NetworkError> {
    let Some(first) = configs.first().cloned() else {
        return Ok(());
    };
    let families: Vec<IpFamily> = configs.iter().map(ProxyConfig::family).collect();
    remove_other_families(&families).await;
    inputs.health.set_families(&families);
    let mut progress = inputs.services.progress();
    let mut watch = Watch::new(first.mode)?;
    let mut start = Startup::new(inputs.saved.take(), watch.has_rules(first.family()).await);
    let node_port_cidrs = configs.iter().flat_map(|config| config.node_port_cidrs.clone()).collect();
    let mut proxy = Proxy {
        kernels: configs.into_iter().map(Kernel::new).collect(),
        addresses: addresses::reachable(),
        ..Proxy::default()
    };
    let mut address_timer = interval(POLL_PERIOD);
    let mut checks = HealthChecks::new(inputs.health.clone(), inputs.agent.clone(), node_port_cidrs);
    let mut relays = Relays::default();
    let mut backoff = Backoff::new(FIRST_RETRY, POLL_PERIOD);
    let mut next_restore = tokio::time::Instant::now();
    loop {
        if watch.were_changed(&proxy.rules()).await {
            tracing::warn!("another program changed the service rules; restoring them");
            sleep_until(next_restore).await;
            next_restore = tokio::time::Instant::now() + RESTORE_INTERVAL;
            proxy.kernels.iter_mut().for_each(|kernel| kernel.rules = None);
            if !start.rules_lost() && !inputs.services.synced() {
                let cause = "the service rules were changed, and no checkpoint has the Services";
                inputs.check.fail_with_fix(cause, "make a master reachable");
            }
        }
        let synced = progress.borrow_and_update().synced();
        let mut wake = synced.then(|| start.listed(Instant::now())).flatten();
        let (begun, triggers) = (Instant::now(), inputs.services.take_triggers());
        if let Some(plans) = proxy.plans(&mut inputs, &mut start, synced) {
            inputs.health.changing();
            let mut transactions = None;
            let round = async {
                transactions = Some(proxy.sync_rules(plans).await?);
                Ok(())
            };
            if report(&inputs.check, round).await {
                inputs.health.changed();
                metrics::synced(begun, triggers);
                backoff.reset();
            } else {
                wake = Some(backoff.next_delay());
            }
            watch.applied(transactions);
            checks.sync(&proxy.health_checks()).await;
            if let Some(kernel) = proxy.kernels.iter().find(|kernel| kernel.config.relays_node_ports) {
                relays.sync(&kernel.plan, &*inputs.agent).await;
            }
        }
        let follows_addresses = inputs.node.borrow().serves_all_addresses;
        tokio::select! {
            () = sleep(wake.unwrap_or_default()), if wake.is_some() => {}
            Ok(()) = progress.changed() => {}
            Ok(()) = inputs.host_ports.changed() => {}
            Ok(()) = inputs.node.changed() => {}
            () = watch.changed() => {}
            now = addresses::changed(&proxy.addresses, &inputs.services, &mut address_timer), if follows_addresses => proxy.addresses = now,
        }
    }
}

/// The state of the service proxy for all IP families.
#[derive(Default)]
struct Proxy {
    kernels: Vec<Kernel>,
    addresses: BTreeSet<IpAddr>,
    budget: Budget,
    /// The state of this node that was used when the rules for all Services were last planned.
    planned: Option<NodeState>,
}

impl Proxy {
    fn rules(&self) -> Vec<(IpFamily, Option<&Rules>)> {
        let kernels = self.kernels.iter();
        kernels.map(|kernel| (kernel.config.family(), kernel.rules.as_ref())).collect()
    }

    /// Computes the service proxy's desired rules for the Services that changed, as one plan for each IP family. Returns `None` while the
    /// kernel's rules must be left alone: the Services are not synced yet, and either there is no checkpoint or the previous run's rules
    /// still apply.
    fn plans(&mut self, inputs: &mut ProxyInputs, start: &mut Startup, synced: bool) -> Option<Vec<Plan>> {
        let configs = || self.kernels.iter().map(|kernel| &kernel.config);
        let known = inputs.host_ports.borrow_and_update().clone();
        let dns: Vec<IpAddr> = configs().filter_map(|config| config.cluster_dns).collect();
        let host_ports = start.host_ports(&known, &dns);
        let node = inputs.node.borrow_and_update().clone();
        let changed = inputs.services.take_changed().filter(|_| self.planned.is_some());
        let listed = inputs.services.state();
        let state = if synced { &*listed } else { start.services(&known)? };
        let first = configs().next()?;
        let mut own = NodeState { zone: node.zone, labels: node.balancer_labels, ..NodeState::default() };
        if first.services {
            own.dns_redirects = known.iter().filter(|port| dns.contains(&port.pod_ip)).cloned().collect();
            own.rejected = self.budget.rejected(state, changed.as_ref(), first.mode);
            if !node.excluded {
                own.at_localhost = node.serves_all_addresses;
                own.addresses = if node.serves_all_addresses {
                    self.addresses.clone()
                } else {
                    configs().filter_map(|config| config.node_ip).collect()
                };
            }
            own.conflicts = external_ips::conflicts(state, &own);
        }
        let before = self.planned.take().unwrap_or_default();
        if synced {
            warn(&*inputs.agent, state, &before, &own);
        }
        let scope = changed.filter(|_| own == before);
        let plans = configs().map(|config| Plan::new(state, scope.as_ref(), config, &own, &host_ports)).collect();
        self.planned = synced.then_some(own);
        Some(plans)
    }

    /// Writes each IP family's planned proxy rules to the kernel, and returns the total number of nftables transactions that it made. A
    /// failure in one family does not block the other.
    async fn sync_rules(&mut self, plans: Vec<Plan>) -> Result<u32, NetworkError> {
        let mut outcomes = Vec::new();
        for (kernel, plan) in self.kernels.iter_mut().zip(plans) {
            outcomes.push(kernel.sync_rules(plan).await);
        }
        outcomes.into_iter().sum()
    }

    /// Returns the health check of each Service, merged across the IP families. One health check port answers for both families. The
    /// numbers of local endpoints are not added up, because a pod has an endpoint in each family.
    fn health_checks(&self) -> BTreeMap<Key, HealthCheck> {
        let mut all = BTreeMap::new();
        for (key, check) in self.kernels.iter().flat_map(|kernel| &kernel.plan.health_checks) {
            let known = all.entry(key.clone()).or_insert(*check);
            known.endpoints = known.endpoints.max(check.endpoints);
        }
        all
    }
}

/// Records a warning Event for each Service that the proxy has newly stopped serving in full, because the Service is too large or one of
/// its ports is unavailable.
fn warn(agent: &dyn NodeAgent, state: &ServiceState, before: &NodeState, now: &NodeState) {
    for service in state.some_services(Some(&(&now.rejected - &before.rejected))) {
        let message = format!(
            "The Service is not served: with it, the large Services of its namespace need more than {MAX_COST} entries on a node. \
             Each port needs one for each address, source range and endpoint: use fewer of them"
        );
        agent.record_warning(service.reference(), "ServiceTooLarge", message);
    }
    let new = now.conflicts.keys().filter(|key| before.conflicts.get(*key) != now.conflicts.get(*key));
    for service in state.some_services(Some(&new.cloned().collect())) {
        if let Some(message) = now.conflicts[&service.key()].message() {
            agent.record_warning(service.reference(), "PortUnavailable", message);
        }
    }
}

/// The proxy's state for one IP family: the plan, and the rules that the kernel has.
pub(super) struct Kernel {
    config: ProxyConfig,
    plan: Plan,
    /// The service proxy's rules as they currently are in the kernel, or `None` while they are unknown.
    rules: Option<Rules>,
}

impl Kernel {
    pub(super) fn new(config: ProxyConfig) -> Kernel {
        Kernel { config, plan: Plan::default(), rules: None }
    }

    /// Merges a newer plan and writes it to the kernel. If the current rules are unknown or a change is rejected, all rules are replaced.
    /// Returns the number of nftables transactions.
    pub(super) async fn sync_rules(&mut self, newer: Plan) -> Result<u32, NetworkError> {
        // The base chains depend on it, and only a replacement writes them.
        if newer.dns_has_other_proxy != self.plan.dns_has_other_proxy {
            self.rules = None;
        }
        let before = self.plan.merge(newer);
        let (plan, config, mut transactions) = (&self.plan, &self.config, 0);
        if let Some(rules) = self.rules.take() {
            match rules.change(&before, plan, config, &mut transactions).await {
                Ok(rules) => self.rules = Some(rules),
                Err(error) => {
                    tracing::warn!(%error, "partial sync of service rules failed; replacing all rules")
                }
            }
        }
        let replaced = self.rules.is_none();
        if replaced {
            self.rules = Some(Rules::replace(plan, config, &mut transactions).await?);
            if config.services {
                set_tcp_timeouts();
            }
        }
        let [old, new] = [&before, plan].map(|plan| plan.udp(before.services.keys()));
        // After a start nobody knows what was there before: everything is checked.
        if replaced || new.leaves_flows(&old) {
            clear_flows(config.family(), old, plan.udp(plan.services.keys())).await;
        }
        // A connection that began before its Service had rules has followed the host's routes, and so would all its retransmissions.
        let new_ports = plan.new_cluster_ports(&before);
        if !new_ports.is_empty() {
            let family = config.family();
            clean_up(move || delete_unanswered_flows(family, &new_ports)).await;
        }
        Ok(transactions)
    }
}

async fn clear_flows(family: IpFamily, before: UdpFrontends, now: UdpFrontends) {
    let forget = move || {
        let own = addresses::all().collect();
        delete_udp_flows(family, |flow| now.is_stale(&before, &own, flow.destination, flow.endpoint))
    };
    clean_up(forget).await;
}

async fn clean_up(delete: impl FnOnce() -> std::io::Result<usize> + Send + 'static) {
    match tokio::task::spawn_blocking(delete).await {
        Ok(Ok(0)) => {}
        Ok(Ok(flows)) => tracing::debug!(flows, "deleted stale conntrack entries"),
        Ok(Err(error)) => {
            tracing::warn!(%error, "failed to delete stale conntrack entries")
        }
        Err(error) => tracing::error!(%error, "conntrack cleanup task failed"),
    }
}
