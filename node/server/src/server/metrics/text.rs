//! Helpers for labels and numbers in Prometheus' text format.

/// One series' labels, in the order in which they are shown.
pub(super) type Labels<'a> = Vec<(&'a str, &'a str)>;

/// Converts nanoseconds to seconds, Prometheus' unit of time.
#[expect(clippy::cast_precision_loss, reason = "Prometheus counts in floating point")]
pub(super) fn seconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e9
}

/// Converts a count to the floating-point value that Prometheus uses.
#[expect(clippy::cast_precision_loss, reason = "Prometheus counts in floating point")]
pub(super) fn count(value: u64) -> f64 {
    value as f64
}
