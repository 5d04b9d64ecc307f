//! The bounds of the API that are not etcd's flags, in one place; those of the store are in `raft_store::limits`.

/// Streams that a connection may have open at a time (etcd's `--max-concurrent-streams` has no limit): clients wait before
/// they open further ones.
pub const MAX_STREAMS: u32 = 16_384;
/// Read responses that one connection's client may leave unread; further reads on it wait.
pub const UNREAD_RESPONSES: usize = 256;
/// Responses up to this size are not counted as unread, bytes.
pub const SMALL_RESPONSE_BYTES: usize = 4 * 1024;
/// How long a client may leave a response unread of which it has asked for more.
pub const UNREAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// Most watchers on one stream; further ones are refused.
pub const MAX_WATCHERS_PER_STREAM: usize = 100_000;
/// Most watchers of all clients of a member together; each takes a few kilobytes. Further ones are refused.
pub const MAX_WATCHERS: usize = 300_000;
