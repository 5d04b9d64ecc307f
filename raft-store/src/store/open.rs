//! Opens a store: creates every component and wires it to the others.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::FutureExt;
use parking_lot::Mutex;
use rand::Rng;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use super::announce::watch_for_removal;
use super::disk_monitor::DiskMonitor;
use super::leader_leases::LeaderLeases;
use super::lessor::Lessor;
use super::proposals::Proposals;
use super::quota::Quota;
use super::read_index::ReadIndex;
use super::response_budget::ResponseBudget;
use super::startup::Startup;
use super::to_leader::ToLeader;
use super::{Inner, Store, bootstrap, compaction};
use crate::damage::DataError;
use crate::data_dir::DataDir;
use crate::disk::{Disk, reserved_files};
use crate::engine::{Engine, Snapshot};
use crate::fatal::end_process;
use crate::log::LogStorage;
use crate::mvcc::apply::Mvcc;
use crate::mvcc::rows::Rows;
use crate::raft::{Applied, ApplyWatches, Integrity, Node, Outputs, Parts, StateMachine, Storage};
use crate::repair::Repairs;
use crate::watch::Hub;
use crate::{Config, Error, Leadership, Metrics, OpenError};

/// Opens the Raft log and the state database for writing, and starts the member. The log and the database must already have been checked
/// for damage, or newly created by a repair.
pub async fn assemble(startup: &Startup) -> Result<Store, DataError> {
    let (config, data_dir) = (startup.config.clone(), startup.data_dir.clone());
    let metrics = Metrics::default();
    data_dir.sweep()?;
    let quota = Arc::new(Quota::new(config.quota_backend_bytes));
    let engine = open_engine(startup, quota.clone()).await?;
    let mvcc = Mvcc::load(&*engine)?;
    let shared = Shared::new(startup, &engine, &mvcc, quota, &metrics);
    let is_low = shared.disk.measure();
    let (outputs, followed, floor) = shared.outputs(mvcc.horizon.compacted);
    let state_machine = StateMachine::load(engine, mvcc, data_dir.clone(), outputs, metrics.clone())?;
    let (parts, log) = parts(startup, &shared, followed, &metrics).await?;
    if let Some(applied) = state_machine.last_applied() {
        log.align_with(applied);
    }
    let (read_index, leases) = (parts.reads.clone(), parts.leases.clone());
    let (leadership, sole_voter) = (parts.leadership.subscribe(), parts.sole_voter.clone());
    let integrity = parts.integrity.clone();
    let typed = |error| match integrity.damage_met(&shared.view) {
        Some(damage) => DataError::Damaged(damage),
        None => DataError::Other(error),
    };
    let node = Node::start(parts, Storage { log, state_machine }).await.map_err(typed)?;
    let (cleaned, mut background) = shared.start_background(floor, &node, &metrics);
    let is_alone = sole_voter.load(Ordering::SeqCst) && !startup.repairs.is_pending();
    shared.disk.set_blocks_writes(is_low && is_alone);
    background.push(shared.monitor_disk(&node, leadership.clone(), 2 * config.election_timeout));
    background.push(watch_for_removal(startup, &node));
    if is_alone {
        await_lead(leadership.clone()).await?;
    }
    background.push(shared.settle_quota(read_index.clone(), config.heartbeat));
    let (timeout, retry) = (config.request_timeout(), config.heartbeat);
    let to_leader = ToLeader { peers: node.peers.clone(), leadership: leadership.clone(), timeout, retry };
    let inner = Inner {
        node,
        view: shared.view,
        rows: shared.rows,
        tokens: shared.tokens,
        proposals: shared.proposals,
        read_index,
        hub: shared.hub,
        lessor: shared.lessor,
        leases,
        to_leader,
        response_budget: ResponseBudget::new(timeout),
        leadership,
        cleaned,
        defragmenting: Arc::default(),
        background: Mutex::new(background),
        quota: shared.quota,
        disk: shared.disk,
        health_metrics: Default::default(),
        metrics,
        config,
        data_dir,
    };
    Ok(Store {
        inner: Arc::new(inner),
        uses_reserve: false,
        extra_request_bytes: 0,
        extra_txn_ops: 0,
        max_delay: Duration::ZERO,
        pace: Default::default(),
        auth_version: crate::mvcc::auth::TRUSTED,
    })
}

