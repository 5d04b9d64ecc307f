//! The only writer of the log: it takes everything that is queued, writes it once, syncs once, and notifies all waiters.
//!
//! It has its own thread. A caller that queues little and has nothing else to do meanwhile may flush inline instead
//! ([`Shared::flush_here`]). That saves two thread switches, which are most of a single write's latency apart from the disk.
//!
//! A failed write or sync ends the process: after a failed `fsync` the content of the disk is unknown, so it is never retried. Only the
//! creation of a segment is retried, for as long as the disk is full.

mod simulated;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use openraft::storage::IOFlushed;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{oneshot, watch};

use super::appender::{Appender, Blocks};
use super::head::set_head;
use super::record::{Record, compress, finish_header};
use super::segment::{Directory, Segment};
use super::spare::SpareMaker;
use super::state::{Position, State};
use crate::damage::Damage;
use crate::descriptors::open_with_retry;
use crate::disk::{Disk, FOR_LOG};
use crate::fatal::{end_after_write, ends_the_process};
use crate::invariant::invariant;
use crate::limits;
use crate::metrics::Metrics;
use crate::raft::{LogId, TypeConfig, Vote, Votes};
use crate::threads;

/// The queue of log records that wait to be written, in order.
#[derive(Default)]
pub struct Queue {
    bytes: Vec<u8>,
    records: Vec<Queued>,
    waiters: Vec<Waiter>,
    /// Whether a caller is waiting for the queued records, so that they must be written now. Otherwise they are written together with the
    /// next record that a caller waits for.
    due: bool,
    stopping: bool,
}

impl Queue {
    /// Compresses the queued Raft log records, using `buffer` as working memory.
    fn compress(&mut self, buffer: &mut Vec<u8>) {
        let mut at = 0;
        for queued in &mut self.records {
            queued.len = compress(&self.bytes[at..at + queued.plain_len], buffer);
            at += queued.plain_len;
        }
        std::mem::swap(&mut self.bytes, buffer);
        buffer.clear();
        buffer.shrink_to(limits::MAX_BYTES_PER_ENTRY);
    }
}

struct Queued {
    len: usize,
    /// The record's length before it was compressed.
    plain_len: usize,
    effect: Effect,
}

/// How the in-memory state of the Raft log must be updated once a record has been written to disk.
enum Effect {
    None,
    Entry(u64),
    Truncate(Option<LogId>),
    Purge(LogId),
    Committed(Option<LogId>),
    Vote(Vote),
}

/// A callback or channel that is notified once all Raft log records that were queued before it are durable.
pub enum Waiter {
    Append(IOFlushed<TypeConfig>),
    Other(oneshot::Sender<()>),
}

impl Waiter {
    fn complete(self) {
        match self {
            Waiter::Append(callback) => callback.io_completed(Ok(())),
            // Whoever asked may have gone.
            Waiter::Other(sender) => drop(sender.send(())),
        }
    }
}

/// The state of the Raft log that is shared between the callers that use the log and the flusher, which writes its records to disk.
pub struct Shared {
    pub state: Mutex<State>,
    queue: Mutex<Queue>,
    wake: Condvar,
    /// Wakes the flusher in a simulation, where it is a task instead of a thread.
    simulated_wake: tokio::sync::Notify,
    /// The state of the flusher, which writes the Raft log to disk. Lock it before the queue of log records, so that batches of records are
    /// written in the order in which they were queued.
    pub(super) writer: Mutex<Option<Flusher>>,
    /// The highest Raft commit index that this process has written to the log and synced to disk.
    pub(super) durable_commit: AtomicU64,
    /// Whether records are compressed, which the data directory's format must allow.
    pub(super) compresses: AtomicBool,
    member: u64,
    /// The newest Raft vote that has been written to disk.
    written_vote: watch::Sender<Option<Vote>>,
    /// The moving average of the duration of a sync, or the duration of the last sync if that was longer, in microseconds.
    sync_micros: AtomicU64,
    /// Notified when enough segments have piled up that the state should be flushed and the log purged.
    checkpoint_due: Arc<tokio::sync::Notify>,
    /// The tracker of free space on this member's disk. It is set once the member is running.
    pub disk: OnceLock<Arc<Disk>>,
    /// The first damage that a read of the log has encountered. It is stored here because openraft does not preserve the type of the errors
    /// that pass through it.
    pub(super) damage: OnceLock<Damage>,
    metrics: Metrics,
}

