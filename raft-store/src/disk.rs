//! Tracks a store member's disk: whether it is low on bytes or inodes, and which other members' disks are low. It also decides what a write
//! does when the disk is full (docs/adr/0062).
//!
//! None of this is replicated, so the code that applies Raft log entries must not depend on it. This module must not know Raft.

mod reserve;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::data_dir::DataDir;
use crate::limits;
use reserve::Reserve;
pub use reserve::{Amount, reserved_files};

/// The disk space for those files of a start that cannot be made out of reserved files.
const FOR_START: Amount = Amount::new(4 << 20, 32);
/// The disk space that is needed to create a small log segment.
pub const FOR_LOG: Amount = Amount::new(2 << 20, 4);
/// The free disk space that is needed to flush the Raft state machine's database to disk.
pub const FOR_STATE: Amount = Amount::new(16 << 20, 16);
/// The amount of the member's reserved disk space that is freed at a time, so that other programs can write to a full disk. It is small,
/// because the program that is filling the disk may use up the freed space.
const FOR_OTHERS: Amount = Amount::new(128 << 10, 4);
/// The part of the reserved disk space that a running member never uses, so that the member has enough space for its next start.
const RESERVED_FOR_STARTS: Amount = Amount::new(8 << 20, 64);
/// The part of the reserved disk space that is never released to other programs.
const RESERVED_FOR_STORE: Amount = Amount::new(24 << 20, 128);
/// The retry delay after a write found the disk full.
const RETRY: Duration = Duration::from_millis(200);
/// The interval between releases of reserved disk space. RocksDB checks for free space every 5 s, and only after that check is it known
/// whether a release was enough.
const RELEASE_EVERY: Duration = Duration::from_secs(6);

/// How long a member keeps reporting that it lacked the disk space to receive the leader's snapshot. The leader retries sending the
/// snapshot at much shorter intervals, so a lasting shortage is reported without gaps.
const SHORTAGE_HOLDS: Duration = Duration::from_secs(30);

/// The disk of one member, as it was last measured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskStatus {
    pub free_bytes: u64,
    /// The number of free inodes, or `u64::MAX` on a file system without a limit.
    pub free_inodes: u64,
    /// The number of bytes that must be free before a disk that is low on space stops counting as low.
    pub enough_bytes: u64,
    /// The number of inodes that must be free before a disk that is low on space stops counting as low.
    pub enough_inodes: u64,
    /// Whether the disk has too few free bytes or inodes, or a write is waiting for space.
    pub is_low: bool,
    /// Whether all members reject the writes that need space, because too many voters have low disks. This member's need not be one of them.
    pub blocks_writes: bool,
    /// Whether a write has found the disk full and is waiting for space. Meanwhile the member applies no Raft log entries.
    pub is_waiting: bool,
    /// The time since the disk was last measured.
    pub age: Duration,
    /// For how long a sync of the log has been unfinished, once that is more than [`limits::DISK_HUNG_AFTER`].
    pub hung: Option<Duration>,
}

/// A message in which a member tells the others whether its disk is low on space, and whether it has decided that writes stop. The leader
/// decides that; beside version 0.7, members with a low disk do too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskNotice {
    pub is_low: bool,
    pub blocks_writes: bool,
}

pub struct Disk {
    path: PathBuf,
    member: u64,
    /// The amount of free space below which the disk counts as low. If its number of bytes is 0, the disk is not measured.
    threshold: Amount,
    reserve: Reserve,
    known: Mutex<DiskState>,
    /// Whether a notice in `known` says that writes stop. It is cached here because every write checks it.
    refuses_writes: AtomicBool,
    /// The number of writes that are waiting for space.
    waiting: AtomicUsize,
    closed: AtomicBool,
    /// The start time of the log write that is in progress.
    syncing_since: Mutex<Option<Instant>>,
    /// The number of bytes of disk space that this member lacked for receiving the leader's state, and when that shortage was detected.
    shortage: Mutex<Option<(u64, Instant)>>,
}

struct DiskState {
    free: Amount,
    measured: Instant,
    own: DiskNotice,
    /// The notices of other members, keyed by member id. Each is stored with the time when it arrived.
    notices: BTreeMap<u64, (DiskNotice, Instant)>,
    shared_until: Instant,
}

impl DiskState {
    fn members(&self, own: u64, such: impl Fn(&DiskNotice) -> bool) -> BTreeSet<u64> {
        let others = self.notices.iter().map(|(id, (notice, _))| (*id, notice));
        let all = others.chain([(own, &self.own)]);
        all.filter(|(_, notice)| such(notice)).map(|(id, _)| id).collect()
    }
}

/// If the disk is full, releases some of the reserved disk space of the store in `data_dir`, for a program that writes its own files before
/// it opens the store.
pub fn release_reserve_for_start(data_dir: &Path) {
    if let Some(reserve) = Reserve::find(data_dir) {
        // Many starts must not give the whole reserve to a program that is filling the disk.
        reserve.release_if_needed(FOR_START, RESERVED_FOR_STORE);
        reserve.release_if_needed(FOR_OTHERS, Amount::NONE);
    }
}

