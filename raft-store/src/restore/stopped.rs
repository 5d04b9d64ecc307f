//! Reads the data of a stopped member, and turns it into a new single-member cluster.
//!
//! All work is done on a copy of the state, which one rename moves into place. The next open removes a leftover copy.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use rand::Rng;
use serde::{Deserialize, Serialize};

use super::{RestoreError, adopt_members};
use crate::command::Command;
use crate::data_dir::{DataDir, Identity};
use crate::engine::{Engine, copy_database};
use crate::log::{LogStorage, Offline};
use crate::mvcc::apply::{Effects, Mvcc, Respond};
use crate::mvcc::engine::{EngineError, Family, Read, WriteSet};
use crate::mvcc::{alarm, range};
use crate::raft::{LogId, MemberInfo, Membership, Payload, list_members, load_applied};
use crate::repair::policy::{Action, Prospect, Verdict, decide};
use crate::repair::{inspect, moved_aside};
use crate::{KeyRange, KeyValue, Member, OpenError, PutRequest, RangeRequest, limits};

/// The key of the store row that holds the [`Predecessor`]: the record of the previous cluster, from whose data this one was created.
const PREDECESSOR: &[u8] = b"predecessor";

/// The previous cluster, from whose data this cluster was created by a restore or by forcing a new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    pub cluster_id: u64,
    pub members: Vec<Member>,
}

impl Predecessor {
    pub(super) fn save(&self, writes: &mut WriteSet) {
        let row = serde_json::to_vec(self).expect("members are JSON");
        writes.put(Family::Meta, PREDECESSOR, row);
    }
}

/// The parameters of the cluster that [`StoppedMember::bootstrap`] creates.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// The new cluster's id, which must not be 0 or the id of any other cluster.
    pub cluster_id: u64,
    /// The name of the new cluster's only member.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// The new cluster's minimum revision. All earlier history is compacted, so that every watcher starts over.
    pub revision: i64,
    /// The keys and values that the new cluster holds from the start.
    pub puts: Vec<(Bytes, Bytes)>,
}

/// The data of a stopped member, opened offline with its whole Raft log applied. That includes entries that the member does not know to be
/// committed, because they may have been acknowledged. This value holds the lock on the data directory.
pub struct StoppedMember {
    engine: Engine,
    mvcc: Mvcc,
    membership: Membership,
    last: LogId,
    term: u64,
    /// The reason why the member would refuse to start with this data, or `None` if it would start.
    defect: Option<String>,
    // After the engine, which is in it.
    data_dir: DataDir,
}

impl StoppedMember {
    /// Checks that the data in `path` is intact enough for the member to start as the only member of a cluster, and fails if it is not. It
    /// writes nothing.
    pub fn verify(path: &Path) -> Result<(), RestoreError> {
        let (found, _) = inspect(&lock(path)?)?;
        if is_whole(&found.verdict) {
            return Ok(());
        }
        let mut error = match found.verdict {
            Verdict::Unusable(damage) => damage.into(),
            other => OpenError::State(other.cause().unwrap_or_default()),
        };
        if let OpenError::LogCorrupt { reason, .. } | OpenError::State(reason) = &mut error {
            *reason = format!(
                "{reason}. This data may lack acknowledged writes. Put missing files back, or use another member or a snapshot. To \
                 go on with what can be read here, pass --accept-data-loss"
            );
        }
        Err(error.into())
    }

    /// Opens a stopped member's data. Fails if the log or the state is damaged.
    pub fn open(path: &Path) -> Result<Self, RestoreError> {
        Self::read(path, false)
    }

    /// Opens as much of a stopped member's data as can be read. If [`Self::verify`] fails for the result, acknowledged writes may be
    /// missing from it.
    pub fn open_accepting_loss(path: &Path) -> Result<Self, RestoreError> {
        Self::read(path, true)
    }

    fn read(path: &Path, accepts_loss: bool) -> Result<Self, RestoreError> {
        let data_dir = lock(path)?;
        let (found, log) = inspect(&data_dir)?;
        if let Verdict::Unusable(damage) = &found.verdict
            && !(accepts_loss && found.members.is_some())
        {
            return Err(OpenError::from(damage.clone()).into());
        }
        let failed = |source| RestoreError::Io { path: path.to_owned(), source };
        data_dir.sweep()?;
        let copy = data_dir.next_state().map_err(failed)?;
        copy_database(&data_dir.state(), &copy).map_err(failed)?;
        let engine = Engine::open(&copy, limits::BLOCK_CACHE_BYTES)?;
        let (last, membership) = replay(&engine, &log).map_err(failed)?;
        Ok(Self {
            mvcc: Mvcc::load(&engine)?,
            engine,
            membership,
            last,
            defect: found.verdict.cause().filter(|_| !is_whole(&found.verdict)),
            term: found.summary.term().max(last.leader_id.term),
            data_dir,
        })
    }