impl Shared {
    pub fn new(state: State, member: u64, metrics: Metrics, checkpoint_due: Arc<tokio::sync::Notify>) -> Self {
        Self {
            written_vote: watch::Sender::new(state.vote),
            sync_micros: AtomicU64::new(0),
            state: Mutex::new(state),
            queue: Mutex::default(),
            wake: Condvar::new(),
            simulated_wake: tokio::sync::Notify::new(),
            writer: Mutex::new(None),
            durable_commit: AtomicU64::new(0),
            compresses: AtomicBool::new(false),
            member,
            checkpoint_due,
            disk: OnceLock::new(),
            damage: OnceLock::new(),
            metrics,
        }
    }

    /// Queues records for writing, with an optional waiter that is notified for all of them together. Records without a waiter are not
    /// written at once, but together with the next records that have one.
    pub fn enqueue(&self, records: impl Iterator<Item = Record>, waiter: Option<Waiter>) {
        self.queue(records, waiter, false);
    }

    /// Queues records like [`Self::enqueue`], but leaves it to the caller to start the flush, by calling [`Self::flush_here`] or
    /// [`Self::wake`].
    pub fn enqueue_here(&self, records: impl Iterator<Item = Record>, waiter: Waiter) {
        self.queue(records, Some(waiter), true);
    }

    fn queue(&self, records: impl Iterator<Item = Record>, waiter: Option<Waiter>, here: bool) {
        let mut queue = self.queue.lock();
        self.put(&mut queue, records);
        if let Some(waiter) = waiter {
            queue.waiters.push(waiter);
            queue.due = true;
            if !here {
                self.wake();
            }
        }
    }

    fn put(&self, queue: &mut Queue, records: impl Iterator<Item = Record>) {
        // The state changes under the queue's lock, so that both see one order.
        let mut state = self.state.lock();
        for record in records {
            let len = record.encode(&mut queue.bytes);
            let effect = match record {
                Record::Entry(entry) => {
                    let index = entry.log_id.index;
                    invariant(state.last.is_none_or(|last| last.index + 1 == index), "an entry follows the last one");
                    state.append(entry, len);
                    Effect::Entry(index)
                }
                Record::TruncatedAfter(id) => {
                    let committed = state.committed.filter(|committed| Some(*committed) <= state.last);
                    invariant(id.max(state.purged) >= committed, "no committed entry is truncated");
                    state.truncate_after(id);
                    Effect::Truncate(id)
                }
                Record::Purged(id) => {
                    state.purge(id);
                    Effect::Purge(id)
                }
                Record::Vote(vote) => {
                    state.vote = Some(vote);
                    Effect::Vote(vote)
                }
                Record::Committed(id) => {
                    state.committed = id;
                    Effect::Committed(id)
                }
                Record::Opened { .. } | Record::Closed => Effect::None,
            };
            queue.records.push(Queued { len, plain_len: len, effect });
        }
    }

    /// Queues `vote` for writing to the log, unless it is already queued. The vote is durable once it is the value of the returned
    /// receiver. A vote that is not higher than all earlier ones is written only if `must` is set.
    pub fn queue_vote(&self, vote: Vote, must: bool) -> watch::Receiver<Option<Vote>> {
        let written = self.written_vote.subscribe();
        let mut queue = self.queue.lock();
        let newest = self.state.lock().vote;
        let begun = newest == Some(vote);
        let higher = newest.partial_cmp(&Some(vote)) == Some(std::cmp::Ordering::Less);
        if begun || !(must || higher) {
            return written;
        }
        self.put(&mut queue, [Record::Vote(vote)].into_iter());
        queue.due = true;
        drop(queue);
        self.wake();
        written
    }

