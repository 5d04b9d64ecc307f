//! Computes when a probe is due. It does no I/O.
//!
//! A probe runs at its container's start time plus its initial delay plus a whole number of periods, regardless of when the agent started.
//! Probes that were spread over the period therefore stay spread after the agent restarts. The kubelet spreads them with a random offset
//! instead.

use std::time::Duration;

use k8s_openapi::jiff::SignedDuration;

/// Returns the time until the next probe of a container that has run for `age`, given the probe's initial `delay` and its `period`. `age`
/// can be negative if the clock was set back.
pub(super) fn until_due(age: SignedDuration, delay: Duration, period: Duration) -> Duration {
    let age_now = Duration::try_from(age);
    if let Some(left) = age_now.as_ref().ok().and_then(|age| delay.checked_sub(*age)) {
        return left;
    }
    let overdue = age.as_nanos() - delay.as_nanos().cast_signed();
    let left = (-overdue).rem_euclid(period.as_nanos().cast_signed());
    let left = Duration::from_nanos(left.try_into().unwrap_or(u64::MAX));
    if age_now.is_ok() { left } else { delay + left }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_times_are_aligned_to_the_start_of_the_container() {
        // Age, delay, and the time until the next probe, in seconds. The period is 10 s.
        for (age, delay, expected) in [
            (0, 0, 0),
            (1, 0, 9),
            (1, 25, 24),
            (26, 25, 9),
            (3603, 0, 7),
            (3603, 25, 2),
            (-3603, 0, 3),
            (-3603, 25, 33),
        ] {
            let [delay, period] = [delay, 10].map(Duration::from_secs);
            let left = until_due(SignedDuration::from_secs(age), delay, period);
            assert_eq!(left.as_secs(), expected, "{age} {delay:?}");
        }
    }
}
