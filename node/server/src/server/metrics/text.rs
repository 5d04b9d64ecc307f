//! Labels and numbers as Prometheus has them.

/// One series' labels, in the order in which they are shown.
pub(super) type Labels<'a> = Vec<(&'a str, &'a str)>;

/// Nanoseconds as Prometheus counts time.
#[expect(
    clippy::cast_precision_loss,
    reason = "Prometheus counts in floating point"
)]
pub(super) fn seconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e9
}

/// Any count as Prometheus has it.
#[expect(
    clippy::cast_precision_loss,
    reason = "Prometheus counts in floating point"
)]
pub(super) fn count(value: u64) -> f64 {
    value as f64
}