    /// Writes the queued Raft log records to disk on the calling thread. It leaves them to the flusher thread if the disk is slow or may be
    /// full, or if that thread is already writing.
    pub fn flush_here(&self) {
        if self.disk.get().is_some_and(|disk| disk.refuses_writes()) {
            return self.wake();
        }
        match self.writer.try_lock().as_deref_mut() {
            Some(Some(flusher)) if flusher.sync_time <= limits::LOG_SYNC_FLUSHED_HERE => {
                flusher.flush_queued(self);
            }
            // Another writes, or the flusher's thread has only just started.
            _ => self.wake(),
        }
    }

    /// Wakes the flusher thread, so that it writes the queued Raft log records to disk.
    pub fn wake(&self) {
        if threads::simulated() {
            return self.simulated_wake.notify_one();
        }
        self.wake.notify_one();
    }

    /// Tells the flusher to write the records that are queued and then exit.
    pub fn stop(&self) {
        if threads::simulated() {
            return self.stop_simulated();
        }
        self.queue.lock().stopping = true;
        self.wake.notify_one();
    }

    fn set_syncing(&self, syncing: bool) {
        if let Some(disk) = self.disk.get() {
            disk.set_syncing(syncing);
        }
    }
}

impl Votes for Shared {
    fn promise(&self, vote: Vote) {
        self.queue_vote(vote, false);
    }

    fn sync_time(&self) -> Duration {
        Duration::from_micros(self.sync_micros.load(Ordering::Relaxed))
    }
}

/// The state of the log's only writer: its segments, buffers and last written positions.
pub struct Flusher {
    pub directory: Directory,
    pub active: Option<Appender>,
    /// The write buffer of the active segment.
    pub blocks: Blocks,
    pub spares: SpareMaker,
    pub next_number: u64,
    /// The segments on disk, in ascending order. They stay open, so that a segment that is deleted externally can be written back.
    pub segments: Vec<Segment>,
    /// The segment number that was last written to the head marker, the file whose name records the newest segment.
    pub head: Option<u64>,
    /// The number of a log segment that another program truncated while it was being written. It is remembered because the file's length no
    /// longer reveals the truncation once the segment has been written to its end.
    pub cut_short: Option<u64>,
    /// The Raft log records that the flusher is currently writing. The buffer is reused for the next batch.
    pub batch: Queue,
    /// Working memory for compression.
    pub buffer: Vec<u8>,
    /// The number of uncompressed bytes of log records that have been passed to the compressor since the log's size was last checked.
    pub unchecked_bytes: u64,
    /// The id of the newest entry that the log on disk records as committed. A commit record that is still queued for writing does not
    /// count, because a torn write may damage it together with the entries that it marks as committed.
    pub committed: Option<LogId>,
    /// The recent duration of a sync, as a mean in which later syncs weigh more.
    pub sync_time: Duration,
}

/// Starts the flusher: its thread, or a task in a simulation.
pub fn start(shared: &Arc<Shared>, flusher: Flusher) -> io::Result<Option<JoinHandle<()>>> {
    *shared.writer.lock() = Some(flusher);
    let shared = shared.clone();
    if threads::simulated() {
        tokio::spawn(async move { simulated::run(&shared).await });
        return Ok(None);
    }
    let thread = std::thread::Builder::new().name("log-flusher".to_owned());
    let body = move || {
        // Whoever waits for the log would wait forever.
        ends_the_process("the log's thread", || run(&shared));
    };
    thread.spawn(body).map(Some)
}

