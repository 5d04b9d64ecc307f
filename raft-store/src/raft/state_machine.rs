//! Implements openraft's state machine interface. Applying a group of log entries produces one write batch, one new view for readers, the
//! watch events, and the responses. Small groups are applied and written on Raft's thread, and long work is moved off it (`pacing`).
//!
//! If damage keeps an entry from being applied, the state machine stalls: it passes over that entry and all later ones, so that Raft goes
//! on appending and voting. The state stays at the last complete batch, and the log keeps every entry after it (ADR 0095).

use std::collections::BTreeSet;
use std::io;
use std::mem::take;
use std::sync::Arc;

use arc_swap::ArcSwap;
use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftStateMachine};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::pacing::{Turns, is_brief};
use super::snapshot::{RaftSnapshot, SnapshotBuilder, SnapshotMeta, SnapshotState, StateSnapshot, meta_of};
use super::term_changes::TermChanges;
use super::types::{LogId, Membership, Payload, StoredMembership, TypeConfig};
use crate::codec::{Reader, put_u64};
use crate::command::{Command, Origin, Outcome};
use crate::data_dir::DataDir;
use crate::disk::{Disk, FOR_STATE, WriteError};
use crate::engine::{Engine, Snapshot, Stall};
use crate::invariant::invariant;
use crate::metrics::Metrics;
use crate::mvcc::RevisionBounds;
use crate::mvcc::alarm::Alarms;
use crate::mvcc::apply::{Effects, Mvcc, Respond};
use crate::mvcc::auth::AuthRows;
use crate::mvcc::engine::{EngineError, Family, Read, WriteSet};
use crate::mvcc::rows::{Rows, WithRows};
use crate::mvcc::usage;
use crate::planted::{Bug, planted};
use crate::repair::Repairs;
use crate::snapshot::{Received, Source};
use crate::store::auth::Tokens;
use crate::store::lessor::Lessor;
use crate::store::proposals::Proposals;
use crate::store::quota::Quota;
use crate::threads::on_another_thread;
use crate::watch::Hub;
use crate::{Error, limits};

const APPLIED: &[u8] = b"raft-applied";
const MEMBERSHIP: &[u8] = b"raft-membership";
const REMOVED: &[u8] = b"raft-removed";

/// The applied state as readers see it. It is replaced as a whole after every batch.
pub struct Applied {
    pub horizon: RevisionBounds,
    pub log_id: Option<LogId>,
    pub alarms: Arc<Alarms>,
    pub auth: Arc<AuthRows>,
    pub snapshot: Snapshot,
}

/// The shared state and channels to which the state machine publishes the results of applying entries.
pub struct Outputs {
    pub view: Arc<ArcSwap<Applied>>,
    /// The cache of database rows. Its content must match the view of the state that readers currently use, so its lock is held while that
    /// view is replaced with a newer one.
    pub rows: Arc<Mutex<Rows>>,
    pub proposals: Arc<Proposals>,
    pub hub: Arc<Hub>,
    pub lessor: Arc<Lessor>,
    pub tokens: Arc<Tokens>,
    pub quota: Arc<Quota>,
    /// The member's disk, which is notified when a write finds it full.
    pub disk: Arc<Disk>,
    /// The records of this member's repairs. If a write finds the state database corrupt, the need for a repair is recorded there.
    pub repairs: Arc<Repairs>,
    /// Term of the newest applied entry.
    pub term: watch::Sender<u64>,
    /// The index of the newest applied entry.
    pub index: watch::Sender<u64>,
    /// The index of the newest applied entry while the state machine is stalled, and `None` otherwise.
    pub stalled_at: watch::Sender<Option<u64>>,
    /// Publishes the ids of the members that were permanently removed from the cluster.
    pub removed: watch::Sender<BTreeSet<u64>>,
    /// The channel that publishes the compacted revision whenever it changes.
    pub compacted: watch::Sender<i64>,
}

/// The results of the commands of one entry.
type Results = Vec<Result<Outcome, Error>>;

/// What the entries of one group have produced so far.
struct Group {
    writes: WriteSet,
    effects: Effects,
    responses: Vec<(Origin, Results)>,
    turns: Turns,
}

