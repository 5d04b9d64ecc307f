//! All limits of the store in one place, each with its unit.
//!
//! Every queue, cache and request must have a limit here. This module does not depend on the code that enforces the limits.

use std::time::Duration;

/// The maximum size of an encoded write request, in bytes. It is 1.5 MiB, the default of etcd's `--max-request-bytes`.
pub const MAX_REQUEST_BYTES: usize = 3 * 512 * 1024;
/// Most operations in one branch of a transaction (etcd's `--max-txn-ops` default).
pub const MAX_TXN_OPS: usize = 128;
/// The maximum size of a transaction's response in bytes, counted over all of its ranges. (etcd sends up to 2 GiB.)
pub const MAX_TXN_RESPONSE_BYTES: usize = 64 * 1024 * 1024;
/// The maximum number of bytes that a writing transaction may read, because all other writes wait for it.
pub const MAX_TXN_READ_BYTES: usize = 256 * 1024 * 1024;
/// A transaction that reads only single keys, and at most this many, is executed without first measuring the size of its response.
pub const FEW_READS: usize = 8;
/// The maximum total size in bytes of the transaction responses that their clients have not received yet. Short responses are not counted.
pub const TXN_RESPONSES_BYTES: usize = 2 * MAX_TXN_RESPONSE_BYTES;
/// The maximum time to live of a lease, in seconds (etcd's `MaxLeaseTTL`).
pub const MAX_LEASE_TTL_SECONDS: i64 = 9_000_000_000;
/// Most leases revoked by one proposal when many expire together.
pub const MAX_EXPIRED_PER_PROPOSAL: usize = 256;

/// The maximum number of keys that a range read may scan and still count as short. A short range is read on the calling thread, because
/// reading this many keys is cheaper than handing the request to another thread.
pub const SHORT_RANGE_KEYS: usize = 500;
/// The maximum size in bytes of the keys and values that a range read may scan and still count as short. A short range is read without
/// handing it to another thread.
pub const SHORT_RANGE_BYTES: usize = 256 * 1024;
/// The size in bytes of the memory blocks that the keys and values of a range response share. Holding on to one key or value retains no
/// more than one block.
pub const RANGE_BLOCK_BYTES: usize = 16 * 1024;

/// The size in bytes of the chunks in which a long range is read for a client.
pub const LONG_RANGE_PIECE_BYTES: usize = 256 * 1024;

/// The maximum number of commands in one Raft log entry.
pub const MAX_COMMANDS_PER_ENTRY: usize = 1024;
/// The maximum total size in bytes of the commands that share one Raft log entry. A single command that is larger gets an entry of its own.
pub const MAX_BYTES_PER_ENTRY: usize = 1024 * 1024;
/// The maximum number of log entries that this member has proposed and not yet applied.
pub const MAX_ENTRIES_IN_FLIGHT: usize = 2;
/// The maximum number of commands that are queued for a log entry. Further callers get `TooManyRequests`.
pub const MAX_QUEUED_COMMANDS: usize = 20_000;
/// The maximum total size of the queued commands, in bytes. A single command may be larger.
pub const MAX_QUEUED_BYTES: usize = 256 * 1024 * 1024;

/// The most keys that a command may name and still be applied on Raft's thread. An ordinary write of Kubernetes names fewer.
pub(crate) const BRIEF_COMMAND_KEYS: usize = 16;
/// How long Raft's thread applies commands before it turns to heartbeats and its other tasks.
pub(crate) const APPLY_TURN: Duration = Duration::from_millis(10);
/// The number of changed keys from which going through them takes too long for Raft's thread. Their watch events are then handled on other
/// threads, and the row cache is emptied instead of updated.
pub const MANY_CHANGED_KEYS: usize = 8192;
/// The size in bytes of the committed entries that a follower has yet to apply, above which it takes no further entries.
pub(crate) const APPLY_BACKLOG_BYTES: usize = LOG_CACHE_BYTES;
/// The number of committed entries that a follower has yet to apply, above which it takes no further entries.
pub(crate) const APPLY_BACKLOG_ENTRIES: u64 = 1024;