/// Opens the Raft log, and builds the other components that the member's Raft thread needs.
async fn parts(
    startup: &Startup,
    shared: &Shared,
    followed: ApplyWatches,
    metrics: &Metrics,
) -> Result<(Parts, LogStorage), OpenError> {
    let (config, data_dir, me) = (&startup.config, &startup.data_dir, startup.me());
    let (leads, sole_voter) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let checkpoint_due = Arc::new(Notify::new());
    let log = open_log(config, data_dir, metrics, &checkpoint_due, &sole_voter).await?;
    log.wait_for_space_on(shared.disk.clone());
    // This also makes the format durable, if the last process ended while it raised it.
    data_dir.sync().map_err(OpenError::Log)?;
    if data_dir.is_compact() {
        log.handle().compress();
    }
    let (reads, waiters) = ReadIndex::new(sole_voter.clone(), leads.clone());
    let parts = Parts {
        me,
        initial_members: if data_dir.identity.joined {
            None
        } else {
            bootstrap::initial_members(config, me.member, me.incarnation)
        },
        network: startup.network.clone(),
        options: startup.options.clone(),
        snapshots: data_dir.snapshots(),
        integrity: Arc::new(Integrity::new(
            config,
            log.handle(),
            shared.disk.clone(),
            shared.repairs.clone(),
            followed.stalled_at.clone(),
        )),
        log_kept: log.purgeable(),
        proposals: shared.proposals.clone(),
        lessor: shared.lessor.clone(),
        leases: Arc::new(LeaderLeases {
            lessor: shared.lessor.clone(),
            reads: reads.clone(),
            view: shared.view.clone(),
        }),
        reads,
        waiters,
        followed,
        leadership: watch::Sender::new(Leadership::default()),
        leads,
        sole_voter,
        checkpoint_due,
        format_upgrade: startup.format_upgrade(),
        config: config.clone(),
        metrics: metrics.clone(),
    };
    Ok((parts, log))
}

/// The components of the store that are shared between the code that applies updates and the callers that read.
struct Shared {
    view: Arc<ArcSwap<Applied>>,
    rows: Arc<Mutex<Rows>>,
    tokens: Arc<super::auth::Tokens>,
    hub: Arc<Hub>,
    proposals: Arc<Proposals>,
    lessor: Arc<Lessor>,
    quota: Arc<Quota>,
    disk: Arc<Disk>,
    repairs: Arc<Repairs>,
}

impl Shared {
    fn new(startup: &Startup, engine: &Arc<Engine>, mvcc: &Mvcc, quota: Arc<Quota>, metrics: &Metrics) -> Self {
        let (config, data_dir) = (&startup.config, &startup.data_dir);
        let horizon = mvcc.horizon;
        let applied = Applied {
            horizon,
            log_id: None,
            alarms: mvcc.alarms.clone(),
            auth: mvcc.auth.clone(),
            snapshot: Snapshot::take(engine),
        };
        Self {
            view: Arc::new(ArcSwap::from_pointee(applied)),
            rows: Arc::default(),
            tokens: Arc::default(),
            hub: Arc::new(Hub::new(horizon.revision, config.watch_ring_bytes, metrics.clone())),
            proposals: Arc::new(Proposals::new(
                data_dir.identity.member_id,
                rand::rng().random(),
                config.request_timeout(),
                metrics.clone(),
            )),
            lessor: Arc::new(Lessor::new(&mvcc.leases, metrics.clone())),
            quota,
            disk: Arc::new(Disk::new(data_dir, config.disk_reserve_bytes)),
            repairs: startup.repairs.clone(),
        }
    }

    /// Starts the tasks for compaction cleanup and watch dispatch. Returns a receiver of the cleanup's progress, and the tasks.
    fn start_background(
        &self,
        floor: watch::Receiver<i64>,
        node: &Node,
        metrics: &Metrics,
    ) -> (watch::Receiver<compaction::Cleanup>, Vec<JoinHandle<()>>) {
        let cleaned = watch::Sender::default();
        let receiver = cleaned.subscribe();
        let cleaner = tokio::spawn(compaction::clean(
            self.view.clone(),
            self.rows.clone(),
            floor,
            cleaned,
            self.disk.clone(),
            self.repairs.clone(),
            metrics.clone(),
        ));
        let dispatcher = self.hub.clone();
        // Beside apply, which wakes it for every write: on another thread that costs a system call, and another processor.
        let dispatcher = node.runtime.spawn(async move {
            // Watchers would wait forever, and take it that nothing happens.
            let dispatched = AssertUnwindSafe(dispatcher.dispatch()).catch_unwind();
            if dispatched.await.is_err() {
                end_process("panicked", &"it ended by a panic");
            }
        });
        (receiver, vec![cleaner, dispatcher])
    }

