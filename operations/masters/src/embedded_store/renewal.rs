//! Recognizes a write that only renews a Lease, and decides how long it may be delayed so that it shares a disk sync with other writes (ADR
//! 0150). It does no I/O.

use std::time::Duration;

use api_machinery::scan;
use api_server::{Op, Txn};
use bytes::Bytes;
use jiff::Timestamp;

const LEASES: &[u8] = b"/registry/leases/";
const LONGEST_DELAY: Duration = Duration::from_millis(500);
/// The write that renews a Lease may be delayed by at most the Lease's duration divided by this number.
const DELAYS_PER_DURATION: u32 = 30;
/// A Lease renewal is delayed by at most the time since the previous renewal divided by this number, so that the holder can keep its
/// renewal rate.
const DELAYS_PER_INTERVAL: u32 = 4;
/// A Lease renewal counts as late if the time since the previous renewal exceeds the Lease's duration divided by this number. A late
/// renewal is not delayed for batching, because the Lease's holder may have further Leases to renew.
const LATE_PER_DURATION: u32 = 3;

/// Returns the key and the new value, if the transaction writes nothing but one Lease.
pub fn written_lease(txn: &Txn) -> Option<(&Bytes, &Bytes)> {
    match txn.then.as_slice() {
        [Op::Put { key, value, .. }] if key.starts_with(LEASES) => Some((key, value)),
        _ => None,
    }
}

/// Returns how long the write that renews a Lease from `old` to `new` may be delayed, so that it can share a disk sync with other writes.
/// Returns `None` if the write changes more of the spec than `renewTime`, or is late.
pub fn max_delay(old: &[u8], new: &[u8]) -> Option<Duration> {
    let (old, new) = (scan::find(old, &["spec"])?, scan::find(new, &["spec"])?);
    let others = |spec| scan::members(spec).filter(|(name, _)| *name != b"renewTime");
    if others(old).ne(others(new)) {
        return None;
    }
    let text = |spec, name| scan::text(scan::find(spec, &[name])?);
    let renewed = |spec| text(spec, "renewTime")?.parse::<Timestamp>().ok();
    let interval = Duration::try_from(renewed(new)?.duration_since(renewed(old)?)).ok()?;
    let duration = Duration::from_secs(text(new, "leaseDurationSeconds")?.parse().ok()?);
    let delay = LONGEST_DELAY.min(duration / DELAYS_PER_DURATION).min(interval / DELAYS_PER_INTERVAL);
    (interval <= duration / LATE_PER_DURATION).then_some(delay)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_lease_renewals_may_be_delayed_and_only_by_a_fraction_of_the_lease_duration() {
        let lease = |(holder, duration, second): (&str, Option<i64>, &str)| {
            let time = format!("2030-01-01T00:00:{second}Z");
            let spec = json!({"holderIdentity": holder, "leaseDurationSeconds": duration, "renewTime": time});
            json!({"metadata": {"name": "a"}, "spec": spec}).to_string()
        };
        for (old, new, millis) in [
            (("a", Some(15), "10"), ("a", Some(15), "12"), Some(500)),
            (("a", Some(40), "10"), ("a", Some(40), "20"), Some(500)),
            (("a", Some(3), "10"), ("a", Some(3), "11"), Some(100)),
            (("a", Some(40), "10"), ("a", Some(40), "24"), None),
            (("a", Some(15), "10"), ("a", Some(15), "10.2"), Some(50)),
            (("a", Some(15), "10"), ("b", Some(15), "12"), None),
            (("a", Some(15), "10"), ("", Some(1), "12"), None),
            (("a", Some(15), "10"), ("a", Some(15), "08"), None),
            (("a", None, "10"), ("a", None, "12"), None),
        ] {
            let delay = max_delay(lease(old).as_bytes(), lease(new).as_bytes());
            assert_eq!(delay, millis.map(Duration::from_millis), "{old:?} {new:?}");
        }
    }
}