    /// Opens a stopped member's data only if it is of a cluster that a restore or `--force-new-cluster` has created, and in which no
    /// member has run yet.
    ///
    /// For any other data it returns `None` and writes nothing, so the call works on a full disk. It fails if the data is in use or damaged.
    pub fn open_if_restored(path: &Path) -> Result<Option<Self>, RestoreError> {
        let Some(data_dir) = DataDir::open_existing(path)? else {
            return Ok(None);
        };
        let own = data_dir.identity.member_id;
        let is_restored = |members: &Membership| {
            members.get_node(&own).is_some() && members.nodes().all(|(_, info)| info.incarnation == 0)
        };
        let flushed = Engine::open_read_only(&data_dir.state()).ok().flatten();
        let stored = flushed.and_then(|state| load_applied(&state).ok());
        drop(data_dir);
        if !stored.is_some_and(|(_, stored)| is_restored(stored.membership())) {
            return Ok(None);
        }
        Self::verify(path)?;
        // The log may know better.
        Ok(Some(Self::open(path)?).filter(|member| is_restored(&member.membership)))
    }

    /// Returns the reason why the data fails [`Self::verify`], if it does.
    pub fn defect(&self) -> Option<&str> {
        self.defect.as_deref()
    }

    pub fn cluster_id(&self) -> u64 {
        self.data_dir.identity.cluster_id
    }

    pub fn revision(&self) -> i64 {
        self.mvcc.horizon.revision
    }

    /// Returns the cluster's members according to the newest membership in the stopped member's log.
    pub fn members(&self) -> Vec<Member> {
        list_members(&self.membership)
    }

    /// Returns this member's own entry in the member list. If the member was removed from the cluster, it returns a default `Member`,
    /// without a name or URLs.
    pub fn own(&self) -> Member {
        let id = self.data_dir.identity.member_id;
        let own = self.members().into_iter().find(|member| member.id == id);
        own.unwrap_or_default()
    }

    /// Returns the cluster that this data was restored from. It is known after [`crate::restore()`] and [`force_new_cluster`], until
    /// [`Self::bootstrap`] turns the data into a new cluster.
    pub fn predecessor(&self) -> Result<Option<Predecessor>, RestoreError> {
        let row = self.engine.get(Family::Meta, PREDECESSOR)?;
        Ok(row.and_then(|row| serde_json::from_slice(&row).ok()))
    }

    /// Returns the value of `key` in a stopped member's data, or `None` if the key does not exist.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RestoreError> {
        let found = self.range(KeyRange::single(Bytes::copy_from_slice(key)))?;
        Ok(found.into_iter().next().map(|kv| kv.value))
    }

    /// The keys in a range, with their values.
    pub fn range(&self, range: KeyRange) -> Result<Vec<KeyValue>, RestoreError> {
        let request = RangeRequest { range, ..RangeRequest::default() };
        let found = range::range(&self.engine, self.mvcc.horizon, &request).map_err(unexpected)?;
        Ok(found.kvs)
    }

    /// Turns a stopped member's data into a new single-member cluster. A crash leaves either the old member or the complete new cluster.
    pub fn bootstrap(self, new: NewCluster) -> Result<(), RestoreError> {
        let mut writes = WriteSet::default();
        // An alarm would refuse the puts.
        alarm::clear(&self.engine, &mut writes)?;
        self.engine.commit(&writes)?;
        writes.clear();
        let mut mvcc = Mvcc::load(&self.engine)?;
        mvcc.horizon.revision = mvcc.horizon.revision.max(new.revision);
        for (key, value) in new.puts {
            let put = Command::Put(PutRequest { key, value, ..PutRequest::default() });
            apply(&mut mvcc, &self.engine, &mut writes, self.term, put)?.map_err(unexpected)?;
        }
        mvcc.horizon.compacted = mvcc.horizon.revision;
        mvcc.save(&mut writes);
        writes.delete(Family::Meta, PREDECESSOR);
        let identity = Identity::new(new.cluster_id, random_id());
        let info = MemberInfo {
            name: new.name,
            peer_urls: new.peer_urls,
            // With it the data no longer count as refounded.
            incarnation: identity.incarnation,
            ..MemberInfo::default()
        };
        self.become_only_member(identity, info, writes)
    }

    fn become_only_member(
        self,
        identity: Identity,
        info: MemberInfo,
        mut writes: WriteSet,
    ) -> Result<(), RestoreError> {
        let Self { engine, data_dir, .. } = self;
        let (member, path) = (identity.member_id, data_dir.path().to_owned());
        let failed = |source| RestoreError::Io { path: path.clone(), source };
        let members = BTreeMap::from([(member, info)]);
        adopt_members(&engine, &mut writes, self.last, members)?;
        drop(engine);
        LogStorage::bootstrap(&data_dir.next_log().map_err(failed)?, member, self.last, self.term)?;
        data_dir.adopt_identity(identity).map_err(failed)
    }
}