/// If the disk is full, releases reserved space for a start for which the reserved files are not enough.
pub fn release_last_reserve(data_dir: &Path) {
    if let Some(reserve) = Reserve::find(data_dir) {
        reserve.release_if_needed(FOR_START, Amount::NONE);
    }
}

/// An error of a write, which may have failed for lack of space.
pub trait WriteError: Display {
    fn is_disk_full(&self) -> bool;
}

/// The `errno` values with which a file system reports that it is full, or that the quota of a user or directory is used up.
pub const DISK_FULL_ERRORS: [i32; 2] = [libc::ENOSPC, libc::EDQUOT];

impl WriteError for io::Error {
    fn is_disk_full(&self) -> bool {
        let mut kinds = DISK_FULL_ERRORS.into_iter().map(Self::from_raw_os_error);
        kinds.any(|full| full.kind() == self.kind())
    }
}

impl Disk {
    pub fn new(data_dir: &DataDir, low_below_bytes: u64) -> Self {
        let now = Instant::now();
        Self {
            path: data_dir.path().to_owned(),
            member: data_dir.identity.member_id,
            threshold: Amount::new(low_below_bytes, limits::DISK_RESERVE_INODES),
            reserve: Reserve::new(data_dir.path(), &data_dir.log()),
            known: Mutex::new(DiskState {
                free: Amount::new(u64::MAX, u64::MAX),
                measured: now,
                own: DiskNotice::default(),
                notices: BTreeMap::new(),
                shared_until: now,
            }),
            refuses_writes: AtomicBool::new(false),
            waiting: AtomicUsize::new(0),
            closed: AtomicBool::new(false),
            syncing_since: Mutex::default(),
            shortage: Mutex::default(),
        }
    }

    /// Returns the free space at which a low disk recovers. It is above the threshold, so that the state does not flap.
    pub fn enough(&self) -> Amount {
        Amount::new(self.threshold.bytes / 4 * 5, self.threshold.inodes / 4 * 5)
    }

    /// Measures the free disk space, and returns whether it is low. If it is not, the reserved space is refilled. If it is, a part of the
    /// reserve may be released for other programs.
    pub fn measure(&self) -> bool {
        let (was_low, shared_until) = {
            let known = self.known.lock();
            (known.own.is_low, known.shared_until)
        };
        if self.threshold.bytes == 0 {
            self.known.lock().measured = Instant::now();
            return false;
        }
        let free = match Amount::free(&self.path) {
            Ok(free) => free,
            Err(error) => {
                tracing::warn!(%error, "failed to measure free disk space");
                return was_low;
            }
        };
        let enough = self.enough();
        let is_low = self.is_waiting() || !free.covers(if was_low { enough } else { self.threshold });
        if !is_low {
            self.reserve.fill(free.minus(enough));
        } else if Instant::now() < shared_until {
            self.reserve.release_if_needed(FOR_OTHERS, RESERVED_FOR_STORE);
        }
        match (was_low, is_low) {
            (false, true) => tracing::error!(free.bytes, free.inodes, "the disk is nearly full"),
            (true, false) => tracing::info!(free.bytes, free.inodes, "the disk has space again"),
            _ => {}
        }
        let mut known = self.known.lock();
        (known.free, known.measured, known.own.is_low) = (free, Instant::now(), is_low);
        is_low
    }

    /// Records whether this member has decided that writes stop, and discards other members' expired notices. Returns this member's own
    /// notice, which is to be sent to the others.
    pub fn set_blocks_writes(&self, blocks_writes: bool) -> DiskNotice {
        let mut known = self.known.lock();
        known.own.blocks_writes = blocks_writes;
        self.review(&mut known);
        known.own
    }

    /// Records another member's notice.
    pub fn note(&self, member: u64, notice: DiskNotice) {
        let mut known = self.known.lock();
        known.notices.insert(member, (notice, Instant::now()));
        self.review(&mut known);
    }

    fn review(&self, known: &mut DiskState) {
        let holds = |came: &Instant| came.elapsed() < limits::DISK_NOTICE_HOLDS;
        known.notices.retain(|_, (_, came)| holds(came));
        let blocking = known.members(self.member, |notice| notice.blocks_writes);
        self.refuses_writes.store(!blocking.is_empty(), Ordering::Relaxed);
    }

    /// Returns whether writes that need disk space are currently rejected, because too many disks are low. Writes that may use
    /// the store's reserved disk space are exempt.
    pub fn refuses_writes(&self) -> bool {
        self.refuses_writes.load(Ordering::Relaxed)
    }

    /// Returns the ids of the members, including this one, whose last notice satisfies the predicate `such`.
    pub fn members(&self, such: impl Fn(&DiskNotice) -> bool) -> BTreeSet<u64> {
        self.known.lock().members(self.member, such)
    }

    /// While writes stop, returns the members whose disks are low. If their notices do not reach this member, it names the one that has
    /// stopped the writes, which knows them.
    pub fn blocking_members(&self) -> BTreeSet<u64> {
        let deciding = self.members(|notice| notice.blocks_writes);
        let low = self.members(|notice| notice.is_low);
        if deciding.is_empty() || low.is_empty() { deciding } else { low }
    }

