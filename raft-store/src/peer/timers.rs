//! Computes a member's timer durations from its configuration and a measured round-trip time (ADR 0097). It does no I/O.

use std::time::Duration;

use crate::{Config, Options, limits};

#[derive(Clone, Copy, Debug)]
pub struct Timers {
    pub heartbeat: Duration,
    election_timeout: Duration,
    fixed: bool,
}

impl Timers {
    pub fn new(config: &Config, options: &Options) -> Self {
        Self { heartbeat: config.heartbeat, election_timeout: config.election_timeout, fixed: options.fixed_timers }
    }

    /// Returns the election timeout for a member with the given round-trip time.
    pub fn election_timeout(self, round_trip: Duration) -> Duration {
        let needed = limits::ROUND_TRIPS_PER_ELECTION_TIMEOUT * round_trip.min(limits::MAX_ROUND_TRIP);
        if self.fixed { self.election_timeout } else { self.election_timeout.max(needed) }
    }

    /// Returns the timeout for connecting to another member or waiting for its response. It does not depend on the measured round-trip time
    /// between members.
    pub fn response_timeout(self) -> Duration {
        self.election_timeout.max(limits::PEER_RESPONSE_TIMEOUT)
    }

    /// Returns how long a candidate waits for the responses to its vote request.
    pub fn vote_timeout(self) -> Duration {
        self.response_timeout() + self.heartbeat
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// self-repair.md: "The election timeout is six round trips, and at least 1 s".
    /// self-repair.md: "stops the election timeout from adapting".
    #[test]
    fn election_timeout_grows_with_the_round_trip_time_unless_fixed_timers_are_configured() {
        for (fixed_timers, round_trip, expected) in
            [(false, 1, 1000), (false, 130, 1000), (false, 300, 1800), (false, 9000, 3600), (true, 600, 1000)]
        {
            let timers = Timers::new(&Config::new(""), &Options { fixed_timers, ..Options::default() });
            assert_eq!(timers.election_timeout(Duration::from_millis(round_trip)).as_millis(), expected);
        }
    }
}
