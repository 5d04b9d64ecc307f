//! The store's public handle. It validates each request, and then either reads from this member's applied state or proposes a command to
//! Raft.
//!
//! The store's components are assembled here (`open`). The rules of the data model are in `mvcc`, and those of consensus in `raft`.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/v3_server.go`.

mod alarms;
mod announce;
pub(crate) mod auth;
mod auto_compaction;
mod bootstrap;
mod compaction;
mod corruption;
mod defragment;
mod delay;
mod disk_monitor;
pub(crate) mod driver;
mod health;
#[cfg(test)]
mod large_response_test;
pub(crate) mod leader_leases;
mod leases;
pub(crate) mod lessor;
mod linger;
mod long_range;
mod members;
mod open;
pub(crate) mod proposals;
pub(crate) mod quota;
pub(crate) mod read_index;
mod response_budget;
#[cfg(test)]
mod slow_apply_test;
mod startup;
mod to_leader;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch::Receiver;
use tokio::task::JoinHandle;

use crate::command::{Command, Outcome};
use crate::data_dir::DataDir;
use crate::disk::Disk;
use crate::mvcc::engine::EngineError;
use crate::mvcc::rows::Rows;
use crate::mvcc::{Failure, range, txn, validate};
use crate::planted::{Bug, planted};
use crate::raft::{Applied, Node};
use crate::request_size::request_size;
use crate::snapshot::{References, Source};
use crate::watch::Hub;
use crate::*;
pub use auto_compaction::AutoCompaction;
use leader_leases::LeaderLeases;
use lessor::Lessor;
pub use long_range::LongRange;
use proposals::Proposals;
use quota::Quota;
use read_index::{Pace, ReadIndex};
use response_budget::ResponseBudget;
pub use response_budget::ResponsePermit;
use to_leader::ToLeader;

/// One member of the store. It is cheap to clone, and stops when the last clone is dropped.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
    /// Whether writes through this handle are accepted even when the disk is low on free space.
    uses_reserve: bool,
    /// The number of bytes by which this handle's requests may exceed the configured size limit.
    extra_request_bytes: usize,
    /// The number of operations by which this handle's transactions may exceed the configured limit.
    extra_txn_ops: usize,
    /// How long a write through this handle may be delayed so that it can share one fsync with other writes.
    max_delay: Duration,
    /// When the leader confirms this handle's read indexes and renewals of leases.
    pace: Pace,
    /// The version of the stored users and roles against which this handle's requests were authorized.
    auth_version: u64,
}

struct Inner {
    node: Node,
    view: Arc<ArcSwap<Applied>>,
    /// The cache of recently used rows that reads of the applied state go through.
    rows: Arc<Mutex<Rows>>,
    proposals: Arc<Proposals>,
    read_index: ReadIndex,
    hub: Arc<Hub>,
    lessor: Arc<Lessor>,
    tokens: Arc<auth::Tokens>,
    leases: Arc<LeaderLeases>,
    to_leader: ToLeader,
    response_budget: ResponseBudget,
    leadership: Receiver<Leadership>,
    cleaned: Receiver<compaction::Cleanup>,
    defragmenting: Arc<tokio::sync::Mutex<()>>,
    /// Tasks that end with the member.
    background: Mutex<Vec<JoinHandle<()>>>,
    quota: Arc<Quota>,
    disk: Arc<Disk>,
    metrics: Metrics,
    health_metrics: health::HealthMetrics,
    config: Config,
    data_dir: Arc<DataDir>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("data_dir", &self.inner.config.data_dir).finish_non_exhaustive()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.hub.close();
        self.proposals.close();
        self.disk.close();
    }
}

