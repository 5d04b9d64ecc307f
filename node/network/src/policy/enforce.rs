//! Keeps the kernel's nftables tables in sync with the NetworkPolicies, and lets a pod start once its rules are applied. The tables stay in
//! the kernel when the enforcer is dropped.
//!
//! Until a master has sent the policies, the tables from the agent's previous run stay as they are. If those tables are lost, they are
//! restored from the checkpoint that the agent saved on disk.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use health::Check;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::closed::ClosedPods;
use super::cluster::{Cluster, Saved};
use super::gate::PolicyGate;
use super::owners::local_pods;
use super::plan::{Difference, Plan};
use super::sandboxes::{self, Sandbox};
use super::watch::Event;
use super::{BRIDGE_TABLE, FILTER_TABLE, NAME, PolicyConfig};
use crate::agent::NodeAgent;
use crate::checkpoint::Checkpoint;
use crate::error::NetworkError;
use crate::kernel::ruleset::steps;
use crate::kernel::table_watch::TableWatch;
use crate::kernel::{conntrack, nft};
use crate::report::{POLL_PERIOD, report};
use crate::routes::NodeAliases;

/// How long new pods wait for a broken policy stream to reconnect, since a new policy may have been missed. After that they start under the
/// known policies.
const RECONNECT_GRACE: Duration = Duration::from_secs(5);
/// The minimum interval between two restorations of the NetworkPolicy nftables tables. It keeps the agent from looping if another program
/// changes the tables again after every restoration.
const RESTORE_INTERVAL: Duration = Duration::from_secs(1);

/// The state of NetworkPolicy enforcement that survives a restart of its task.
pub(crate) struct Enforcer {
    config: PolicyConfig,
    gate: Arc<PolicyGate>,
    checkpoint: Checkpoint,
    /// The known policies, pods and namespaces. `None` until a master has responded, or a container has to start without a master.
    cluster: Mutex<Option<Cluster>>,
    aliases: Mutex<Arc<NodeAliases>>,
}

/// An ongoing outage of the NetworkPolicy stream from the masters, if there is one: its cause, and the deadline until which new pods wait
/// for the stream.
type Outage = Option<(String, Instant)>;

impl Enforcer {
    pub(crate) fn new(config: PolicyConfig, agent_dir: &Path, gate: Arc<PolicyGate>) -> Enforcer {
        Enforcer {
            config,
            gate,
            checkpoint: Checkpoint::new(agent_dir, "policies.json"),
            cluster: Mutex::default(),
            aliases: Mutex::default(),
        }
    }

    pub(crate) async fn keep_saved(&self, stop: &CancellationToken) {
        let current = || Some(Saved(self.cluster.lock().as_ref()?.state.clone()));
        self.checkpoint.keep_saved(stop, current).await;
    }

    /// Enforces the NetworkPolicies from `events` until that stream ends.
    pub(crate) async fn run(&self, mut events: BoxStream<'static, Event>, check: &Check, agent: &dyn NodeAgent) {
        let mut own = self.gate.own.subscribe();
        let mut kernel = Kernel::inspect().await;
        let mut outage = None;
        loop {
            kernel.notice_changes().await;
            let generation = own.borrow_and_update().generation;
            // What came before a pod was handed in is part of its rules.
            while let Some(Some(event)) = events.next().now_or_never() {
                self.receive(event, &mut outage);
            }
            let is_listed = self.cluster.lock().is_some();
            let mut wake = None;
            if is_listed || !kernel.is_inherited {
                let difference = self.plan(&mut kernel, generation);
                // A checkpoint may be missing or stale: it removes no table.
                let is_due = is_listed || difference.is_some();
                if is_due && !report(check, kernel.sync(difference, self)).await {
                    wake = Some(Instant::now() + POLL_PERIOD);
                }
                kernel.closed.report(kernel.plan.iter().flat_map(Plan::closed_pods), agent);
            }
            if wake.is_none() {
                if !is_listed && !kernel.is_inherited {
                    self.gate.enforced_as_known.send_replace(generation);
                }
                wake = self.admit(generation, &outage, check);
            }
            let wake = wake.or(kernel.closed.retry_at);
            tokio::select! {
                event = events.next() => {
                    let Some(event) = event else { return };
                    self.receive(event, &mut outage);
                }
                _ = own.changed() => {}
                () = self.gate.checkpoint_needed.notified(), if !is_listed => {
                    let saved = self.checkpoint.load();
                    *self.cluster.lock() = saved.map(|Saved(state)| Cluster::new(state, &self.config.node_name));
                }
                () = kernel.changed() => {}
                () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
            }
        }
    }

