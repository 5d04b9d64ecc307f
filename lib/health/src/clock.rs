//! Detects steps of the wall clock, such as those made by NTP. Timers do not notice them, so a sleep that was computed from the time of day
//! must then be computed again.

use std::time::{Duration, Instant, SystemTime};

const POLL: Duration = Duration::from_millis(500);
/// The smallest jump of the wall clock that counts as a step. It is longer than a thread is delayed between reading two clocks, and shorter
/// than any lease or grace period.
const SMALLEST_STEP: Duration = Duration::from_secs(5);

/// Detects steps of the wall clock after its creation. Waking from suspend counts as a step.
#[derive(Clone, Copy)]
pub struct ClockSteps {
    wall: SystemTime,
    monotonic: Instant,
}

impl Default for ClockSteps {
    fn default() -> Self {
        Self::new()
    }
}

impl ClockSteps {
    pub fn new() -> Self {
        Self { wall: SystemTime::now(), monotonic: Instant::now() }
    }

    /// Waits until the system clock jumps forwards or backwards. This method is cancel safe: a jump that happens between two calls is not
    /// lost.
    pub async fn next(&mut self) {
        while !self.advance(Self::new()) {
            crate::tick(POLL).await;
        }
    }

    /// Returns whether the clock has stepped since this value was created, or since [`Self::next`] last returned.
    pub fn has_stepped(mut self) -> bool {
        self.advance(Self::new())
    }

    /// Stores `now` as the latest reading of the clocks, and returns whether the wall clock was stepped since the previous reading.
    fn advance(&mut self, now: Self) -> bool {
        let expected = self.wall + (now.monotonic - self.monotonic);
        *self = now;
        let step = now.wall.duration_since(expected);
        step.unwrap_or_else(|back| back.duration()) >= SMALLEST_STEP
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_clock_jump_in_either_direction_is_detected_once_and_a_process_pause_is_no_jump() {
        let mut steps = ClockSteps::new();
        let start = steps;
        for (monotonic, wall, is_step) in
            [(600, 600, false), (601, 603, false), (602, 9000, true), (603, 9001, false), (604, 604, true)]
        {
            let now = ClockSteps {
                wall: start.wall + Duration::from_secs(wall),
                monotonic: start.monotonic + Duration::from_secs(monotonic),
            };
            assert_eq!(steps.advance(now), is_step, "at {monotonic}");
        }
    }
}
