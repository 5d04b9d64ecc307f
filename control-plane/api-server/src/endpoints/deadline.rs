//! The deadline of a non-streaming request: the server's request timeout, or less if its `timeout` parameter says so.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/filters/request_deadline.go`.

use std::time::{Duration, Instant};

use api_machinery::{SignedDuration, Status, parse_duration};

/// The default of `--request-timeout`, which says how long a request for a resource may take.
pub const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the deadline of a request that begins now. `timeout` is the request's query parameter of that name, and can only shorten
/// `longest`.
///
/// # Errors
///
/// Returns 400 if `timeout` is neither empty nor a duration in Go's syntax.
pub(crate) fn of(timeout: &str, longest: Duration) -> Result<Instant, Status> {
    let timeout = match timeout {
        "" => SignedDuration::ZERO,
        _ => parse_duration(timeout)
            .map_err(|error| Status::bad_request(format!("invalid timeout specified in the request URL - {error}")))?,
    };
    let timeout = if timeout.is_positive() { longest.min(timeout.unsigned_abs()) } else { longest };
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

/// Runs `work`, and cancels it at `deadline`. If the deadline has already passed, `work` is not started.
///
/// # Errors
///
/// Returns 504 when the deadline is reached, and any error of `work`.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_can_shorten_the_servers_timeout_but_not_extend_it() {
        for (parameter, longest, expected) in
            [("", 300, 300), ("0s", 300, 300), ("2m", 300, 120), ("1h", 300, 300), ("2m", 10, 10)]
        {
            let before = Instant::now();
            let deadline = of(parameter, Duration::from_secs(longest)).expect("a valid timeout");
            let start = deadline - Duration::from_secs(expected);
            assert!((before..=Instant::now()).contains(&start), "{parameter} {longest}");
        }
    }
}