/// The number of concurrent commands above which a cluster's only voter stops waiting for more. With at most this many, it waits briefly
/// before it writes the next log entry, so that the clients that it has just answered can add their next commands to that entry.
pub const GATHERED_COMMANDS: usize = 32;
/// How long the only voter of a cluster waits for more commands before it proposes them as one batch.
pub const GATHERING_TIME: Duration = Duration::from_micros(150);
/// If a write arrives within this time after the previous batch of writes was answered, a cluster's only voter expects that batch's other
/// clients to write again too. It then waits briefly for them, so that their writes share one log entry.
pub const GATHERED_WITHIN: Duration = Duration::from_millis(1);
/// Limits a backoff in the batching of writes. A cluster's only voter normally waits briefly for more commands before it proposes a batch.
/// If fewer than half of the expected commands arrive in time, it skips that wait for a number of batches, which doubles after each
/// unsuccessful wait. This is the base-2 logarithm of the largest such number.
pub const GATHERING_PAUSE_LOG2: u32 = 6;
/// The longest time that a command waits for other commands to share its disk sync with, even if its caller allows a longer delay.
pub(crate) const LONGEST_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of commands that are delayed so that they can share a disk sync. Once this many are waiting, they are proposed at
/// once, because their callers hold connections and API Priority and Fairness seats while they wait.
pub(crate) const DELAYED_COMMANDS: usize = 8;
/// A command may be delayed so that it shares a disk sync with other commands. After this many delays in a row have saved no sync, commands
/// are not delayed for the duration [`DELAY_PAUSE`].
pub(crate) const DELAYS_WITHOUT_GAIN: u32 = 3;
pub(crate) const DELAY_PAUSE: Duration = Duration::from_secs(30);
/// A command that arrives within this time after a batch was proposed probably comes from a caller that was waiting for that batch.
pub(crate) const CLOSED_LOOP_GAP: Duration = Duration::from_millis(100);
/// The maximum number of commands that a cluster's only voter writes to its log on the calling thread, without handing them to the flusher
/// thread.
pub const LOG_COMMANDS_FLUSHED_HERE: usize = 256;
/// The maximum mean disk sync time at which the only voter of a cluster writes its log on the member's own thread. With a slower disk, the
/// background flusher writes the log, so that the member's thread can do other work.
pub const LOG_SYNC_FLUSHED_HERE: Duration = Duration::from_millis(2);
/// The number of consecutive disk syncs that a Raft election may have to wait for. One sync stores the votes, and another is made for the
/// new leader. Each of the two may first have to wait for a sync that is already running.
pub const CANDIDACY_SYNCS: u32 = 4;
/// The time after which a candidacy counts as failed, however slow the disks are.
pub const LONGEST_CANDIDACY: Duration = Duration::from_secs(5);
/// Size of one log segment, bytes.
pub const LOG_SEGMENT_BYTES: u64 = 8 * 1024 * 1024;
/// The size in bytes of a short log segment. A short segment is created when a new segment is needed and the full-size one that is prepared
/// in the background is not ready yet.
pub const LOG_SHORT_SEGMENT_BYTES: u64 = 1024 * 1024;
/// The number of bytes that are zero-filled in one write when a log segment file is preallocated. A sync of the log has to wait for each
/// such write.
pub const LOG_FILL_BYTES: usize = 256 * 1024;
/// The threshold for the mean size of the log's writes, in bytes. At or above it, a segment file that is prepared for later use is only
/// allocated, and not filled with zeros.
pub(crate) const LOG_LARGE_WRITE_BYTES: u64 = 64 * 1024;
/// The size in bytes of the smallest record of the log that is compressed.
pub(crate) const LOG_COMPRESSED_FROM_BYTES: usize = 256;
/// How long all members must have run a version that can read the newest data format before an existing data directory is upgraded to that
/// format. Until then, a failed upgrade is rolled back by just starting the older program.
pub(crate) const FORMAT_DELAY: Duration = Duration::from_secs(3600);
/// The size in bytes above which the log's write buffer is freed after a large write has grown it.
pub const LOG_BUFFER_BYTES: usize = 2 * 1024 * 1024;
/// The size of the cache of decoded log entries for apply and replication, in bytes.
pub const LOG_CACHE_BYTES: usize = 4 * 1024 * 1024;
/// The number of purged log segment files that are kept for reuse. They are enough to last until the next checkpoint. Reuse is cheaper than
/// creating a segment, which must first be filled with zeros.
pub const LOG_SPARE_SEGMENTS: usize = LOG_SEGMENTS_PER_CHECKPOINT + 1;
/// The number of log segments after which the state is flushed, so that the log before that checkpoint may be purged.
pub const LOG_SEGMENTS_PER_CHECKPOINT: usize = 4;
/// The number of log segments older than the last checkpoint that are retained, so that members that were offline can catch up from the
/// log.
pub const LOG_SEGMENTS_KEPT: u64 = 3;