pub struct StateMachine {
    engine: Arc<Engine>,
    mvcc: Mvcc,
    applied: Option<LogId>,
    term_changes: TermChanges,
    /// The value of [`usage::ADDED`], unless damage has kept the state from being counted.
    added_bytes: Option<u64>,
    membership: StoredMembership,
    kept: Arc<Mutex<SnapshotState>>,
    data_dir: Arc<DataDir>,
    /// Whether any log entry has been applied since the member started. Once that is so, the view that readers use shows the current state.
    runs: bool,
    outputs: Outputs,
    metrics: Metrics,
}

impl StateMachine {
    /// Creates the Raft state machine from the state that is stored in `engine`.
    pub fn load(
        engine: Arc<Engine>,
        mvcc: Mvcc,
        data_dir: Arc<DataDir>,
        outputs: Outputs,
        metrics: Metrics,
    ) -> Result<Self, EngineError> {
        data_dir.prepare_for(&mvcc.auth)?;
        let (applied, membership) = load_applied(&*engine)?;
        outputs.removed.send_replace(load_removed(&*engine)?);
        if let Some(applied) = applied {
            outputs.index.send_replace(applied.index);
        }
        // What an engine holds when it is opened was read from disk.
        let durable = applied.map(|id| SnapshotMeta { last_log_id: Some(id), last_membership: membership.clone() });
        Ok(Self {
            term_changes: TermChanges::load(&*engine)?,
            added_bytes: usage::ADDED.load(&*engine)?,
            engine,
            mvcc,
            applied,
            membership,
            kept: Arc::new(Mutex::new(SnapshotState { durable, sending: None, has_started: false })),
            data_dir,
            runs: false,
            outputs,
            metrics,
        })
    }

    pub(super) fn snapshots(&self) -> Arc<Mutex<SnapshotState>> {
        self.kept.clone()
    }

    /// Returns the id of the last entry that was applied.
    pub fn last_applied(&self) -> Option<LogId> {
        self.applied
    }

    async fn apply_entry(&mut self, log_id: LogId, payload: Payload, group: &mut Group) -> Result<(), EngineError> {
        let is_next = self.applied.is_none_or(|applied| applied.index + 1 == log_id.index);
        invariant(is_next, "entries are applied in order, and each once");
        match payload {
            Payload::Blank => {}
            Payload::Membership(membership) => {
                self.note_removed(&membership, &mut group.writes);
                self.membership = StoredMembership::new(Some(log_id), membership);
                save_membership(&mut group.writes, &self.membership);
            }
            Payload::Normal(proposal) => {
                let batch = proposal.into_batch();
                let term = log_id.leader_id.term;
                let response =
                    if self.outputs.proposals.awaits(batch.origin) { Respond::Wanted } else { Respond::Unwanted };
                let results = if batch.commands.iter().all(is_brief) {
                    self.apply_here(batch.commands, term, response, group).await?
                } else {
                    self.apply_elsewhere(batch.commands, term, response, group).await?
                };
                group.responses.push((batch.origin, results));
            }
        }
        self.term_changes.note(self.applied, log_id, &mut group.writes);
        self.applied = Some(log_id);
        Ok(())
    }

    /// Applies brief commands on Raft's thread, which spares them a switch of threads.
    async fn apply_here(
        &mut self,
        commands: Vec<Command>,
        term: u64,
        response: Respond,
        group: &mut Group,
    ) -> Result<Results, EngineError> {
        let mut results = Vec::with_capacity(commands.len());
        for command in commands {
            group.turns.yield_if_due().await;
            let base = WithRows::new(&*self.engine, &self.outputs.rows);
            results.push(self.mvcc.apply(&base, &mut group.writes, &mut group.effects, term, command, response)?);
        }
        Ok(results)
    }

    /// Applies commands that may take long on another thread, to which the state and the group's changes are lent meanwhile.
    async fn apply_elsewhere(
        &mut self,
        commands: Vec<Command>,
        term: u64,
        response: Respond,
        group: &mut Group,
    ) -> Result<Results, EngineError> {
        let engine = self.engine.clone();
        let rows = self.outputs.rows.clone();
        let mut mvcc = take(&mut self.mvcc);
        let mut writes = take(&mut group.writes);
        let mut effects = take(&mut group.effects);
        let work = move || {
            let base = WithRows::new(&*engine, &rows);
            let apply = |command| mvcc.apply(&base, &mut writes, &mut effects, term, command, response);
            let results = commands.into_iter().map(apply).collect();
            (results, mvcc, writes, effects)
        };
        let results;
        (results, self.mvcc, group.writes, group.effects) = group.turns.run_elsewhere(work).await;
        results
    }

