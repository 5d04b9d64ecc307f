//! The data directory: which member owns it, its format version, and the lock that keeps other processes out.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/storage/datadir`.

#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rand::Rng;
use serde::{Deserialize, Serialize};

use crate::config::OpenError;
use crate::mvcc::auth::{AUTH_FORMAT, AuthRows};
use crate::mvcc::engine::EngineError;

/// The data directory's format version for a store that never had users or roles.
const FORMAT: u32 = 1;
/// The data directory format version that also allows compressed records in the log, and state rows that refer to a large value instead of
/// holding a copy (ADR 0151).
pub const COMPACT_FORMAT: u32 = 3;
const IDENTITY: &str = "store.json";
const IDENTITY_NEW: &str = "store.json.new";
const LOCK: &str = "LOCK";
const LOG: &str = "log";
const STATE: &str = "state";
const SNAPSHOTS: &str = "snap";
/// The name of the marker file that exists while a repair is unfinished. Older versions reject a data directory that contains this file, so
/// they cannot vote with the partly repaired data.
pub const REPAIR: &str = "repair.json";
/// The subdirectory of the data directory that holds the data that repairs have replaced, and the list of repairs. It is named `lost+found`
/// because that is the only extra entry that all older versions of Xebec ignore in a data directory.
pub const LOST_AND_FOUND: &str = "lost+found";
/// The name of the ballast file, which only reserves disk space.
pub const BALLAST: &str = "ballast";

/// The member's identity, and which of its log and state directories are current. It is one file that is replaced atomically, so that a
/// state installed from a snapshot, or a restored cluster, is either complete or absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    pub format: u32,
    pub cluster_id: u64,
    pub member_id: u64,
    /// A random number that is chosen when a data directory is created. It distinguishes two data directories that have the same cluster id
    /// and member id.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub incarnation: u64,
    /// Whether the member was added to an existing cluster. If so, it must never bootstrap a new cluster with its cluster id and member id.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
    /// The number of times that the state database has been replaced. The database is in the directory `state` while this is 0, and in
    /// `state.N` when it is N.
    #[serde(default, skip_serializing_if = "is_zero")]
    state_generation: u64,
    /// The number of times N that the log was replaced. The log is in `log` at first, and then in `log.N`.
    #[serde(default, skip_serializing_if = "is_zero")]
    log_generation: u64,
}

impl Identity {
    /// Returns this identity with its counts of log and state replacements reset to 0. It then describes a data directory whose
    /// subdirectories are named `log` and `state`, and not `log.N` and `state.N`.
    pub fn without_generations(self) -> Self {
        Self { state_generation: 0, log_generation: 0, ..self }
    }

    pub fn new(cluster_id: u64, member_id: u64) -> Self {
        Self {
            format: FORMAT,
            cluster_id,
            member_id,
            incarnation: rand::rng().random_range(1..u64::MAX),
            joined: false,
            state_generation: 0,
            log_generation: 0,
        }
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A data directory that this process has locked. The lock is released when it and every result of [`DataDir::lock`] are dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// The member's identity at the time when the directory was opened.
    pub identity: Identity,
    current: Mutex<Identity>,
    lock: Arc<File>,
}

impl DataDir {
    /// Locks and opens the data directory. If the directory is empty, it is initialized with the cluster id and the member id that
    /// `new_identity` returns.
    pub fn open(
        path: &Path,
        expected_cluster_id: Option<u64>,
        new_identity: impl FnOnce() -> (u64, u64),
    ) -> Result<Self, OpenError> {
        let founder = || {
            let (cluster_id, member_id) = new_identity();
            Identity::new(cluster_id, member_id)
        };
        Self::open_as(path, expected_cluster_id, founder)
    }

