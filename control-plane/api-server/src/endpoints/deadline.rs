//! The deadline of a non-streaming request: one minute, or less if its `timeout` parameter says so.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/filters/request_deadline.go`.

use std::time::{Duration, Instant};

use api_machinery::{SignedDuration, Status, parse_duration};

/// How long a request for a resource may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The deadline of a request that begins now.
///
/// # Errors
/// 400 where `timeout` is neither empty nor a duration as Go writes it.
pub(crate) fn of(timeout: &str) -> Result<Instant, Status> {
    let timeout = match timeout {
        "" => SignedDuration::ZERO,
        _ => parse_duration(timeout).map_err(|error| {
            Status::bad_request(format!(
                "invalid timeout specified in the request URL - {error}"
            ))
        })?,
    };
    let timeout = if timeout.is_positive() {
        REQUEST_TIMEOUT.min(timeout.unsigned_abs())
    } else {
        REQUEST_TIMEOUT
    };
    Ok(Instant::now() + timeout)
}

/// Returns the time until the deadline.
///
/// # Errors
///
/// Returns 504 if the deadline has passed.
pub(crate) fn left(deadline: Instant) -> Result<Duration, Status> {
    let left = deadline.checked_duration_since(Instant::now());
    left.filter(|left| !left.is_zero()).ok_or_else(timed_out)
}

/// Runs `work` until the deadline; not at all if that has passed.
///
/// # Errors
/// 504 at the deadline, and those of `work`.
pub(crate) async fn within<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let Some(deadline) = deadline else {
        return work.await;
    };
    let outcome = tokio::time::timeout(left(deadline)?, work).await;
    outcome.map_err(|_| timed_out())?
}

fn timed_out() -> Status {
    Status::timeout("request did not complete within the allotted timeout", 0)
}
