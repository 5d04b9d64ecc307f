//! Offline restore: creates a new cluster from a snapshot file, or from one surviving member's data (`--force-new-cluster`).
//!
//! The cluster and its members get new ids, so that no member of the old cluster can join or be joined. Everything is built in a separate
//! directory and moved into place by one rename, so a crash leaves either the old data or all of the new.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/bootstrap.go`.

mod loader;
mod stopped;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use crate::config::OpenError;
use crate::data_dir::DataDir;
use crate::engine::Engine;
use crate::log::LogStorage;
use crate::mvcc::apply::Mvcc;
use crate::mvcc::engine::{EngineError, WriteSet};
use crate::mvcc::{alarm, usage};
use crate::raft::{LogId, MemberInfo, Membership, StoredMembership, list_members, log_id, save_applied};
use crate::snapshot::{self, SnapshotError};
use crate::{SnapshotStatus, limits};

pub use loader::{Loader, restore_with};
pub use stopped::{NewCluster, Predecessor, StoppedMember, force_new_cluster, force_new_cluster_accepting_loss};

/// Why a restore or a forced new cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("data-dir {:?} not empty or could not be read", .0)]
    DataDirInUse(PathBuf),
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    NameNotInCluster(String),
    #[error("--initial-cluster has {name}={found} but missing from --initial-advertise-peer-urls={advertised}")]
    PeerUrlsDiffer { name: String, found: String, advertised: String },
    #[error("cannot write {}: {source}", .path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("the revision cannot be raised by {0}")]
    Bump(i64),
    #[error("{} contains no member's data", .0.display())]
    NoMember(PathBuf),
}

impl From<EngineError> for RestoreError {
    fn from(error: EngineError) -> Self {
        RestoreError::Open(OpenError::State(error.to_string()))
    }
}

/// The options of [`restore`], named after the flags of `etcdutl snapshot restore`.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The data directory to create, which must be absent or empty.
    pub data_dir: PathBuf,
    pub name: String,
    /// The peer URLs of every member of the new cluster, keyed by name. Each member must restore the same snapshot with the same values.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    pub initial_cluster_token: String,
    pub initial_advertise_peer_urls: Vec<String>,
    /// Whether to accept a file whose final checksum is absent or wrong.
    pub skip_hash_check: bool,
    /// The amount by which the restored revision is increased, so that it is higher than any revision that a client saw before the restore.
    pub bump_revision: i64,
    /// Whether to mark the history as compacted, so that every watcher and cache starts over.
    pub mark_compacted: bool,
}

/// Reads and verifies a whole snapshot file, and returns a summary of its content.
pub fn snapshot_status(path: &Path) -> Result<SnapshotStatus, SnapshotError> {
    let summary = snapshot::verify(path, false)?;
    Ok(SnapshotStatus {
        hash: summary.hash,
        revision: summary.header.revision,
        total_key: summary.versions,
        total_size: summary.size,
        cluster_id: summary.header.cluster_id,
    })
}

/// Restores a snapshot file into the data directory of one member of a new cluster.
pub fn restore(path: &Path, options: &RestoreOptions) -> Result<(), RestoreError> {
    build_aside(options, |aside| {
        // The file is looked through first: a damaged one leaves no trace.
        let summary = snapshot::verify(path, options.skip_hash_check)?;
        let ids = NewIds::of(options, summary.header.cluster_id, summary.hash);
        build(path, aside, options, &ids, |_| Ok(()))
    })
}

/// Restores a snapshot like [`restore`], and then rolls the state forward to the later `revision`. The callback `fill` supplies the changes
/// in between, and must load at least the last change of each key that has changed since the snapshot. All history before `revision` is
/// compacted.
pub fn restore_and_advance(
    path: &Path,
    options: &RestoreOptions,
    revision: i64,
    fill: impl FnOnce(&mut Loader) -> Result<(), RestoreError>,
) -> Result<(), RestoreError> {
    build_aside(options, |aside| {
        let summary = snapshot::verify(path, options.skip_hash_check)?;
        let state_hash = crc32c::crc32c_append(summary.hash, &revision.to_le_bytes());
        let ids = NewIds::of(options, summary.header.cluster_id, state_hash);
        build(path, aside, options, &ids, |loader| {
            fill(loader)?;
            loader.compacted(revision);
            Ok(())
        })
    })
}

/// Creates a restored data directory atomically. `build` fills a directory with a temporary name, which is then renamed to the data
/// directory's name.
fn build_aside<E: From<RestoreError>>(
    options: &RestoreOptions,
    build: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<(), E> {
    check_members(options)?;
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| RestoreError::Io { path, source }
    };
    let data_dir = &options.data_dir;
    let in_use = match fs::read_dir(data_dir) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    };
    if in_use {
        return Err(RestoreError::DataDirInUse(data_dir.clone()).into());
    }
    let mut aside = data_dir.clone().into_os_string();
    aside.push(".restoring");
    let aside = PathBuf::from(aside);
    if aside.exists() {
        fs::remove_dir_all(&aside).map_err(failed(&aside))?;
    }
    if let Err(error) = build(&aside) {
        // What is left of it says by its name that it is unfinished.
        let _ = fs::remove_dir_all(&aside);
        return Err(error);
    }
    fs::rename(&aside, data_dir).map_err(failed(data_dir))?;
    let parent = data_dir.parent().filter(|p| !p.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    fs::File::open(parent).and_then(|parent| parent.sync_all()).map_err(failed(parent))?;
    Ok(())
}