    fn receive(&self, event: Event, outage: &mut Outage) {
        let mut cluster = self.cluster.lock();
        let before = outage.take();
        match event {
            Event::Snapshot(state) => {
                *cluster = Some(Cluster::new(Arc::new(state), &self.config.node_name));
            }
            Event::Changes(updates) => {
                if let Some(cluster) = cluster.as_mut() {
                    updates.into_iter().for_each(|update| cluster.apply(update));
                }
            }
            Event::Nodes(aliases) => (*self.aliases.lock(), *outage) = (Arc::new(aliases), before),
            Event::Failed(error) => {
                let until = before.map_or(Instant::now() + RECONNECT_GRACE, |(_, until)| until);
                *outage = Some((error.to_string(), until));
            }
        }
    }

    fn saved(&self) -> Cluster {
        let Saved(state) = self.checkpoint.load().unwrap_or_default();
        Cluster::new(state, &self.config.node_name)
    }

    /// Recomputes the desired content of the nftables tables that enforce NetworkPolicies, and returns how it differs from the previous
    /// content. Returns `None` if the cluster has no policies.
    fn plan(&self, kernel: &mut Kernel, generation: u64) -> Option<Difference> {
        let (mut listed, mut saved) = (self.cluster.lock(), None);
        let cluster = (listed.as_mut()).unwrap_or_else(|| saved.insert(self.saved()));
        let (aliases, due) = (self.aliases.lock().clone(), kernel.closed.take_due());
        cluster.changes.take_if(|_| cluster.aliases != aliases);
        cluster.aliases = aliases;
        if let Some(changes) = &mut cluster.changes {
            changes.namespaces.extend(due);
        }
        if cluster.state.policies.is_empty() {
            (kernel.sandboxes, cluster.changes) = (None, None);
            return None;
        }
        let own = self.gate.own.borrow().newest_last();
        kernel.sandboxes.take_if(|(read, _)| *read != generation);
        let (_, sandboxes) = kernel.sandboxes.get_or_insert_with(|| {
            let results = self.config.cni_results.as_deref();
            (generation, results.map(sandboxes::read).unwrap_or_default())
        });
        let local = local_pods(cluster, &own, sandboxes);
        kernel.is_exact &= kernel.plan.is_some();
        let plan = kernel.plan.get_or_insert_default();
        Some(plan.update(cluster, local, sandboxes, &self.config))
    }

    /// Lets this node's waiting pods start, provided that the NetworkPolicies are known. `generation` is the version of the node's set of
    /// pods whose rules are in the kernel. Pods that changed after it keep waiting.
    ///
    /// Early in an `outage` of the policy stream, new pods must wait for the stream to reconnect. No pod is then allowed to start, and the
    /// time at which to try again is returned.
    fn admit(&self, generation: u64, outage: &Outage, check: &Check) -> Option<Instant> {
        let listed = (self.cluster.lock().as_ref()).map(|known| known.state.policies.len());
        match (listed, outage) {
            (None, None) => check.pending("waiting for the NetworkPolicies"),
            (None, Some((cause, _))) => {
                check.pending(format_args!("waiting for the NetworkPolicies: {cause}"));
            }
            (Some(_), Some((_, until))) if Instant::now() < *until => return Some(*until),
            (Some(policies), outage) => {
                if let Some((cause, _)) = outage.as_ref().filter(|_| policies > 0) {
                    let cause = format!("the rules of NetworkPolicies may be outdated: {cause}");
                    check.fail_with_fix(cause, "make a master reachable");
                }
                self.gate.enforced.send_replace(generation);
            }
        }
        None
    }
}

/// What the NetworkPolicy enforcer knows about its nftables tables in the kernel.
struct Kernel {
    plan: Option<Plan>,
    closed: ClosedPods,
    /// The addresses that pods have released. Their conntrack entries are deleted once the new policy rules are applied.
    vacated: BTreeSet<IpAddr>,
    /// Whether the nftables tables in the kernel are exactly those that the NetworkPolicy plan describes. If there is no plan, it is true
    /// when the tables are absent.
    is_exact: bool,
    /// Whether the NetworkPolicy tables in the kernel still have the rules that the agent's previous run wrote.
    is_inherited: bool,
    /// The watch for changes to the policy tables. It exists only while there are tables.
    watch: Option<TableWatch>,
    /// The number of nftables transactions that the enforcer itself has made since it last checked the tables for changes by other
    /// programs.
    transactions: u32,
    next_restore: Instant,
    /// The cached list of the node's pod sandboxes, with the generation of the agent's set of pods at which it was read. The list is read
    /// again when that generation changes.
    sandboxes: Option<(u64, Vec<Sandbox>)>,
}

