//! The rate limit of the gRPC sockets on which programs ask the agent about its pods.
//!
//! Upstream: `pkg/kubelet/apis/grpc/ratelimit.go`.

use std::time::{Duration, Instant};

use component_helpers::{Rate, TokenBucket};
use parking_lot::Mutex;
use tonic::Status;

/// The kubelet's limit of 100 requests a second.
const RATE: Rate = Rate { interval: Duration::from_millis(10), burst: 10 };

pub struct RateLimit(Mutex<TokenBucket>);

impl Default for RateLimit {
    fn default() -> RateLimit {
        RateLimit(Mutex::new(TokenBucket::full(Instant::now())))
    }
}

impl RateLimit {
    /// Counts a request against the rate limit. Fails with `ResourceExhausted` if the limit is exceeded.
    pub fn admit(&self) -> Result<(), Status> {
        let is_allowed = self.0.lock().try_take(RATE, Instant::now());
        if is_allowed { Ok(()) } else { Err(Status::resource_exhausted("rejected by rate limit")) }
    }
}