fn check_members(options: &RestoreOptions) -> Result<(), RestoreError> {
    let Some(urls) = options.initial_cluster.get(&options.name) else {
        return Err(RestoreError::NameNotInCluster(options.name.clone()));
    };
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort();
        urls
    };
    if sorted(urls) != sorted(&options.initial_advertise_peer_urls) {
        return Err(RestoreError::PeerUrlsDiffer {
            name: options.name.clone(),
            found: urls.join(","),
            advertised: options.initial_advertise_peer_urls.join(","),
        });
    }
    if options.bump_revision < 0 {
        return Err(RestoreError::Bump(options.bump_revision));
    }
    Ok(())
}

/// The cluster id and member ids of a cluster that is restored from a snapshot. All members compute the same ids if they restore the same
/// file with the same flags, and different ids otherwise.
struct NewIds {
    cluster: u64,
    members: BTreeMap<String, u64>,
}

impl NewIds {
    fn of(options: &RestoreOptions, old_cluster: u64, state_hash: u32) -> Self {
        let hash = |what: &str, parts: &[&[u8]]| {
            let mut sum = Sha256::new();
            for part in [what.as_bytes(), options.initial_cluster_token.as_bytes()].iter().chain(parts) {
                sum.update((part.len() as u64).to_le_bytes());
                sum.update(part);
            }
            let sum: [u8; 32] = sum.finalize().into();
            u64::from_le_bytes(sum[..8].try_into().expect("eight bytes")).max(1)
        };
        let old = old_cluster.to_le_bytes();
        let state = state_hash.to_le_bytes();
        let members = options.initial_cluster.iter().map(|(name, urls)| {
            let mut urls = urls.clone();
            urls.sort();
            let urls = urls.join(",");
            let id = hash("member", &[&old, &state, name.as_bytes(), urls.as_bytes()]);
            (name.clone(), id)
        });
        let members: BTreeMap<_, _> = members.collect();
        let ids: Vec<u8> = members.values().flat_map(|id| id.to_le_bytes()).collect();
        Self { cluster: hash("cluster", &[&old, &state, &ids]), members }
    }
}

fn build(
    path: &Path,
    aside: &Path,
    options: &RestoreOptions,
    ids: &NewIds,
    fill: impl FnOnce(&mut Loader) -> Result<(), RestoreError>,
) -> Result<(), RestoreError> {
    let own = ids.members[&options.name];
    let data_dir = DataDir::open(aside, None, || (ids.cluster, own))?;
    let cache = limits::BLOCK_CACHE_BYTES;
    let (engine, summary) = snapshot::load(path, options.skip_hash_check, &data_dir.state(), cache)?;
    let mut writes = WriteSet::default();
    let predecessor = Predecessor {
        cluster_id: summary.header.cluster_id,
        members: list_members(summary.header.membership.membership()),
    };
    predecessor.save(&mut writes);
    let applied = log_id(summary.header.term, summary.header.index);
    let mut loader = Loader::new(engine, data_dir)?;
    fill(&mut loader)?;
    loader.finish(writes, applied, options, ids)
}

/// Writes the new cluster's members and revision into the restored state, and creates this member's log.
fn init_new_cluster(
    engine: &Engine,
    mut writes: WriteSet,
    applied: LogId,
    data_dir: &DataDir,
    options: &RestoreOptions,
    ids: &NewIds,
) -> Result<(), RestoreError> {
    let members = options.initial_cluster.iter().map(|(name, urls)| {
        let info = MemberInfo { name: name.clone(), peer_urls: urls.clone(), ..Default::default() };
        (ids.members[name], info)
    });
    let mut mvcc = Mvcc::load(engine)?;
    data_dir.prepare_for(&mvcc.auth)?;
    mvcc.horizon.revision =
        mvcc.horizon.revision.checked_add(options.bump_revision).ok_or(RestoreError::Bump(options.bump_revision))?;
    if options.mark_compacted {
        mvcc.horizon.compacted = mvcc.horizon.revision;
    }
    mvcc.save(&mut writes);
    adopt_members(engine, &mut writes, applied, members.collect())?;
    LogStorage::bootstrap(&data_dir.log(), ids.members[&options.name], applied, applied.leader_id.term)?;
    Ok(())
}

/// Replaces the membership in the restored state with the `members` of the new cluster, and flushes the state to disk.
fn adopt_members(
    engine: &Engine,
    writes: &mut WriteSet,
    applied: LogId,
    members: BTreeMap<u64, MemberInfo>,
) -> Result<(), EngineError> {
    let voters = members.keys().copied().collect();
    let membership = Membership::new(vec![voters], members).map_err(|error| EngineError::Io(error.to_string()))?;
    save_applied(writes, applied, &StoredMembership::new(Some(applied), membership));
    // They are of members that are no more.
    alarm::clear(engine, writes)?;
    // The new cluster may have a smaller quota, and then needs an allowance.
    usage::clear(writes);
    engine.commit(writes)?;
    engine.flush()
}