/// The main loop of the flusher thread. It writes queued Raft log records to disk until it is told to stop.
fn run(shared: &Shared) {
    loop {
        let stopping = {
            let mut queue = shared.queue.lock();
            while !queue.due && !queue.stopping {
                shared.wake.wait(&mut queue);
            }
            queue.stopping
        };
        let mut writer = shared.writer.lock();
        let flusher = writer.as_mut().expect("put there above");
        flusher.flush_queued(shared);
        if stopping {
            // What was queued before was written; nobody queues any more.
            *writer = None;
            return;
        }
    }
}

impl Flusher {
    /// Writes the queued Raft log records to disk, and notifies the callers that wait for them. Exits the process if the write fails.
    fn flush_queued(&mut self, shared: &Shared) {
        if let Err(error) = self.try_flush_queued(shared) {
            end_after_write("writing the Raft log", &error);
        }
    }

    /// Flushes the queued records like [`Self::flush_queued`], but returns an I/O error to the caller. The log must not be used after an
    /// error.
    pub(super) fn try_flush_queued(&mut self, shared: &Shared) -> io::Result<()> {
        let mut batch = std::mem::take(&mut self.batch);
        {
            let mut queue = shared.queue.lock();
            if queue.bytes.is_empty() {
                self.batch = batch;
                return Ok(());
            }
            std::mem::swap(&mut *queue, &mut batch);
            queue.stopping = batch.stopping;
        }
        shared.set_syncing(true);
        self.flush(shared, &mut batch)?;
        shared.set_syncing(false);
        batch.waiters.drain(..).for_each(Waiter::complete);
        batch.records.clear();
        batch.bytes.clear();
        batch.bytes.shrink_to(2 * limits::MAX_BYTES_PER_ENTRY);
        batch.due = false;
        batch.stopping = false;
        self.batch = batch;
        Ok(())
    }

    fn compress(&mut self, shared: &Shared, batch: &mut Queue) {
        if shared.compresses.load(Ordering::SeqCst) {
            self.unchecked_bytes += batch.bytes.len() as u64;
            batch.compress(&mut self.buffer);
        }
    }

    /// Requests a checkpoint if the log's uncompressed size has reached the checkpoint limit. This ensures that startup has no more log
    /// data to decode than it would have without compression.
    fn check_size(&mut self, shared: &Shared, state: &State) {
        let segment_bytes = self.directory.segment_bytes();
        if self.unchecked_bytes < segment_bytes {
            return;
        }
        self.unchecked_bytes = 0;
        let limit = limits::LOG_SEGMENTS_PER_CHECKPOINT as u64 * segment_bytes;
        if state.last_before_bytes(limit).is_some() {
            shared.checkpoint_due.notify_one();
        }
    }

    fn flush(&mut self, shared: &Shared, batch: &mut Queue) -> io::Result<()> {
        self.compress(shared, batch);
        let len = batch.bytes.len() as u64;
        self.spares.note_write(len);
        let mut appender = self.permit_for(shared, len)?;
        let (number, offset) = (appender.segment.number, appender.end);
        let mut at = 0;
        for queued in &batch.records {
            at += finish_header(&mut batch.bytes[at..at + queued.len], number, offset);
        }
        appender.append(&batch.bytes, &mut self.blocks)?;
        let started = Instant::now();
        crate::fault::before_log_sync()?;
        appender.sync()?;
        let took = started.elapsed();
        if !threads::simulated() {
            self.sync_time = (7 * self.sync_time + took) / 8;
            let shown = self.sync_time.max(took).as_micros();
            let shown = u64::try_from(shown).unwrap_or(u64::MAX);
            shared.sync_micros.store(shown, Ordering::Relaxed);
        }
        shared.metrics.fsync_seconds.observe(took.as_secs_f64());
        if self.head.replace(number) != Some(number)
            && let Err(error) = set_head(&self.directory, &appender.segment)
        {
            tracing::warn!(%error, "failed to record the newest segment of the Raft log");
        }
        self.active = Some(appender);
        self.note_written(shared, batch, number, offset)
    }