    /// Locks and opens the data directory like [`DataDir::open`]. The difference is that, for an empty directory, `new_identity` returns a
    /// whole `Identity` and not just the cluster id and the member id.
    pub fn open_as(
        path: &Path,
        expected_cluster_id: Option<u64>,
        new_identity: impl FnOnce() -> Identity,
    ) -> Result<Self, OpenError> {
        let failed = |source| OpenError::DataDir { path: path.to_owned(), source };
        // For its owner only, as etcd makes it; one that is there keeps its mode.
        create(path).map_err(failed)?;
        check_entries(path)?;
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(path.join(LOCK)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(OpenError::Locked { path: path.to_owned() });
            }
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
        let identity = match read_identity(path)? {
            Some(identity) => identity,
            None => {
                let identity = new_identity();
                // First, so that an identity without a log always means that the log is lost.
                crate::log::create_empty(&path.join(LOG)).map_err(failed)?;
                write_identity(path, &identity).map_err(failed)?;
                identity
            }
        };
        if let Some(expected) = expected_cluster_id
            && expected != identity.cluster_id
        {
            return Err(OpenError::OtherCluster { path: path.to_owned(), found: identity.cluster_id, expected });
        }
        Ok(Self { path: path.to_owned(), identity, current: Mutex::new(identity), lock: Arc::new(lock) })
    }

    /// Opens the directory only if it holds a member's data.
    pub fn open_existing(path: &Path) -> Result<Option<Self>, OpenError> {
        if read_identity(path)?.is_none() {
            return Ok(None);
        }
        Self::open(path, None, || unreachable!("the identity is there")).map(Some)
    }

    /// Removes the log and state directories that have been replaced, or that were prepared as replacements but never used. Call it only
    /// after the current data has been verified.
    pub fn sweep(&self) -> Result<(), OpenError> {
        let identity = *self.current.lock();
        sweep(&self.path, &identity).map_err(|source| OpenError::DataDir { path: self.path.clone(), source })
    }

    /// Returns whether the directory `path` holds a member's data, which its identity file shows.
    pub fn has_identity(path: &Path) -> bool {
        identity_file(path).exists()
    }