/// Locks a member's directory. Fails if the directory holds only the partial data of a repair.
pub(super) fn lock(path: &Path) -> Result<DataDir, RestoreError> {
    let no_member = || RestoreError::NoMember(path.to_owned());
    if !path.is_dir() {
        return Err(no_member());
    }
    let data_dir = DataDir::open_existing(path)?.ok_or_else(no_member)?;
    if let Some(old) = moved_aside(&data_dir) {
        let old = old.display();
        return Err(unexpected(format!(
            "it is incomplete, because its repair is unfinished; use another member, or the old data in {old}"
        ))
        .into());
    }
    Ok(data_dir)
}

fn is_whole(verdict: &Verdict) -> bool {
    decide(verdict, Prospect::Never) == Action::Run
}

/// Turns a surviving member's data into a new single-member cluster with new ids. Its whole log is kept, including entries that it does not
/// know to be committed, because they may have been acknowledged. Returns whether anything changed: a member that is already alone is left
/// as it is. Data that fails [`StoppedMember::verify`] is rejected.
pub fn force_new_cluster(path: &Path) -> Result<bool, RestoreError> {
    StoppedMember::verify(path)?;
    force_new_cluster_accepting_loss(path)
}

/// Works like [`force_new_cluster`], but does not reject damaged or incorrect data, and uses whatever can be read of it. Returns whether
/// anything changed.
pub fn force_new_cluster_accepting_loss(path: &Path) -> Result<bool, RestoreError> {
    let stopped = StoppedMember::open_accepting_loss(path)?;
    let (own, members) = (stopped.own(), stopped.members());
    if members == std::slice::from_ref(&own) && stopped.defect.is_none() {
        return Ok(false);
    }
    let info =
        MemberInfo { name: own.name, peer_urls: own.peer_urls, client_urls: own.client_urls, ..MemberInfo::default() };
    let (cluster_id, mut writes) = (stopped.cluster_id(), WriteSet::default());
    Predecessor { cluster_id, members }.save(&mut writes);
    let (identity, last) = (Identity::new(random_id(), random_id()), stopped.last);
    stopped.become_only_member(identity, info, writes)?;
    tracing::warn!(
        cluster = format!("{:x}", identity.cluster_id),
        member = format!("{:x}", identity.member_id),
        revision_of_entry = last.index,
        "made a new cluster of one from this member's data; members of the old one cannot join it"
    );
    Ok(true)
}

fn random_id() -> u64 {
    rand::rng().random_range(1..u64::MAX)
}

fn unexpected(error: impl std::fmt::Display) -> EngineError {
    EngineError::Io(error.to_string())
}

/// Applies one command to the state. The inner error means that the command was rejected.
fn apply(
    mvcc: &mut Mvcc,
    engine: &Engine,
    writes: &mut WriteSet,
    term: u64,
    command: Command,
) -> Result<Result<(), crate::Error>, EngineError> {
    let effects = &mut Effects::default();
    let outcome = mvcc.apply(engine, writes, effects, term, command, Respond::Unwanted)?;
    Ok(outcome.map(drop))
}

/// Applies all entries of the log, and returns the id of the last entry and the newest membership.
fn replay(engine: &Engine, log: &Offline) -> io::Result<(LogId, Membership)> {
    let failed = |error: EngineError| io::Error::other(error);
    let mut mvcc = Mvcc::load(engine).map_err(failed)?;
    let (applied, stored) = load_applied(engine).map_err(failed)?;
    let (mut last, mut members) = (applied, stored.membership().clone());
    let mut writes = WriteSet::default();
    log.read_after(applied, &mut |entry| {
        last = Some(entry.log_id);
        match entry.payload {
            Payload::Normal(proposal) => {
                for command in proposal.into_batch().commands {
                    let term = entry.log_id.leader_id.term;
                    // A rejected command has been applied, too.
                    let _ = apply(&mut mvcc, engine, &mut writes, term, command).map_err(failed)?;
                }
                mvcc.save(&mut writes);
                engine.commit(&writes).map_err(failed)?;
                writes.clear();
            }
            Payload::Membership(newer) => members = newer,
            Payload::Blank => {}
        }
        Ok(())
    })?;
    let last = last.ok_or_else(|| io::Error::other("the member has no state"))?;
    Ok((last, members))
}
