//! The witness: a voting member of the store that has none of the masters' keys (ADR 0087).
//!
//! The witness calls the API only once, to join the cluster (module `join`). From then on it communicates only through the store. Its
//! heartbeat (module `heartbeat`) is a key attached to a lease. That key holds the witness's problems and, when needed, a request for a new
//! certificate (module `certificate`). The masters answer the request in another key (module `signer`).

mod certificate;
mod heartbeat;
mod join;
mod signer;

use health::Problem;
use raft_store::{KeyRange, KeyValue, RangeRequest, Store};
use serde::{Deserialize, Serialize};

pub use heartbeat::{Heartbeat, QUORUM, quorum_check};
pub use join::{JOIN_AGAIN, JoinRequest, JoinResponse, Joined, Options};
pub use signer::keep_signing;

/// The prefix of the store keys that hold each witness's [`Report`]. Each key ends in the witness's member id. A report may contain a
/// certificate request, and the key that holds the response ends in the same id.
pub(crate) const REPORTS: &str = "/xebec/witness/reports/";
const CERTIFICATES: &str = "/xebec/witness/certificates/";

#[derive(Serialize, Deserialize)]
struct Report {
    problems: Vec<Problem>,
    /// The witness's certificate signing request, as PKCS#10 in PEM.
    request: Option<String>,
    /// The number of panics since the witness started. Stored reports of version 0.3 lack it.
    #[serde(default)]
    panics: u64,
}

fn key(prefix: &str, member: u64) -> bytes::Bytes {
    format!("{prefix}{member:x}").into()
}

/// Reads the store key that consists of `prefix` and the id of the witness `member`. It reads this machine's own copy of the data, which
/// needs no quorum.
fn read(store: &Store, prefix: &str, member: u64) -> Option<KeyValue> {
    let request = RangeRequest { range: KeyRange::single(key(prefix, member)), ..RangeRequest::default() };
    store.range_serializable(&request).ok()?.kvs.pop()
}

/// Reads the status report that the witness `member` has written to the store, which lists its problems. Returns it with the id of the
/// lease that its key is attached to.
fn report(store: &Store, member: u64) -> Option<(Report, i64)> {
    let kv = read(store, REPORTS, member)?;
    Some((serde_json::from_slice(&kv.value).ok()?, kv.lease))
}

/// Returns the problems that the witness with this member id reports, or `None` if it has no heartbeat.
pub fn problems(store: &Store, member: u64) -> Option<Vec<Problem>> {
    report(store, member).map(|(report, _)| report.problems)
}

/// Returns the number of panics that a witness reports. A witness serves no metrics, so the masters export this number.
pub(crate) fn panics(store: &Store, member: u64) -> Option<u64> {
    report(store, member).map(|(report, _)| report.panics)
}