/// The maximum number of learners that are not promoted automatically (etcd's `--max-learners` default).
pub const MAX_LEARNERS: usize = 1;
/// How many log entries a new member may lag behind the leader and still be promoted to a voter. It applies to a member that was added as a
/// voter, which first catches up without a vote.
pub const PROMOTION_LAG_ENTRIES: u64 = 1_000;
/// How long a request may wait for consensus, in addition to two election timeouts, as in etcd.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How many recently accepted batches of commands the leader remembers for each member, so that it can detect a batch that is proposed
/// twice.
pub const PROPOSALS_REMEMBERED: usize = 256;
/// The maximum size in bytes of a message from a peer that has not identified itself yet, or is not a member.
pub const PEER_HELLO_BYTES: usize = 64 * 1024;
/// The maximum size in bytes of a message between members.
pub const PEER_FRAME_BYTES: usize = 64 * 1024 * 1024;
/// The maximum number of concurrent calls on one connection between members.
pub const PEER_CALLS: usize = 1_024;
/// The maximum number of messages that one system call writes to another member.
pub const PEER_FRAMES_PER_WRITE: usize = 64;
/// The buffer size of a connection between members, in bytes.
pub const PEER_BUFFER_BYTES: usize = 32 * 1024;
/// The maximum number of connections from other members at one listener.
pub const PEER_CONNECTIONS: usize = 128;
/// How long another member may acknowledge nothing on a connection that it has opened, before the kernel ends that.
pub const PEER_SILENCE: Duration = Duration::from_secs(30);
/// The maximum number of incoming peer connections that have finished their TLS handshake and are queued until the member accepts them.
pub const PEER_HANDSHAKES: usize = 16;
/// The maximum number of append requests in flight to one member.
pub const PEER_APPENDS: usize = 64;
/// How long a commit notification to a follower may be delayed if no client is waiting for it. The next entries usually carry it.
pub const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(1);
/// The time between two requests with entries below which the log counts as busy, so that commit notifications are delayed.
pub(crate) const BUSY_LOG_GAP: Duration = Duration::from_millis(3);
/// The maximum size of the entries in one append request, in bytes. A request always carries at least one entry.
pub const PEER_APPEND_BYTES: usize = 1024 * 1024;

/// The size of the in-memory buffer of recent events, for watchers that start slightly in the past, in bytes of keys and values.
pub const WATCH_RING_BYTES: usize = 4 * 1024 * 1024;
/// The maximum number of revisions in the in-memory buffer of recent events for watchers.
pub const WATCH_RING_REVISIONS: usize = 16_384;
/// The maximum number of revisions in one watcher's queue. A watcher that falls further behind reads its events from the stored history
/// instead.
pub const WATCH_QUEUE_REVISIONS: usize = 1_024;
/// The maximum size in bytes of the events in one watcher's queue, including their previous values. A watcher that falls further behind
/// reads its events from the stored history instead. A single revision may exceed the limit.
pub const WATCH_QUEUE_BYTES: usize = 4 * 1024 * 1024;
/// The maximum number of revisions in one batch that is delivered to a watcher.
pub const WATCH_BATCH_REVISIONS: usize = 1_000;
/// The target size of a batch of events for a watcher, in bytes. A revision is never split, so a batch ends after the revision that takes
/// it over this size.
pub const WATCH_BATCH_BYTES: usize = 1024 * 1024;

/// If one dispatch of watch events notifies at least this many watchers, the dispatcher pauses, so that the following changes are sent in
/// batches. With this many watchers of one change, notifying them takes longer than making the change.
pub const WATCH_CROWD: usize = 16;
/// How long changes that have many watchers are collected into one batch before the watchers are notified. Without this pause, the store
/// would spend all of its time notifying watchers.
pub const WATCH_CROWD_PAUSE: Duration = Duration::from_millis(1);

