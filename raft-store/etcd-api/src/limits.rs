//! The limits of the etcd API that are not set by etcd's flags. The store's own limits are in `raft_store::limits`.

/// The maximum number of concurrent streams on a connection (etcd's `--max-concurrent-streams` has no limit). Clients wait before they open
/// further streams.
pub const MAX_STREAMS: u32 = 16_384;
/// The number of responses to reads that one connection's client may leave unread. Further reads on the connection wait.
pub const UNREAD_RESPONSES: usize = 256;
/// The size in bytes up to which a response does not count towards the limit on unread responses.
pub const SMALL_RESPONSE_BYTES: usize = 4 * 1024;
/// How long a client may leave a response, or a chunk of a long response, unread before sending is aborted.
pub const UNREAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
/// The number of `RangeStream` calls that a member serves at once. Further ones wait.
pub const MAX_RANGE_STREAMS: usize = 256;

/// The maximum number of watchers on one stream. Further watchers are rejected.
pub const MAX_WATCHERS_PER_STREAM: usize = 100_000;
/// The maximum number of watchers of all clients of a member together. Each takes a few kilobytes. Further watchers are rejected.
pub const MAX_WATCHERS: usize = 300_000;