    fn note_written(&mut self, shared: &Shared, batch: &Queue, segment: u64, offset: u64) -> io::Result<()> {
        let mut state = shared.state.lock();
        let mut at = offset;
        let mut purged = false;
        for queued in &batch.records {
            match queued.effect {
                Effect::Entry(index) => {
                    let position = Position {
                        segment,
                        offset: at as u32,
                        len: queued.len as u32,
                        plain_len: queued.plain_len as u32,
                    };
                    state.written(index, position);
                    invariant(state.position(index) == Some(position), "a written entry is found by its index");
                }
                Effect::Truncate(id) => state.truncate_positions(id),
                Effect::Purge(id) => {
                    // The entries after a snapshot do not continue those that this batch has written before it.
                    state.purge(id);
                    purged = true;
                }
                Effect::Committed(id) => self.committed = id,
                Effect::Vote(vote) => drop(shared.written_vote.send_replace(Some(vote))),
                Effect::None => {}
            }
            at += queued.len as u64;
        }
        shared.durable_commit.store(self.committed.map_or(0, |id| id.index), Ordering::Relaxed);
        if let Some(purged) = state.purged {
            state.purge(purged);
        }
        state.evict();
        self.check_size(shared, &state);
        let oldest = state.oldest_segment().unwrap_or(segment);
        drop(state);
        if purged {
            self.retire_before(oldest.min(segment))?;
        }
        Ok(())
    }

    fn retire_before(&mut self, oldest: u64) -> io::Result<()> {
        let keep_from = self.segments.partition_point(|segment| segment.number < oldest);
        for segment in self.segments.drain(..keep_from) {
            self.directory.retire(segment.number)?;
        }
        Ok(())
    }

    /// Returns an appender for writing `len` more bytes to the Raft log. If they do not fit into the current segment file, that segment is
    /// closed and a new one is started.
    fn permit_for(&mut self, shared: &Shared, len: u64) -> io::Result<Appender> {
        let mut closing = Vec::new();
        let closing_len = Record::Closed.encode(&mut closing) as u64;
        if let Some(mut appender) = self.active.take() {
            if appender.segment.is_cut_short()? {
                self.cut_short = Some(appender.segment.number);
            }
            if appender.has_space(len + closing_len) {
                return Ok(appender);
            }
            finish_header(&mut closing, appender.segment.number, appender.end);
            appender.append(&closing, &mut self.blocks)?;
            appender.sync()?;
        }
        self.open_next(shared, len + closing_len)
    }

    /// Creates the log's next segment file. The segment begins with a copy of the current vote and of the purged and committed log ids,
    /// which would otherwise be lost when the earlier segments are purged.
    fn open_next(&mut self, shared: &Shared, len: u64) -> io::Result<Appender> {
        let mut preamble = Vec::new();
        let mut lens = vec![Record::Opened { member: shared.member }.encode(&mut preamble)];
        {
            let state = shared.state.lock();
            lens.extend(state.vote.map(|vote| Record::Vote(vote).encode(&mut preamble)));
            lens.extend(state.purged.map(|id| Record::Purged(id).encode(&mut preamble)));
        }
        lens.push(Record::Committed(self.committed).encode(&mut preamble));
        let create = || self.directory.create(self.next_number, preamble.len() as u64 + len);
        let segment = match shared.disk.get() {
            Some(disk) => disk.retry_blocking(FOR_LOG, create)?,
            None => create()?,
        };
        let mut at = 0;
        for len in lens {
            at += finish_header(&mut preamble[at..at + len], segment.number, 0);
        }
        self.next_number += 1;
        self.segments.push(Segment { file: open_with_retry(|| segment.file.try_clone())?, ..segment });
        let mut appender = Appender::new(&self.directory, segment, 0, &mut self.blocks)?;
        appender.append(&preamble, &mut self.blocks)?;
        if !shared.disk.get().is_some_and(|disk| disk.status().is_low) {
            self.spares.wake();
        }
        if self.segments.len() > limits::LOG_SEGMENTS_PER_CHECKPOINT {
            shared.checkpoint_due.notify_one();
        }
        Ok(appender)
    }
}