impl Store {
    /// Opens or creates the member in `config.data_dir`, and returns once it is ready to serve. By then it has replayed all committed
    /// entries and, if it is the only member, has become the leader.
    ///
    /// A member whose data is wrong is repaired first. That repair waits until the other members have a healthy majority.
    #[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
    pub fn open(config: Config) -> BoxFuture<'static, Result<Store, OpenError>> {
        Self::open_with(config, Options::default())
    }

    /// Opens the member like [`Store::open`], with further `options`.
    #[inline(never)]
    pub fn open_with(config: Config, options: Options) -> BoxFuture<'static, Result<Store, OpenError>> {
        Box::pin(startup::open(config, options))
    }

    /// Reads a range of keys. The read is linearizable unless `request.serializable` is set.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        validate::range(&request)?;
        if !request.serializable {
            self.inner.read_index.wait().await?;
        }
        self.range_serializable(&request)
    }

    /// Reads keys from this member's local state, which may be stale, on the calling thread.
    pub fn range_serializable(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        validate::range(request)?;
        self.check_whole()?;
        self.inner.metrics.ranges.inc();
        let (view, known) = self.known_range(request)?;
        match known {
            Some(reply) => Ok(reply),
            None => Ok(range::range(&view.snapshot, view.horizon, request)?),
        }
    }

    /// Reads keys like [`Store::range`], but returns `None` if that may take long. The caller should then read on a thread where it blocks
    /// nothing else.
    pub async fn short_range(&self, request: &RangeRequest) -> Result<Option<RangeResponse>, Error> {
        validate::range(request)?;
        if !request.serializable {
            self.inner.read_index.wait().await?;
        }
        self.check_whole()?;
        let (view, known) = self.known_range(request)?;
        if known.is_some() {
            self.inner.metrics.ranges.inc();
            return Ok(known);
        }
        let Some(few) = range::read_few(&view.snapshot, view.horizon, request)? else {
            return Ok(None);
        };
        self.inner.metrics.ranges.inc();
        let mut rows = self.inner.rows.lock();
        if Arc::ptr_eq(&view, &self.inner.view.load()) {
            few.keep(&mut rows, request);
        }
        drop(rows);
        Ok(Some(few.respond(view.horizon, request).map_err(Failure::from)?))
    }

    /// Tries to serve a range request from the in-memory row cache. Returns the current read view of the store, together with the response,
    /// which is `None` unless the cache has every row that the request needs.
    fn known_range(&self, request: &RangeRequest) -> Result<(Guard<Arc<Applied>>, Option<RangeResponse>), Error> {
        // The view is replaced by whoever holds the rows.
        let mut rows = self.inner.rows.lock();
        let view = self.inner.view.load();
        view.auth.check(self.auth_version)?;
        let known = range::known_range(&mut rows, view.horizon, request)?;
        Ok((view, known))
    }

    /// Runs a transaction. A transaction without writes is executed as a read.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        self.txn_with_permit(request).await.map(|(reply, _)| reply)
    }

    /// Runs a transaction like [`Store::txn`], and also returns the permit that reserves memory for its response. The memory for responses
    /// is limited, so a transaction with a large response may wait until other callers have dropped their permits.
    pub async fn txn_with_permit(&self, request: TxnRequest) -> Result<(TxnResponse, ResponsePermit), Error> {
        validate::txn(&request, self.inner.config.max_txn_ops.saturating_add(self.extra_txn_ops))?;
        if request.fence.is_none() && txn::is_read_only(&request) {
            if !txn::is_serializable(&request) {
                self.inner.read_index.wait().await?;
            }
            self.check_whole()?;
            let permit = self.acquire_permit(&request).await?;
            let view = self.inner.view.load();
            view.auth.check(self.auth_version)?;
            let reply = txn::read_only(&view.snapshot, view.horizon, &request)?;
            self.inner.metrics.note_read_only(&reply.responses);
            return Ok((reply, permit));
        }
        let permit = self.acquire_permit(&request).await?;
        match self.propose(Command::Txn(request)).await? {
            Outcome::Txn(response) => Ok((response, permit)),
            other => unreachable!("unexpected outcome of a transaction: {other:?}"),
        }
    }

    /// Rejects a transaction whose response would be too large, and waits for a memory permit if the response is large.
    async fn acquire_permit(&self, request: &TxnRequest) -> Result<ResponsePermit, Error> {
        let bytes = {
            let view = self.inner.view.load();
            txn::measure(&view.snapshot, view.horizon, request)?
        };
        self.inner.response_budget.acquire(bytes).await
    }

    pub async fn put(&self, request: PutRequest) -> Result<PutResponse, Error> {
        validate::put(&request)?;
        if planted(Bug::AcknowledgeBeforeCommit) {
            return Ok(self.put_some_time(request));
        }
        match self.propose(Command::Put(request)).await? {
            Outcome::Put(response) => Ok(response),
            other => unreachable!("unexpected outcome of a put: {other:?}"),
        }
    }

    /// Responds to a put immediately, before the put is committed. This is a deliberate bug, for testing that the consistency checkers
    /// detect it.
    fn put_some_time(&self, request: PutRequest) -> PutResponse {
        let store = self.clone();
        tokio::spawn(async move { store.propose(Command::Put(request)).await });
        PutResponse { revision: self.revision() + 1, prev_kv: None }
    }

    pub async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
        validate::delete_range(&request)?;
        match self.propose(Command::DeleteRange(request)).await? {
            Outcome::DeleteRange(response) => Ok(response),
            other => unreachable!("unexpected outcome of a delete: {other:?}"),
        }
    }

    /// Compacts the history before `revision`. With `physical`, it waits until the rows are removed.
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<CompactResponse, Error> {
        let response = match self.propose(Command::Compact { revision }).await? {
            Outcome::Compact(response) => response,
            other => unreachable!("unexpected outcome of a compaction: {other:?}"),
        };
        if physical {
            self.wait_until_cleaned(revision).await?;
        }
        Ok(response)
    }

    async fn wait_until_cleaned(&self, revision: i64) -> Result<(), Error> {
        let mut cleaned = self.inner.cleaned.clone();
        let cleanup = cleaned.wait_for(|cleanup| cleanup.revision >= revision).await.map_err(|_| Error::Stopped)?;
        match &cleanup.stopped_at {
            Some(damage) => Err(Error::Storage(damage.to_string())),
            None => Ok(()),
        }
    }

    /// Returns a handle to the same member whose writes may exceed `max_request_bytes` by `bytes`. It is for a write to which the embedding
    /// program has added that many bytes of its own.
    pub fn with_extra_request_bytes(&self, bytes: usize) -> Store {
        Store { extra_request_bytes: bytes, ..self.clone() }
    }

    /// Returns a handle to the same member whose transactions may exceed `max_txn_ops` by `ops`.
    pub fn with_extra_txn_ops(&self, ops: usize) -> Store {
        Store { extra_txn_ops: ops, ..self.clone() }
    }

    /// Returns a handle to the same member through which writes may be delayed by up to `max_delay`, but at most a second. A delayed write
    /// waits for a later write of this member, so that both share one disk sync. As always, a write is acknowledged only once it is
    /// durable.
    pub fn with_max_delay(&self, max_delay: Duration) -> Store {
        Store { max_delay, ..self.clone() }
    }

    /// Returns a handle to the same member for periodic checks. Its [read indexes](Self::read_index) and
    /// [renewals](Self::lease_keep_alive) are confirmed by the leader's next heartbeat, so they take longer and cost less.
    pub fn unhurried(&self) -> Store {
        Store { pace: Pace::WithHeartbeat, ..self.clone() }
    }

    async fn propose(&self, command: Command) -> Result<Outcome, Error> {
        if request_size(&command).saturating_sub(self.extra_request_bytes) > self.inner.config.max_request_bytes {
            return Err(Error::RequestTooLarge);
        }
        self.check_space(&command).await?;
        let command = self.with_auth_version(command);
        self.inner.proposals.propose_within(command, self.max_delay).await
    }

    /// Returns a revision that is at least as new as every write acknowledged before the call, using Raft's ReadIndex. It waits until this
    /// member has applied that revision.
    pub async fn read_index(&self) -> Result<i64, Error> {
        self.inner.read_index.at(self.pace).wait().await?;
        Ok(self.revision())
    }

    /// The revision this member has applied.
    pub fn revision(&self) -> i64 {
        self.inner.view.load().horizon.revision
    }

    /// Returns the compaction revision, below which reads fail, or 0 if nothing has been compacted.
    pub fn compacted_revision(&self) -> i64 {
        self.inner.view.load().horizon.compacted
    }

    /// Returns a receiver of the store's applied revision. Each revision is published only after its events were handed to the watchers'
    /// queues.
    pub fn applied(&self) -> Receiver<i64> {
        self.inner.hub.dispatched()
    }

    /// Returns whether this member is a learner, which has no vote and serves almost no requests.
    pub fn is_learner(&self) -> bool {
        self.inner.node.peers.is_learner()
    }

    /// Returns the number of commands from this member's callers whose outcome is not decided yet.
    pub fn proposals_pending(&self) -> usize {
        self.inner.proposals.pending()
    }

    /// Returns a receiver that is updated whenever the leadership changes.
    pub fn leadership(&self) -> Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Returns the current leadership, as this member sees it.
    pub fn leader(&self) -> Leadership {
        *self.inner.leadership.borrow()
    }

    /// Starts a watch. A start revision that has been compacted fails with `Compacted`.
    pub fn watch(&self, mut request: WatchRequest) -> Result<Watcher, Error> {
        if request.range.key.is_empty() {
            // As etcd: an empty key means the smallest.
            request.range.key = KeyRange::all().key;
        }
        if let RangeEnd::Before(end) = &request.range.end
            && *end <= request.range.key
        {
            return Err(Error::EmptyWatchRange);
        }
        let compact_revision = self.compacted_revision();
        if request.start_revision < 0 || (1..compact_revision).contains(&request.start_revision) {
            return Err(Error::Compacted { compact_revision });
        }
        Ok(Watcher::new(self.inner.hub.clone(), self.inner.view.clone(), request))
    }

    /// Returns a hash of the keys and their history at `revision`. A `revision` of 0 means the newest one.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Error> {
        crate::raft::hash_kv(self.inner.view.load_full(), revision).await
    }

    /// Returns a snapshot of this member's whole current state as one stream. The store keeps serving meanwhile.
    pub async fn snapshot(&self) -> Result<SnapshotStream, Error> {
        let failed = |error: EngineError| Error::Storage(error.to_string());
        let (identity, view) = (self.inner.data_dir.identity, self.inner.view.load_full());
        let revision = view.horizon.revision;
        let source = Source::new(identity.cluster_id, identity.member_id, view).map_err(failed)?;
        let source = Arc::new(source.ok_or(Error::NoLeader)?);
        let sized = source.clone();
        let size = crate::threads::spawn_blocking(move || sized.size()).await;
        Ok(SnapshotStream {
            size: size.map_err(|_| Error::Stopped)?.map_err(failed)?,
            revision,
            blocks: source.stream(References::Resolved, 0),
        })
    }

    pub fn status(&self) -> Status {
        let view = self.inner.view.load();
        let metrics = self.inner.node.raft.metrics();
        let metrics = openraft::async_runtime::WatchReceiver::borrow_watched(&metrics);
        let leadership = *self.inner.leadership.borrow();
        let membership = metrics.membership_config.membership();
        let identity = self.inner.data_dir.identity;
        let db_size_in_use = self.used_bytes();
        let db_size = view.snapshot.engine().size().0.max(db_size_in_use);
        Status {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            leader: leadership.leader,
            is_learner: self.is_learner(),
            raft_term: leadership.term,
            raft_index: metrics.last_log_index.unwrap_or(0),
            raft_committed_index: metrics.local_committed.map_or(0, |id| id.index),
            raft_applied_index: view.log_id.map_or(0, |id| id.index),
            revision: view.horizon.revision,
            compacted_revision: view.horizon.compacted,
            db_size,
            db_size_in_use,
            members: crate::raft::list_members(membership),
        }
    }

    /// Updates the store's gauges to their current values, and returns its metrics. The caller registers them with the registry that it
    /// serves.
    pub fn metrics(&self) -> &Metrics {
        let (metrics, gauge) = (&self.inner.metrics, |count: usize| count as i64);
        self.inner.hub.measure();
        self.inner.health_metrics.set(&self.health());
        let (commands, bytes) = self.inner.proposals.queued();
        metrics.queued_commands.set(gauge(commands));
        metrics.queued_command_bytes.set(gauge(bytes));
        metrics.queued_reads.set(gauge(self.inner.read_index.queued()));
        metrics
    }

    /// Waits until this member has published its name and addresses to the other members. That requires that it has found its cluster, and
    /// that the cluster has a leader.
    pub async fn ready(&self) -> Result<(), Error> {
        let mut published = self.inner.node.published.clone();
        let published = published.wait_for(|published| *published).await;
        published.map(drop).map_err(|_| Error::Stopped)
    }

    /// Returns the runtime of the member's own thread. Work on it must be short, because it delays heartbeats. Store calls made from it
    /// need no thread switch.
    pub fn runtime(&self) -> tokio::runtime::Handle {
        self.inner.node.runtime.clone()
    }

    /// Waits until the member cannot continue, and returns the reason: it was removed from the cluster, is a copy of another member, or
    /// [needs a repair](Self::needs_repair).
    pub async fn ended(&self) -> String {
        let mut ended = self.inner.node.ended.clone();
        let why = ended.wait_for(Option::is_some).await;
        let why = why.ok().and_then(|why| why.clone());
        match why {
            Some(why) => why,
            // It was stopped.
            None => std::future::pending().await,
        }
    }

    /// Stops the member and waits until its thread has ended. Acknowledged writes are durable whether or not this is called.
    pub async fn shutdown(&self) {
        const NOT_FLUSHED: &str = "failed to flush the state; the next start replays the log";
        self.hand_over().await;
        self.inner.hub.close();
        self.inner.disk.close();
        self.inner.node.stop().await;
        let background = std::mem::take(&mut *self.inner.background.lock());
        for task in background {
            // One that panicked has said so.
            let _ = task.await;
        }
        let engine = self.inner.view.load().snapshot.engine().clone();
        // Spares the next start the replay.
        let flush = move || {
            let flushed = engine.flush();
            engine.rest();
            flushed
        };
        match crate::threads::spawn_blocking(flush).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "{NOT_FLUSHED}"),
            Err(error) => tracing::warn!(%error, "{NOT_FLUSHED}"),
        }
    }
}

#[cfg(test)]
impl Store {
    pub(crate) fn raft(&self) -> openraft::Raft<crate::raft::TypeConfig, crate::raft::StateMachine> {
        self.inner.node.raft.clone()
    }

    pub(crate) fn view(&self) -> Arc<Applied> {
        self.inner.view.load_full()
    }
}