    fn is_stalled(&self) -> bool {
        self.outputs.stalled_at.borrow().is_some()
    }

    /// Stalls the state machine after `error`. Returns the error instead if damage is not its cause, or if no other voter could use this
    /// member's vote.
    fn stall(&mut self, error: EngineError) -> Result<(), EngineError> {
        let error = self.engine.note(error);
        let has_others = self.membership.voter_ids().any(|id| id != self.data_dir.identity.member_id);
        if error.damage().is_none() || !has_others || planted(Bug::EndAtApply) {
            return Err(error);
        }
        tracing::error!(%error, "damage keeps this member from applying the log: it serves nothing, but votes until it can be repaired");
        let applied = *self.outputs.index.borrow();
        self.outputs.stalled_at.send_replace(Some(applied));
        self.outputs.proposals.outcome_unknown();
        Ok(())
    }

    /// Records as removed the ids of the members that are in the current membership but not in `new`. A removed member may never come back.
    fn note_removed(&mut self, new: &Membership, writes: &mut WriteSet) {
        let old = self.membership.membership().nodes().map(|(id, _)| *id);
        let gone: BTreeSet<u64> = old.filter(|id| new.get_node(id).is_none()).collect();
        if gone.is_empty() {
            return;
        }
        let mut removed = self.outputs.removed.borrow().clone();
        removed.extend(gone);
        let raw = serde_json::to_vec(&removed).expect("a set of numbers is JSON");
        writes.put(Family::Meta, REMOVED, raw);
        self.outputs.removed.send_replace(removed);
    }

    /// Writes the changes of the log entries up to `applied` to the storage engine, and returns them. If a flush has found the disk full, the
    /// engine rejects each write batch as a whole, and the write is retried until there is space.
    async fn commit(&mut self, applied: LogId, group: &mut Group) -> Result<Arc<WriteSet>, EngineError> {
        self.mvcc.save(&mut group.writes);
        save_log_id(&mut group.writes, applied);
        if let Some(bytes) = &mut self.added_bytes {
            *bytes += usage::added_by(&group.writes);
            usage::ADDED.save(*bytes, &mut group.writes);
        }
        let started = std::time::Instant::now();
        let writes = Arc::new(take(&mut group.writes));
        let is_long = group.turns.is_long();
        self.outputs.disk.retry(FOR_STATE, || self.write(&writes, is_long)).await?;
        self.metrics.commit_seconds.observe(started.elapsed().as_secs_f64());
        Ok(writes)
    }

    /// Writes one batch: on another thread if it `is_long`, or if RocksDB makes writes wait for its flushes.
    async fn write(&self, writes: &Arc<WriteSet>, is_long: bool) -> Result<(), EngineError> {
        crate::threads::simulated_write()?;
        self.data_dir.prepare_for(&self.mvcc.auth)?;
        let uses_references = self.data_dir.is_compact();
        if !is_long && self.engine.commit_applied(writes, uses_references, Stall::GiveUp)? {
            return Ok(());
        }
        let engine = self.engine.clone();
        let writes = writes.clone();
        on_another_thread(move || engine.commit_applied(&writes, uses_references, Stall::Wait)).await.map(drop)
    }

    /// Makes applied entries visible. It first updates the read view, then sends the watch events, and then sends the responses to the
    /// clients.
    fn publish(&mut self, applied: LogId, writes: Arc<WriteSet>, group: Group) {
        let Group { effects, responses, .. } = group;
        let outcomes = responses.iter().flat_map(|(_, results)| results);
        self.metrics.note_outcomes(outcomes);
        if writes.family(Family::Current).len() < limits::MANY_CHANGED_KEYS {
            self.show(|rows| rows.note(&writes));
        } else {
            let outdated = self.show(take);
            // Even freeing them takes long.
            crate::threads::spawn_blocking(move || drop((outdated, writes)));
        }
        let horizon = self.mvcc.horizon;
        // A watcher that sees a lease's keys go must find the lease gone, too.
        self.outputs.lessor.take_in(effects.leases);
        self.outputs.hub.publish(horizon, effects.events);
        for token in &effects.tokens {
            self.outputs.tokens.add(token, std::time::Instant::now());
        }
        if effects.compacted {
            self.outputs.compacted.send_replace(horizon.compacted);
        }
        for (origin, results) in responses {
            self.outputs.proposals.complete(origin, results);
        }
        let term = applied.leader_id.term;
        self.outputs.proposals.passed(term);
        self.outputs.index.send_replace(applied.index);
        self.outputs.term.send_if_modified(|current| std::mem::replace(current, term) != term);
    }
}