/// The number of revisions that one background compaction step cleans up.
pub const COMPACTION_STEP_REVISIONS: usize = 1_000;

/// The size limit of the cache of recently written or read rows, in bytes. The size counts the cached keys and values, and the cache's own
/// entry for each key.
pub const KNOWN_ROWS_BYTES: usize = 8 * 1024 * 1024;
/// The size of the largest row that the row cache keeps, in bytes.
pub const KNOWN_ROW_BYTES: usize = 64 * 1024;
/// The number of recently read key ranges that the row cache remembers although it has not cached them, so that it can cache a range that
/// is read again. Each takes 4 bytes.
pub const ASKED_RANGES: usize = 4096;

/// Memory for cached RocksDB blocks, bytes.
pub const BLOCK_CACHE_BYTES: usize = 12 * 1024 * 1024;
/// The number of bytes that RocksDB writes to a new file before it asks the kernel to write them to the disk.
pub const FILE_SYNC_BYTES: u64 = 512 * 1024;
/// The size of the window of consecutive rows in which tombstones are counted. A RocksDB file is compacted at once if a window has
/// [`TOMBSTONES_IN_WINDOW`] of them.
pub const TOMBSTONE_WINDOW_ROWS: usize = 128;
/// The number of tombstones within [`TOMBSTONE_WINDOW_ROWS`] consecutive rows at which a RocksDB file is compacted at once.
pub const TOMBSTONES_IN_WINDOW: usize = 64;
/// The share of tombstones among all rows of a RocksDB file at which the file is compacted at once.
pub const TOMBSTONE_SHARE: f64 = 0.5;
/// The size in bytes from which a value is stored in a RocksDB blob file.
pub(crate) const BLOB_BYTES: u64 = 32 * 1024;
/// The number of bytes by which the garbage in blob files must exceed their live values before the files are rewritten.
pub(crate) const BLOB_GARBAGE_BYTES: u64 = 16 * 1024 * 1024;
/// Once compaction has removed this many bytes of old key versions, the database is flushed to disk.
pub(crate) const REMOVED_BYTES_PER_FLUSH: usize = 1024 * 1024;
/// Once compaction has removed this many old key versions, the database is flushed to disk, even if they amount to only a few bytes.
pub(crate) const REMOVED_ROWS_PER_FLUSH: usize = 128;
/// The size of RocksDB's write buffer for each column family, in bytes.
pub const WRITE_BUFFER_BYTES: usize = 8 * 1024 * 1024;

/// The size in bytes at which a snapshot block ends, after the row that exceeds it.
pub const SNAPSHOT_BLOCK_BYTES: usize = 128 * 1024;
/// The number of snapshot blocks that are read ahead of the snapshot's receiver.
pub const SNAPSHOT_BLOCKS_AHEAD: usize = 4;
/// How long the log entries after a snapshot are protected from purging while the transfer of that snapshot makes no progress.
pub const SNAPSHOT_HOLDS_LOG: Duration = Duration::from_secs(600);
/// How long a snapshot and the log entries after it are kept for a transfer that was interrupted, so that it can resume.
pub(crate) const SNAPSHOT_AWAITS_RESUMPTION: Duration = Duration::from_secs(60);
/// The free disk space in bytes that a leader needs in order to keep its log for a member that is catching up.
pub(crate) const LOG_HELD_ABOVE_BYTES: u64 = 2 * DISK_RESERVE_BYTES;
/// The size in bytes of the batches of rows in which a database is built from a snapshot.
pub const BULK_BATCH_BYTES: usize = 1024 * 1024;
/// The readahead size of a scan over a whole column family, in bytes.
pub const SCAN_READAHEAD_BYTES: usize = 512 * 1024;