impl Kernel {
    async fn inspect() -> Kernel {
        let watch = TableWatch::new(&[NAME]).ok();
        let filter = nft::has_rules(FILTER_TABLE, "forward-ingress", "vmap").await;
        let bridge = nft::has_rules(BRIDGE_TABLE, "from-pods", "vmap").await;
        Kernel {
            plan: None,
            closed: ClosedPods::default(),
            vacated: BTreeSet::new(),
            is_exact: !filter && !bridge,
            is_inherited: filter && bridge,
            watch,
            transactions: 0,
            next_restore: Instant::now(),
            sandboxes: None,
        }
    }

    async fn changed(&mut self) {
        match &mut self.watch {
            Some(watch) => watch.changed().await,
            None => std::future::pending().await,
        }
    }

    async fn notice_changes(&mut self) {
        let counted = self.watch.as_mut().map_or(0, TableWatch::take);
        if counted > std::mem::take(&mut self.transactions) {
            tracing::warn!("another program changed the NetworkPolicy rules; restoring them");
            sleep_until(self.next_restore).await;
            self.next_restore = Instant::now() + RESTORE_INTERVAL;
            (self.is_exact, self.is_inherited) = (false, false);
        }
    }

    async fn sync(&mut self, change: Option<Difference>, of: &Enforcer) -> Result<(), NetworkError> {
        let was_exact = std::mem::take(&mut self.is_exact);
        if let Some(mut change) = change {
            self.vacated.append(&mut change.vacated);
            if let Some(counters) = change.counters.take() {
                *of.gate.counters.lock() = counters;
            }
            let change = Some(change).filter(|_| was_exact);
            self.write(change, &of.config).await?;
            forget_connections(std::mem::take(&mut self.vacated)).await;
        } else {
            self.watch = None;
            of.gate.counters.lock().clear();
            if self.plan.take().is_some() || !was_exact {
                remove_rules().await?;
            }
        }
        (self.is_exact, self.is_inherited) = (true, false);
        // The watch will report what was just done: that is no reason for another round.
        self.notice_own_changes();
        Ok(())
    }

    /// Tells the watcher of the nftables tables how many transactions this NetworkPolicy enforcer has made itself, so that they do not
    /// count as changes by other programs. If other programs made transactions too, the next reconciliation starts at once.
    fn notice_own_changes(&mut self) {
        let own = std::mem::take(&mut self.transactions);
        if let Some(watch) = &mut self.watch {
            watch.discount(own);
        }
    }

    /// Writes a change of the two NetworkPolicy nftables tables to the kernel. Each transaction covers both tables. If `change` is `None`,
    /// both tables are replaced in full.
    async fn write(&mut self, change: Option<Difference>, config: &PolicyConfig) -> Result<(), NetworkError> {
        if self.watch.is_none() {
            self.watch = Some(TableWatch::new(&[NAME])?);
        }
        if let Some(Difference { filter, bridge, .. }) = change {
            let filter = steps(FILTER_TABLE, &filter.before, &filter.after);
            let bridge = steps(BRIDGE_TABLE, &bridge.before, &bridge.after);
            let both = filter.into_iter().zip(bridge).map(|(a, b)| a + &b);
            match self.apply(both.filter(|step| !step.is_empty())).await {
                Ok(()) => return Ok(()),
                Err(error) => {
                    tracing::warn!(%error, "partial sync of NetworkPolicy rules failed; replacing all rules");
                }
            }
        }
        let whole = self.plan.as_ref().map(|plan| plan.replacement(config));
        self.apply(whole.into_iter()).await
    }

    async fn apply(&mut self, steps: impl Iterator<Item = String>) -> Result<(), NetworkError> {
        for step in steps.collect::<Vec<_>>() {
            nft::apply(NAME, &step).await?;
            self.transactions += 1;
        }
        Ok(())
    }
}

/// Deletes the conntrack entries of IP addresses that pods have released. NetworkPolicy rules do not check established connections, so
/// those connections must end before another pod gets the address.
async fn forget_connections(left: BTreeSet<IpAddr>) {
    if left.is_empty() {
        return;
    }
    let deleted = tokio::task::spawn_blocking(move || conntrack::delete_flows_of(&left)).await;
    if let Err(error) = deleted.unwrap_or_else(|error| Err(error.into())) {
        tracing::warn!(%error, "failed to delete the conntrack entries of former pods");
    }
}

/// Removes the NetworkPolicy tables from the kernel. Idempotent.
pub(crate) async fn remove_rules() -> Result<(), NetworkError> {
    let delete = |table| format!("add table {table}\ndelete table {table}\n");
    let mut text = String::new();
    for table in [FILTER_TABLE, BRIDGE_TABLE] {
        // A kernel may lack a family that no policy has needed.
        if nft::has_table(table).await {
            text += &delete(table);
        }
    }
    if text.is_empty() { Ok(()) } else { nft::apply(NAME, &text).await }
}
