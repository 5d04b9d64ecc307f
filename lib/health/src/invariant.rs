//! Checks invariants. A violation panics in tests, and is only logged otherwise: all masters work on the same data, so a panic would stop
//! them all at the same point, and again after each restart.
//!
//! Upstream: `vendor/go.etcd.io/etcd/client/pkg/v3/verify`.

use std::panic::Location;

use parking_lot::Mutex;

/// Reports a violation of `rule` unless it `holds`.
#[inline]
#[track_caller]
pub fn invariant(holds: bool, rule: &'static str) {
    if !holds {
        report(rule, is_verifying());
    }
}

fn is_verifying() -> bool {
    cfg!(any(test, debug_assertions)) || std::env::var_os("XEBEC_VERIFY").is_some()
}

/// Panics, or logs the first violation of each rule.
#[cold]
#[track_caller]
fn report(rule: &'static str, panics: bool) {
    static LOGGED: Mutex<Vec<&str>> = Mutex::new(Vec::new());
    assert!(!panics, "an invariant is violated: {rule}");
    let mut logged = LOGGED.lock();
    if !logged.contains(&rule) {
        logged.push(rule);
        let at = Location::caller();
        tracing::error!(rule, %at, "an invariant is violated: save a snapshot, and report the bug with this log");
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn violation_panics_only_in_tests() {
        assert!(catch_unwind(|| invariant(true, "a rule")).is_ok());
        assert!(catch_unwind(|| invariant(false, "a rule")).is_err());
        assert!(catch_unwind(|| report("a rule", false)).is_ok());
    }
}