    /// Returns the locked file. The directory stays locked for as long as anybody holds it.
    pub fn lock(&self) -> Arc<File> {
        self.lock.clone()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn log(&self) -> PathBuf {
        generation(&self.path, LOG, self.current.lock().log_generation)
    }

    pub fn state(&self) -> PathBuf {
        generation(&self.path, STATE, self.current.lock().state_generation)
    }

    /// Returns the directory in which snapshots from other members are received.
    pub fn snapshots(&self) -> PathBuf {
        self.path.join(SNAPSHOTS)
    }

    /// Returns the path of the Raft log within the data directory `path`, without opening the data directory.
    pub fn log_in(path: &Path) -> Option<PathBuf> {
        let identity = read_identity(path).ok()??;
        Some(generation(path, LOG, identity.log_generation))
    }

    /// Returns the directory path for the next state database, which may later replace the current one. The path does not exist yet.
    pub fn next_state(&self) -> io::Result<PathBuf> {
        absent(generation(&self.path, STATE, self.current.lock().state_generation + 1))
    }

    /// Returns a path that does not exist yet, for the directory of a log that may replace the current one.
    pub fn next_log(&self) -> io::Result<PathBuf> {
        absent(generation(&self.path, LOG, self.current.lock().log_generation + 1))
    }

    /// Switches this member to the state in [`DataDir::next_state`], which must be durable. After an error, either the old state is still
    /// current or it is unknown which one is, so the process must not continue.
    pub fn adopt_state(&self) -> io::Result<()> {
        let mut current = self.current.lock();
        let mut next = *current;
        next.state_generation += 1;
        write_identity(&self.path, &next)?;
        *current = next;
        Ok(())
    }

    /// Records that the member has joined a cluster, so that it never creates one, even with an empty log.
    pub fn mark_joined(&self) -> io::Result<()> {
        let mut current = self.current.lock();
        if !current.joined {
            let next = Identity { joined: true, ..*current };
            write_identity(&self.path, &next)?;
            *current = next;
        }
        Ok(())
    }

    /// Rewrites the identity file if it was deleted, and returns whether it was.
    pub fn restore_identity(&self) -> io::Result<bool> {
        if self.path.join(IDENTITY).try_exists()? {
            return Ok(false);
        }
        write_identity(&self.path, &self.current.lock()).map(|()| true)
    }

    /// Returns whether the files of the open state database have been deleted from the disk. RocksDB does not notice that before its next
    /// flush.
    pub fn state_is_deleted(&self) -> bool {
        let state = self.state();
        // A snapshot may replace the state meanwhile.
        matches!(state.join("CURRENT").try_exists(), Ok(false)) && state == self.state()
    }

    /// Writes `content` as JSON to `file` in the data directory. The file is replaced atomically and durably.
    pub fn write(&self, file: &Path, content: &impl Serialize) -> io::Result<()> {
        let _temporary_file = self.current.lock();
        write_json(&self.path, file, content)
    }

    /// Raises the data directory's format version if `auth` contains users or roles and the directory's format does not support them yet.
    /// Call it before they are stored.
    pub fn prepare_for(&self, auth: &AuthRows) -> Result<(), EngineError> {
        let mut current = self.current.lock();
        if auth.version > 0 && current.format < AUTH_FORMAT {
            let next = Identity { format: AUTH_FORMAT, ..*current };
            write_identity(&self.path, &next).map_err(EngineError::from)?;
            *current = next;
        }
        Ok(())
    }

    /// Returns the version number of the data directory's on-disk format. It may have been upgraded since the directory was opened.
    pub fn format(&self) -> u32 {
        self.current.lock().format
    }

    pub fn is_compact(&self) -> bool {
        self.format() == COMPACT_FORMAT
    }

    /// Durably upgrades the data directory's format version to [`COMPACT_FORMAT`], which allows compressed log records. The existing Raft
    /// log and state database stay valid as they are.
    pub fn make_compact(&self) -> io::Result<()> {
        let mut current = self.current.lock();
        let next = Identity { format: COMPACT_FORMAT, ..*current };
        write_identity(&self.path, &next)?;
        *current = next;
        Ok(())
    }

    /// Gives the data directory the cluster id and member id of `new`, and switches it to the state in [`DataDir::next_state`] and the log
    /// in [`DataDir::next_log`]. Both must be durable. Call it while neither is open, and open the data directory again afterwards.
    pub fn adopt_identity(self, new: Identity) -> io::Result<()> {
        let mut next = *self.current.lock();
        next.cluster_id = new.cluster_id;
        next.member_id = new.member_id;
        next.incarnation = new.incarnation;
        next.state_generation += 1;
        next.log_generation += 1;
        write_identity(&self.path, &next)
    }

    /// Syncs the directory, so that its subdirectories are durable. If a subdirectory is lost, so are its files, however often they were
    /// synced.
    pub fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

/// Returns the file whose presence means that the directory `path` holds a member's data.
pub fn identity_file(path: &Path) -> PathBuf {
    path.join(IDENTITY)
}

/// Creates the directory and its parents durably, so that they survive a power loss.
fn create(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let new: Vec<&Path> = path.ancestors().take_while(|path| !path.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    // Where there is no identity yet, a start that was cut short may have made the last of them without coming this far.
    let unsure = (!DataDir::has_identity(&path)).then_some(path.as_path());
    for parent in new.into_iter().chain(unsure).filter_map(Path::parent) {
        match File::open(parent) {
            Ok(parent) => parent.sync_all()?,
            // It was not made by this program.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn generation(path: &Path, name: &str, generation: u64) -> PathBuf {
    match generation {
        0 => path.join(name),
        _ => path.join(format!("{name}.{generation}")),
    }
}

/// Parses the directory entry `entry` as `name` or `name.N`, and returns the generation: 0 or N. Returns `None` for any other entry.
fn parse_generation(entry: &str, name: &str) -> Option<u64> {
    match entry.strip_prefix(name)? {
        "" => Some(0),
        rest => rest.strip_prefix('.')?.parse().ok(),
    }
}

fn absent(path: PathBuf) -> io::Result<PathBuf> {
    match fs::remove_dir_all(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(path),
    }
}

fn sweep(path: &Path, identity: &Identity) -> io::Result<()> {
    absent(path.join(SNAPSHOTS))?;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        for (part, current) in [(STATE, identity.state_generation), (LOG, identity.log_generation)] {
            if parse_generation(&name, part).is_none_or(|generation| generation == current) {
                continue;
            }
            if generation(path, part, current).exists() {
                // The store prepares only the next generation. A higher number is somebody's copy, such as one named by its date.
                if parse_generation(&name, part) <= Some(current + 1) {
                    absent(entry.path())?;
                }
            } else {
                // The identity may be damaged or from a backup, and this the only data.
                fs::create_dir_all(path.join(LOST_AND_FOUND))?;
                let aside = absent(path.join(LOST_AND_FOUND).join(&name))?;
                fs::rename(entry.path(), &aside)?;
                tracing::warn!(to = %aside.display(), "moved a directory aside that {IDENTITY} does not name");
            }
        }
    }
    Ok(())
}

/// Fails if the directory `path` holds no store, but has an entry that does not belong to one. The check runs before anything is written
/// into the directory. Beside a store, such an entry only gets a warning, as in etcd: the format number alone keeps older programs out.
fn check_entries(path: &Path) -> Result<(), OpenError> {
    let failed = |source| OpenError::DataDir { path: path.to_owned(), source };
    for entry in fs::read_dir(path).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
        let known = [IDENTITY, IDENTITY_NEW, LOCK, SNAPSHOTS, BALLAST, REPAIR, LOST_AND_FOUND].contains(&name.as_str());
        let part = [LOG, STATE].iter().any(|part| parse_generation(&name, part).is_some());
        if known || part {
            continue;
        }
        if !DataDir::has_identity(path) {
            return Err(OpenError::NotAStore { path: path.to_owned(), entry: name });
        }
        tracing::warn!(path = %path.join(name).display(), "ignoring a file in the data directory that does not belong to the store");
    }
    Ok(())
}

/// Returns the name of a subdirectory of `path` that holds a member's data: a log directory that has been used, or a state directory.
/// Returns `None` if there is none.
fn parts(path: &Path) -> io::Result<Option<String>> {
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is = |part| parse_generation(&name, part).is_some();
        if (is(LOG) && !crate::log::is_unused(&path.join(&name))) || is(STATE) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// The id of the cluster that the data directory `path` belongs to, without opening it. None if that cannot be read.
pub fn cluster_id_in(path: &Path) -> Option<u64> {
    Some(read_identity(path).ok()??.cluster_id)
}

fn read_identity(path: &Path) -> Result<Option<Identity>, OpenError> {
    let raw = match fs::read(path.join(IDENTITY)) {
        Ok(raw) => raw,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Without its identity, what is there must not be taken for a new member's.
            return match parts(path).map_err(|source| OpenError::DataDir { path: path.to_owned(), source })? {
                Some(entry) => Err(OpenError::NotAStore { path: path.to_owned(), entry }),
                None => Ok(None),
            };
        }
        Err(source) => {
            return Err(OpenError::DataDir { path: path.to_owned(), source });
        }
    };
    let identity = decode_identity(&raw).map_err(|found| OpenError::Format {
        path: path.to_owned(),
        found: found.to_string(),
        supported: COMPACT_FORMAT,
    })?;
    Ok(Some(identity))
}

/// The error for a data directory whose identity file has a format that this version cannot read.
#[derive(Debug, thiserror::Error)]
pub enum UnsupportedFormat {
    #[error("unreadable")]
    NotJson(#[source] serde_json::Error),
    #[error("unknown")]
    Missing,
    #[error("{0}")]
    Other(u64),
    #[error(transparent)]
    Malformed(serde_json::Error),
}

/// Decodes the identity file.
pub fn decode_identity(raw: &[u8]) -> Result<Identity, UnsupportedFormat> {
    let value: serde_json::Value = serde_json::from_slice(raw).map_err(UnsupportedFormat::NotJson)?;
    let format = value.get("format").and_then(serde_json::Value::as_u64);
    if ![FORMAT, AUTH_FORMAT, COMPACT_FORMAT].map(|known| Some(u64::from(known))).contains(&format) {
        return Err(format.map_or(UnsupportedFormat::Missing, UnsupportedFormat::Other));
    }
    serde_json::from_value(value).map_err(UnsupportedFormat::Malformed)
}

fn write_identity(path: &Path, identity: &Identity) -> io::Result<()> {
    write_json(path, &path.join(IDENTITY), identity)
}

fn write_json(path: &Path, to: &Path, content: &impl Serialize) -> io::Result<()> {
    let new = path.join(IDENTITY_NEW);
    let mut file = File::create(&new)?;
    file.write_all(&serde_json::to_vec_pretty(content)?)?;
    file.sync_all()?;
    fs::rename(&new, to)?;
    File::open(to.parent().unwrap_or(path))?.sync_all()
}