fn save_log_id(writes: &mut WriteSet, applied: LogId) {
    let mut raw = Vec::with_capacity(16);
    put_u64(&mut raw, applied.leader_id.term);
    put_u64(&mut raw, applied.index);
    writes.put(Family::Meta, APPLIED, raw);
}

fn save_membership(writes: &mut WriteSet, membership: &StoredMembership) {
    let raw = serde_json::to_vec(membership).expect("a membership is JSON");
    writes.put(Family::Meta, MEMBERSHIP, raw);
}

/// Adds the id of the last applied entry and the cluster's membership to `writes`.
pub fn save_applied(writes: &mut WriteSet, applied: LogId, membership: &StoredMembership) {
    save_log_id(writes, applied);
    save_membership(writes, membership);
}

/// The ids of members that were removed permanently.
pub fn load_removed(view: &dyn Read) -> Result<BTreeSet<u64>, EngineError> {
    let Some(raw) = view.get(Family::Meta, REMOVED)? else {
        return Ok(BTreeSet::new());
    };
    serde_json::from_slice(&raw)
        .map_err(|_| EngineError::damaged(Family::Meta)(crate::codec::DecodeError("not a set of members")))
}

/// Reads the id of the last log entry that was applied to the state, and the cluster's stored membership.
pub fn load_applied(view: &dyn Read) -> Result<(Option<LogId>, StoredMembership), EngineError> {
    let damaged = || EngineError::damaged(Family::Meta);
    let applied = match view.get(Family::Meta, APPLIED)? {
        None => None,
        Some(raw) => {
            let mut reader = Reader::new(raw);
            let (term, index) = (reader.u64().map_err(damaged())?, reader.u64().map_err(damaged())?);
            Some(super::types::log_id(term, index))
        }
    };
    let membership = match view.get(Family::Meta, MEMBERSHIP)? {
        None => StoredMembership::default(),
        Some(raw) => {
            serde_json::from_slice(&raw).map_err(|_| damaged()(crate::codec::DecodeError("not a membership")))?
        }
    };
    Ok((applied, membership))
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = StateSnapshot;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let started = std::time::Instant::now();
        let mut group = Group {
            writes: WriteSet::default(),
            effects: Effects::default(),
            responses: Vec::new(),
            turns: Turns::begin(),
        };
        let mut responders = Vec::new();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            responders.extend(responder);
            if !self.is_stalled() {
                let applied = self.apply_entry(entry.log_id, entry.payload, &mut group).await;
                applied.or_else(|error| self.stall(error)).map_err(io::Error::other)?;
            }
        }
        if let Some(applied) = self.applied
            && !self.is_stalled()
        {
            match self.commit(applied, &mut group).await {
                Ok(writes) => self.publish(applied, writes, group),
                // The member stops while it waits for space.
                Err(error) if error.is_disk_full() => return Err(io::Error::other(error)),
                // Some of it may have been written: only the log says what the state should be.
                Err(error) => self.outputs.repairs.end_process("writing the state", &error),
            }
        }
        // These say only that the entries are committed. A client's response comes from `publish`, on the member that it has called.
        responders.into_iter().for_each(|responder| responder.send(()));
        self.metrics.apply_seconds.observe(started.elapsed().as_secs_f64());
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        // The state lacks entries that openraft counts as applied. openraft forces a snapshot only if the log does not continue the state.
        if self.is_stalled() {
            return None;
        }
        if !force && self.kept.lock().holds_log() && self.outputs.disk.has_space_for(limits::LOG_HELD_ABOVE_BYTES) {
            tracing::debug!("postponing the log purge while a member receives a snapshot");
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            engine: self.engine.clone(),
            disk: self.outputs.disk.clone(),
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
            kept: self.kept.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: StateSnapshot) -> Result<(), io::Error> {
        match snapshot {
            StateSnapshot::Received(received) => self.install(meta, received).await,
            // What is this member's own or durable here is its state already.
            StateSnapshot::Own(_) | StateSnapshot::Durable => Ok(()),
        }
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        if !self.runs || !self.kept.lock().has_started {
            let durable = self.kept.lock().durable.clone();
            return Ok(durable.map(|meta| RaftSnapshot { meta, snapshot: StateSnapshot::Durable }));
        }
        let kept = self.kept.lock().sending.clone();
        let source = match kept {
            Some(source) => Some(source),
            None => {
                let identity = self.data_dir.identity;
                let view = self.outputs.view.load_full();
                let source = Source::new(identity.cluster_id, identity.member_id, view);
                source.map_err(io::Error::other)?.map(Arc::new)
            }
        };
        self.kept.lock().sending.clone_from(&source);
        Ok(source.map(|source| RaftSnapshot { meta: meta_of(&source.header), snapshot: StateSnapshot::Own(source) }))
    }
}

