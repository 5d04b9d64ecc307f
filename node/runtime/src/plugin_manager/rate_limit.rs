//! The rate limit of the gRPC sockets on which programs ask the agent about its pods.
//!
//! Upstream: `pkg/kubelet/apis/grpc/ratelimit.go`.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tonic::Status;

/// The interval between two requests to a rate-limited gRPC API of the node. It gives the kubelet's limit of 100 requests a second, with a
/// burst of 10.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);
const BURST: u32 = 10;

/// A token bucket, kept as the time at which it is full again.
pub struct RateLimit(Mutex<Instant>);

impl Default for RateLimit {
    fn default() -> RateLimit {
        RateLimit(Mutex::new(Instant::now()))
    }
}

impl RateLimit {
    /// Counts a request against the rate limit. Fails with `ResourceExhausted` if the limit is exceeded.
    pub fn admit(&self) -> Result<(), Status> {
        if self.allows(Instant::now()) { Ok(()) } else { Err(Status::resource_exhausted("rejected by rate limit")) }
    }

    fn allows(&self, now: Instant) -> bool {
        let mut full_at = self.0.lock();
        let next = now.max(*full_at) + REQUEST_INTERVAL;
        let is_allowed = next <= now + REQUEST_INTERVAL * BURST;
        if is_allowed {
            *full_at = next;
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_rate_limit_rejects_requests_beyond_the_burst_until_time_has_passed() {
        let start = Instant::now();
        let limit = RateLimit(Mutex::new(start));
        let allowed = [0, 5, 30, 60_000].map(|millis| {
            let now = start + Duration::from_millis(millis);
            (0..50).filter(|_| limit.allows(now)).count()
        });
        assert_eq!(allowed, [10, 0, 3, 10]);
    }
}