/// The default size quota of the state, in bytes. It is 2 GiB, like the default of etcd's `--quota-backend-bytes`.
pub const QUOTA_BACKEND_BYTES: u64 = 2 * 1024 * 1024 * 1024;
/// The number of written bytes after which the state's size is measured again for the quota.
pub const QUOTA_MEASURE_BYTES: u64 = 4 * 1024 * 1024;
/// The free space, in bytes, below which a disk counts as low on space. It is enough for the log and for flushes in progress.
pub const DISK_RESERVE_BYTES: u64 = 64 * 1024 * 1024;
/// The number of free inodes below which a disk counts as low on space.
pub const DISK_RESERVE_INODES: u64 = 256;
/// The disk space, in bytes, that a member reserves in case its disk becomes full. The member then uses this space to start, and for the
/// writes that free disk space.
pub const BALLAST_BYTES: u64 = 48 * 1024 * 1024;
/// The number of inodes that are held in reserve for a full disk.
pub const BALLAST_INODES: u64 = 192;
/// The disk space of each reserved inode. It holds RocksDB's options of 40 KB, or a manifest of several hundred files.
pub const RESERVED_FILE_BYTES: u64 = 64 * 1024;
/// How long a member's notice about its disk, or the leader's notice that writes stop, stays valid after it arrives.
pub const DISK_NOTICE_HOLDS: Duration = Duration::from_secs(5);
/// The interval between measurements of the disk's free space.
pub const DISK_LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between two automatic compactions when the retention is given as a number of revisions. It is the same as in etcd.
pub const COMPACT_REVISIONS_INTERVAL: Duration = Duration::from_secs(300);

/// Default time between a leader's heartbeats (etcd's default).
pub const HEARTBEAT: Duration = Duration::from_millis(100);
/// Default election timeout (etcd's default).
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);
/// The longest round trip between members that is supported.
pub const MAX_ROUND_TRIP: Duration = Duration::from_millis(600);
/// The number of round trips in an election timeout. It lets TCP retransmit a lost heartbeat twice before an election begins.
pub const ROUND_TRIPS_PER_ELECTION_TIMEOUT: u32 = 6;
/// The number of measurements whose minimum counts as the round-trip time, so that a busy process does not look distant.
pub const ROUND_TRIP_SAMPLES: usize = 3;
/// Time between two probes of another member.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The size of the probe by which followers try their links with large packets. It exceeds a jumbo frame.
pub(crate) const LARGE_PROBE_BYTES: usize = 10 * 1024;
/// Time between two large probes, while they succeed.
pub(crate) const LARGE_PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// The lag at which a member no longer counts as useful: a request that had to wait for a member this far behind would time out.
pub const MAX_LAG: Duration = Duration::from_secs(10);
/// How long after a member's return the others may still report that they cannot reach it: a probe times out, the next one succeeds, and
/// its result is fetched.
pub(crate) const VIEWS_SETTLE: Duration = PEER_RESPONSE_TIMEOUT.saturating_add(PROBE_INTERVAL.saturating_mul(2));
/// How long the removal of a voter waits for the other voters to prove useful. Two probes prove it.
pub(crate) const REMOVAL_WAIT: Duration = Duration::from_secs(3);
/// How long a leader's entries may wait without any commit before it transfers its leadership. A slow disk counts as hung much earlier.
pub(crate) const COMMIT_WAIT: Duration = Duration::from_secs(30);
/// The limit to which [`COMMIT_WAIT`] doubles while transfers of leadership do not help.
pub(crate) const LONGEST_COMMIT_WAIT: Duration = Duration::from_secs(480);
/// The timeout for connecting to another member, and for its response to a probe or a heartbeat. If the election timeout is longer, that is
/// used instead.
pub const PEER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// How often the receiver of a long message tells the sender that it is still arriving.
pub const PEER_PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// The duration of a log sync after which the disk counts as hung.
pub const DISK_HUNG_AFTER: Duration = Duration::from_secs(5);
/// The usual interval at which the members compare the hashes of their state, to detect diverged data. Each comparison reads a member's
/// whole state once.
pub const HASH_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// How long to wait for another member to compute the hash of its data, when members compare their data to detect corruption.
pub const HASH_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a starting member waits for the first comparison of its state hash with those of other members.
pub const HASH_CHECK_AT_START: Duration = Duration::from_secs(20);
/// The number of past repairs that a member keeps in its history. In a repair, a member replaces its own data after finding it wrong.
pub const REPAIRS_KEPT: usize = 8;
/// The number of old copies of its data that a member keeps. It sets one aside each time it repairs itself by replacing that data.
/// Copies of data that had diverged do not count towards this limit.
pub const OLD_DATA_KEPT: usize = 3;
/// The maximum number of linearizable reads that are queued for a read-index round. Further reads wait to enter the queue.
pub const MAX_QUEUED_READS: usize = 16_384;