    pub fn status(&self) -> DiskStatus {
        let known = self.known.lock();
        DiskStatus {
            free_bytes: known.free.bytes,
            free_inodes: known.free.inodes,
            enough_bytes: self.enough().bytes,
            enough_inodes: self.enough().inodes,
            is_low: known.own.is_low,
            blocks_writes: self.refuses_writes(),
            is_waiting: self.is_waiting(),
            age: known.measured.elapsed(),
            hung: self.hung(),
        }
    }

    /// Returns whether the disk has `bytes` free bytes, and enough free inodes for a flush of the state, without counting the member's
    /// reserved space.
    pub fn has_space_for(&self, bytes: u64) -> bool {
        let needed = Amount::new(bytes, FOR_STATE.inodes);
        self.threshold.bytes == 0 || Amount::free(&self.path).map_or(true, |free| free.covers(needed))
    }

    /// Returns whether `bytes` of a copy of the leader's state fit on the disk without making it low. A lack of space is logged, and
    /// reported by [`Self::missing_bytes`].
    pub fn require_space(&self, bytes: u64) -> bool {
        let bytes = bytes.saturating_add(self.enough().bytes);
        if self.has_space_for(bytes) {
            *self.shortage.lock() = None;
            return true;
        }
        let free = Amount::free(&self.path).map_or(0, |free| free.bytes);
        let missing = bytes.saturating_sub(free).max(1);
        if self.missing_bytes() == 0 {
            tracing::error!(
                path = %self.path.display(),
                "this member waits for disk space to take the leader's state: free at least {} MiB more",
                missing.div_ceil(1 << 20)
            );
        }
        *self.shortage.lock() = Some((missing, Instant::now()));
        false
    }

    /// Returns how many more bytes of free disk space a recent call to [`Self::require_space`] needed, or 0 if there was no recent
    /// shortage.
    pub fn missing_bytes(&self) -> u64 {
        let lately = self.shortage.lock().filter(|(_, at)| at.elapsed() < SHORTAGE_HOLDS);
        lately.map_or(0, |(bytes, _)| bytes)
    }

    /// For the next `duration`, makes the store release a small part of its reserved disk space to other programs whenever the disk is
    /// full.
    pub fn share_reserve(&self, duration: Duration) {
        self.known.lock().shared_until = Instant::now() + duration;
    }

    /// Records that a write and sync of the log begins, or has ended.
    pub fn set_syncing(&self, syncing: bool) {
        *self.syncing_since.lock() = syncing.then(Instant::now);
    }

    /// Returns how long the disk has been hung, if it is. A full disk does not count as hung.
    pub fn hung(&self) -> Option<Duration> {
        let unfinished = self.syncing_since.lock().as_ref()?.elapsed();
        (unfinished > limits::DISK_HUNG_AFTER && !self.is_waiting()).then_some(unfinished)
    }

    /// Returns whether a write does not finish, because the disk hangs or is full.
    pub fn is_stuck(&self) -> bool {
        self.is_waiting() || self.hung().is_some()
    }

    pub fn is_waiting(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Stops writes from waiting for space, because the member is shutting down.
    pub fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Retries `write` for as long as it fails because the disk is full. It releases the amount `needed` from the disk reserve to make room
    /// for the write.
    pub async fn retry<T, E: WriteError, F: Future<Output = Result<T, E>>>(
        &self,
        needed: Amount,
        mut write: impl FnMut() -> F,
    ) -> Result<T, E> {
        let mut wait = Wait::new(self, needed);
        loop {
            match write().await {
                Err(error) if wait.goes_on_after(&error) => {}
                outcome => return outcome,
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Retries a write like [`Self::retry`], but blocks the calling thread.
    pub fn retry_blocking<T, E: WriteError>(
        &self,
        needed: Amount,
        mut write: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        let mut wait = Wait::new(self, needed);
        loop {
            match write() {
                Err(error) if wait.goes_on_after(&error) => std::thread::park_timeout(RETRY),
                outcome => return outcome,
            }
        }
    }
}

/// The state of one write that is waiting for disk space.
struct Wait<'a> {
    disk: &'a Disk,
    needed: Amount,
    /// The time at which a part of the store's reserved disk space was last freed so that this write could be retried, or `None` if the
    /// write has not failed yet.
    released: Option<std::time::Instant>,
}

impl<'a> Wait<'a> {
    fn new(disk: &'a Disk, needed: Amount) -> Self {
        Self { disk, needed, released: None }
    }

    fn goes_on_after(&mut self, error: &dyn WriteError) -> bool {
        if !error.is_disk_full() || self.disk.is_closed() {
            return false;
        }
        if self.released.is_none() {
            tracing::warn!(%error, "the disk is full: waiting for space");
            self.disk.waiting.fetch_add(1, Ordering::Relaxed);
        }
        if self.released.is_none_or(|at| at.elapsed() >= RELEASE_EVERY) {
            self.disk.reserve.release(self.needed, RESERVED_FOR_STARTS);
            self.released = Some(std::time::Instant::now());
        }
        true
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        if self.released.is_some() {
            self.disk.waiting.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