    /// Starts the task that makes the quota's allowance final, also on a member through which nobody writes.
    fn settle_quota(&self, reads: ReadIndex, retry: Duration) -> JoinHandle<()> {
        let quota = self.quota.clone();
        let view = self.view.clone();
        tokio::spawn(async move {
            while quota.settle_when_caught_up(&reads, &view).await.is_err_and(|error| error != Error::Stopped) {
                tokio::time::sleep(retry).await;
            }
        })
    }

    fn monitor_disk(
        &self,
        node: &Node,
        leadership: watch::Receiver<Leadership>,
        transfer_timeout: Duration,
    ) -> JoinHandle<()> {
        let monitor = DiskMonitor {
            disk: self.disk.clone(),
            view: self.view.clone(),
            raft: node.raft.clone(),
            prober: node.prober.clone(),
            peers: node.peers.clone(),
            reconfigure: node.reconfigure.clone(),
            leadership,
            transfer_timeout,
        };
        tokio::spawn(monitor.run())
    }

    /// Creates the channels on which the state machine publishes the results of applying entries. Returns the senders, the receivers that
    /// the member uses, and the cleanup task's receiver of the compacted revision.
    fn outputs(&self, compacted: i64) -> (Outputs, ApplyWatches, watch::Receiver<i64>) {
        let outputs = Outputs {
            view: self.view.clone(),
            rows: self.rows.clone(),
            tokens: self.tokens.clone(),
            quota: self.quota.clone(),
            proposals: self.proposals.clone(),
            hub: self.hub.clone(),
            lessor: self.lessor.clone(),
            disk: self.disk.clone(),
            repairs: self.repairs.clone(),
            term: watch::Sender::new(0),
            index: watch::Sender::new(0),
            stalled_at: watch::Sender::new(None),
            removed: watch::Sender::new(BTreeSet::new()),
            compacted: watch::Sender::new(compacted),
        };
        let followed = ApplyWatches {
            term: outputs.term.subscribe(),
            index: outputs.index.subscribe(),
            stalled_at: outputs.stalled_at.subscribe(),
            removed: outputs.removed.subscribe(),
        };
        let floor = outputs.compacted.subscribe();
        (outputs, followed, floor)
    }
}

async fn open_engine(startup: &Startup, quota: Arc<Quota>) -> Result<Arc<Engine>, DataError> {
    let data_dir = startup.data_dir.clone();
    let cache = startup.config.block_cache_bytes;
    let open = move || {
        let reserved = reserved_files(&data_dir.log());
        let engine = Engine::open_with(&data_dir.state(), cache, Some(&reserved))?.holding(data_dir.lock());
        quota.adopt(&engine).map(|()| engine)
    };
    let engine = crate::threads::spawn_blocking(open).await;
    let engine = engine.map_err(|error| OpenError::State(error.to_string()))?;
    Ok(Arc::new(engine?))
}

/// Waits until this member leads. In a single-member cluster, its whole log has then been committed and applied.
async fn await_lead(mut leadership: watch::Receiver<Leadership>) -> Result<(), OpenError> {
    let led = leadership.wait_for(|leadership| leadership.is_leader).await;
    led.map(drop).map_err(|_| OpenError::Raft("Raft stopped before this member became the leader".to_owned()))
}

async fn open_log(
    config: &Config,
    data_dir: &DataDir,
    metrics: &Metrics,
    checkpoint_due: &Arc<Notify>,
    sole_voter: &Arc<AtomicBool>,
) -> Result<LogStorage, OpenError> {
    let (path, member) = (data_dir.log(), data_dir.identity.member_id);
    let (metrics, due, sole) = (metrics.clone(), checkpoint_due.clone(), sole_voter.clone());
    let size = config.log_segment_bytes;
    let opened =
        crate::threads::spawn_blocking(move || LogStorage::open(&path, size, member, metrics, due, sole)).await;
    opened.map_err(|error| OpenError::Log(std::io::Error::other(error)))?
}
