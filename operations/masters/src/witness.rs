//! The witness: a voting member of the store that has none of the masters' keys (ADR 0087).
//!
//! It calls the API once, to `join`. From then on it speaks only to the store: its `heartbeat` is a key under a lease, with its
//! problems and, at times, a request for a new `certificate`, which the masters' `signer` answers in another key.

mod certificate;
mod heartbeat;
mod join;
mod signer;

use health::Problem;
use raft_store::{KeyRange, KeyValue, RangeRequest, Store};
use serde::{Deserialize, Serialize};

use crate::version::Version;
pub use heartbeat::{Heartbeat, quorum_check};
pub use join::{JOIN_AGAIN, JoinRequest, JoinResponse, Joined, Options};
pub use signer::keep_signing;

/// Older masters would take it for one of them.
pub const SINCE: Version = Version::new(0, 3, 0);
/// Its [`Report`], and the response to a request in that: each below its prefix, by member id.
pub(crate) const REPORTS: &str = "/xebec/witness/reports/";
const CERTIFICATES: &str = "/xebec/witness/certificates/";

#[derive(PartialEq, Serialize, Deserialize)]
struct Report {
    problems: Vec<Problem>,
    /// PKCS#10 in PEM.
    request: Option<String>,
    /// Since its start. Version 0.3 does not report them.
    #[serde(default)]
    panics: u64,
}

fn key(prefix: &str, member: u64) -> bytes::Bytes {
    format!("{prefix}{member:x}").into()
}

/// From this member's own state, which needs no quorum.
fn read(store: &Store, prefix: &str, member: u64) -> Option<KeyValue> {
    let request = RangeRequest {
        range: KeyRange::single(key(prefix, member)),
        ..RangeRequest::default()
    };
    store.range_serializable(&request).ok()?.kvs.pop()
}

/// A witness's report, and its lease.
fn report(store: &Store, member: u64) -> Option<(Report, i64)> {
    let kv = read(store, REPORTS, member)?;
    Some((serde_json::from_slice(&kv.value).ok()?, kv.lease))
}

/// What the witness with this id reports; none if it has no heartbeat.
pub fn problems(store: &Store, member: u64) -> Option<Vec<Problem>> {
    report(store, member).map(|(report, _)| report.problems)
}

/// A witness serves no metrics, so the masters show its panics.
pub(crate) fn panics(store: &Store, member: u64) -> Option<u64> {
    report(store, member).map(|(report, _)| report.panics)
}
