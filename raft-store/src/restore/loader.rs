//! Creates a new cluster from the change history of another store. The caller reads that history and passes it in, because this module must
//! not know the other store's formats.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::{NewIds, RestoreError, RestoreOptions, build_aside, init_new_cluster};
use crate::data_dir::DataDir;
use crate::engine::Engine;
use crate::mvcc::apply::{Mvcc, number};
use crate::mvcc::engine::{EngineError, Family, Overlay, WriteSet};
use crate::mvcc::keys::{self, Revision};
use crate::mvcc::range;
use crate::mvcc::record::Current;
use crate::mvcc::txn::{move_lease, write_change};
use crate::raft::{LogId, log_id};
use crate::{EventKind, KeyValue, limits};

/// Writes the initial state of a store member that is being created by a restore.
pub struct Loader {
    engine: Engine,
    mvcc: Mvcc,
    writes: WriteSet,
    /// The size of the keys and values in `writes`, in bytes.
    bytes: usize,
    last: Revision,
    // After the engine, which is in it.
    data_dir: DataDir,
}

/// Creates a member's data directory like [`crate::restore()`], but `fill` supplies the state instead of a snapshot file. The new ids are
/// derived from `state_hash`, so all members that load the same state must pass the same value.
pub fn restore_with<E: From<RestoreError>>(
    options: &RestoreOptions,
    state_hash: u32,
    fill: impl FnOnce(&mut Loader) -> Result<(), E>,
) -> Result<(), E> {
    build_aside(options, |aside| {
        let ids = NewIds::of(options, 0, state_hash);
        let data_dir = DataDir::open(aside, None, || (ids.cluster, ids.members[&options.name]));
        let mut loader = Loader::open(data_dir.map_err(RestoreError::from)?)?;
        fill(&mut loader)?;
        Ok(loader.finish(WriteSet::default(), log_id(1, 1), options, &ids)?)
    })
}

impl Loader {
    fn open(data_dir: DataDir) -> Result<Self, RestoreError> {
        let engine = Engine::open(&data_dir.state(), limits::BLOCK_CACHE_BYTES)?;
        Self::new(engine, data_dir)
    }

    pub(super) fn new(engine: Engine, data_dir: DataDir) -> Result<Self, RestoreError> {
        Ok(Self {
            mvcc: Mvcc::load(&engine)?,
            engine,
            writes: WriteSet::default(),
            bytes: 0,
            last: Revision::default(),
            data_dir,
        })
    }

    /// Appends a put or deletion, in the form of a watch event, to the history of the state that is being restored. Its revision must not
    /// be lower than that of the previous change.
    pub fn change(&mut self, kind: EventKind, kv: KeyValue) -> Result<(), RestoreError> {
        let main = kv.mod_revision;
        if main < self.last.main.max(1) {
            let why = format!("revision {main} cannot follow {}", self.last.main);
            return Err(EngineError::Io(why).into());
        }
        let sub = if main == self.last.main { self.last.sub + 1 } else { 0 };
        self.last = Revision { main, sub };
        self.mvcc.horizon.revision = self.mvcc.horizon.revision.max(main);
        self.bytes += kv.key.len() + kv.value.len();
        let view = Overlay { base: &self.engine, writes: &mut self.writes };
        let previous = range::current(&view, &kv.key)?;
        let next = (kind == EventKind::Put).then_some(Current {
            create_revision: kv.create_revision,
            modified: self.last,
            version: kv.version,
            lease: kv.lease,
            value: kv.value,
        });
        let (previous, next) = (previous.as_ref(), next.as_ref());
        let [from, to] = [previous, next].map(|state| state.map_or(0, |state| state.lease));
        if let Some((previous, next)) = previous.zip(next)
            && next.version != previous.version + 1
        {
            // Compaction looks for the mark of a replaced version only if the next version's number implies one.
            view.writes.delete(Family::Kv, keys::version_key(&kv.key, previous.modified.main));
        }
        move_lease(view.writes, &kv.key, from, to);
        write_change(view.writes, &kv.key, self.last, previous, next);
        if self.bytes >= limits::BULK_BATCH_BYTES {
            self.commit()?;
        }
        Ok(())
    }

    /// Adds an etcd lease to the state that is being restored. Its TTL starts to run when the cluster has a leader.
    pub fn lease(&mut self, id: i64, ttl_seconds: i64) {
        let key = keys::lease_key(id).to_vec();
        self.writes.put(Family::Leases, key, number(ttl_seconds));
    }

    /// Sets the rows of users and roles, as [`crate::Store::replace_auth_rows`] does.
    pub fn auth(&mut self, enabled: bool, rows: &BTreeMap<Bytes, Bytes>) {
        let change = self.mvcc.auth.change_to(enabled, rows);
        Arc::make_mut(&mut self.mvcc.auth).apply(&mut self.writes, change);
    }

    /// Marks the history before `revision` as compacted, and raises the store's revision to at least `revision`.
    pub fn compacted(&mut self, revision: i64) {
        self.mvcc.horizon.compacted = revision;
        self.mvcc.horizon.revision = self.mvcc.horizon.revision.max(revision);
    }

    pub(super) fn finish(
        mut self,
        writes: WriteSet,
        applied: LogId,
        options: &RestoreOptions,
        ids: &NewIds,
    ) -> Result<(), RestoreError> {
        self.commit()?;
        init_new_cluster(&self.engine, writes, applied, &self.data_dir, options, ids)
    }

    fn commit(&mut self) -> Result<(), RestoreError> {
        self.mvcc.save(&mut self.writes);
        self.engine.commit(&self.writes)?;
        self.writes.clear();
        self.bytes = 0;
        Ok(())
    }
}
