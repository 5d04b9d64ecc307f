//! A token bucket, kept as the time at which it is full again. The caller passes the time in.
//!
//! Upstream: `staging/src/k8s.io/client-go/util/flowcontrol`.

use std::time::{Duration, Instant};

/// A bucket gains one token in each `interval`, and holds `burst` of them.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub interval: Duration,
    pub burst: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    full_at: Instant,
}

impl TokenBucket {
    pub fn full(now: Instant) -> Self {
        Self { full_at: now }
    }

    pub fn is_full(self, now: Instant) -> bool {
        self.full_at <= now
    }

    /// Takes `tokens` even if the bucket lacks them, and returns how long it stays overdrawn.
    pub fn take(&mut self, rate: Rate, tokens: u32, now: Instant) -> Duration {
        self.full_at = now.max(self.full_at) + rate.interval * tokens;
        (self.full_at - now).saturating_sub(rate.interval * rate.burst)
    }

    /// Takes one token if the bucket has one, and returns whether it had.
    pub fn try_take(&mut self, rate: Rate, now: Instant) -> bool {
        let mut after = *self;
        let has_token = after.take(rate, 1, now).is_zero();
        if has_token {
            *self = after;
        }
        has_token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate { interval: Duration::from_millis(10), burst: 10 };

    #[test]
    fn requests_beyond_the_burst_are_rejected_until_time_has_passed() {
        let start = Instant::now();
        let mut bucket = TokenBucket::full(start);
        let allowed = [0, 5, 30, 60_000].map(|millis| {
            let now = start + Duration::from_millis(millis);
            (0..50).filter(|_| bucket.try_take(RATE, now)).count()
        });
        assert_eq!(allowed, [10, 0, 3, 10]);
    }

    #[test]
    fn overdrawn_bucket_says_for_how_long() {
        let now = Instant::now();
        assert_eq!(TokenBucket::full(now).take(RATE, 13, now), 3 * RATE.interval);
    }
}
