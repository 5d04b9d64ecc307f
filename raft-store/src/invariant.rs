//! Checks the store's invariants.

/// Reports a violation of `rule` unless it `holds`.
#[inline]
#[track_caller]
pub fn invariant(holds: bool, rule: &'static str) {
    // A planted bug must be found by the checker that exists for it.
    if cfg!(feature = "planted-bugs") && !holds {
        return assert!(std::env::var_os("XEBEC_PLANTED_BUG").is_some(), "an invariant is violated: {rule}");
    }
    health::invariant(holds, rule);
}