impl StateMachine {
    /// Installs a received snapshot. The new state is moved beside the current one, and becomes current through the rename of one file.
    /// Readers and watchers keep the view that they already have, and see the new state when they next load a view.
    async fn install(&mut self, meta: &SnapshotMeta, received: Received) -> Result<(), io::Error> {
        let to = self.data_dir.next_state()?;
        let cache = self.engine.block_cache_bytes();
        let lock = self.data_dir.lock();
        let quota = self.outputs.quota.clone();
        let built = crate::threads::spawn_blocking(move || {
            received.move_to(&to)?;
            let engine = Engine::open(&to, cache).map_err(io::Error::other)?.holding(lock);
            quota.adopt(&engine).map_err(io::Error::other)?;
            io::Result::Ok(engine)
        });
        let engine = Arc::new(built.await??);
        let (applied, membership) = load_applied(&*engine).map_err(io::Error::other)?;
        if applied != meta.last_log_id {
            return Err(io::Error::other("the snapshot's log id differs from the announced one"));
        }
        let mvcc = Mvcc::load(&*engine).map_err(io::Error::other)?;
        self.data_dir.prepare_for(&mvcc.auth).map_err(io::Error::other)?;
        self.data_dir.adopt_state()?;
        tracing::info!(
            revision = mvcc.horizon.revision,
            index = applied.map(|id| id.index),
            "installed a snapshot from the leader"
        );
        *self.kept.lock() = SnapshotState { durable: Some(meta.clone()), sending: None, has_started: true };
        let removed = load_removed(&*engine).map_err(io::Error::other)?;
        self.outputs.removed.send_replace(removed);
        self.term_changes = TermChanges::load(&*engine).map_err(io::Error::other)?;
        self.added_bytes = usage::ADDED.load(&*engine).map_err(io::Error::other)?;
        self.mvcc = mvcc;
        self.applied = applied;
        self.membership = membership;
        std::mem::replace(&mut self.engine, engine).retire();
        self.publish_new_state();
        self.outputs.stalled_at.send_replace(None);
        Ok(())
    }

    /// Publishes a new view of the state to readers. The callback `change` updates the row cache under the same lock, so that the cache
    /// matches the view.
    fn show<T>(&mut self, change: impl FnOnce(&mut Rows) -> T) -> T {
        self.runs = true;
        let applied = Arc::new(Applied {
            horizon: self.mvcc.horizon,
            log_id: self.applied,
            alarms: self.mvcc.alarms.clone(),
            auth: self.mvcc.auth.clone(),
            snapshot: Snapshot::take(&self.engine),
        });
        let mut rows = self.outputs.rows.lock();
        let result = change(&mut rows);
        self.outputs.view.store(applied);
        result
    }

    fn publish_new_state(&mut self) {
        self.show(|rows| *rows = Rows::default());
        let horizon = self.mvcc.horizon;
        self.outputs.lessor.reset(&self.mvcc.leases);
        self.outputs.hub.jump(horizon);
        self.outputs.compacted.send_replace(horizon.compacted);
        // Responses come from apply, and what the snapshot holds is not applied one by one.
        self.outputs.proposals.outcome_unknown();
        if let Some(applied) = self.applied {
            self.outputs.proposals.passed(applied.leader_id.term);
            self.outputs.term.send_replace(applied.leader_id.term);
            self.outputs.index.send_replace(applied.index);
        }
    }
}
