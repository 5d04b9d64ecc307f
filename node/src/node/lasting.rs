//! Selects the problems that the agent publishes on its Node. It does no I/O.

use std::time::{Duration, Instant};

use health::Problem;
use node_core::api;

use super::readiness::affects_readiness;

/// The minimum time between two samples of the checks. It bounds the writes for a check that flaps, or whose cause keeps changing.
const SAMPLE_PERIOD: Duration = Duration::from_secs(9);
/// The maximum length of a published cause, in characters. Every watcher of Nodes receives it.
const MAX_CAUSE: usize = 500;
/// The checks that fail only after several attempts in a row, so that they need no second sample.
const CONFIRMED: [&str; 3] = ["api-from-pods", "dns-from-pods", "pod-traffic"];

/// The problems of the checks that have failed in two samples in a row, and have not passed since the first.
#[derive(Debug, Default)]
pub(super) struct Lasting {
    sampled_at: Option<Instant>,
    sampled: Vec<Problem>,
    published: Vec<Problem>,
}

impl Lasting {
    /// Returns the problems to publish now. Those that make the node NotReady have their own grace period, and are not held back here.
    pub(super) fn update(&mut self, problems: &[Problem], now: Instant) -> Vec<Problem> {
        // A pending probe is no problem of the cluster. If it fails, another check does.
        let problems = problems.iter().filter(|problem| !problem.is_pending());
        let (required, others): (Vec<_>, Vec<_>) = problems.cloned().partition(affects_readiness);
        [required.as_slice(), self.sample(&others, now)].concat()
    }

    fn sample(&mut self, problems: &[Problem], now: Instant) -> &[Problem] {
        let fails_in = |all: &[Problem], problem: &Problem| all.iter().any(|one| one.check == problem.check);
        // Many checks fail without a master. All nodes would report that just when the masters are back.
        if problems.iter().any(|problem| problem.check == api::CHECK) {
            self.sampled.clone_from(&self.published);
            return &self.published;
        }
        self.sampled.retain(|known| fails_in(problems, known));
        self.published.retain(|known| fails_in(problems, known));
        if self.sampled_at.is_none_or(|at| now >= at + SAMPLE_PERIOD) {
            let lasting = problems.iter().filter(|problem| fails_in(&self.sampled, problem));
            self.published = lasting.map(shorten).collect();
            self.sampled = problems.to_vec();
            self.sampled_at = Some(now);
        }
        for problem in problems {
            if CONFIRMED.contains(&problem.check.as_str()) && !fails_in(&self.published, problem) {
                self.published.push(shorten(problem));
            }
        }
        &self.published
    }
}

fn shorten(problem: &Problem) -> Problem {
    Problem { cause: problem.cause.chars().take(MAX_CAUSE).collect(), ..problem.clone() }
}

#[cfg(test)]
mod tests {
    use health::FIRST_PROBE;

    use super::*;

    #[test]
    fn problem_is_published_once_it_lasts_and_withdrawn_at_once() {
        let mut lasting = Lasting::default();
        let start = Instant::now();
        let steps: [(u64, &[&str], &[&str]); 13] = [
            (0, &["a", "flaps", FIRST_PROBE], &[]),
            (1, &["a", "dns", FIRST_PROBE], &["dns at 1"]),
            (10, &["a", "flaps", FIRST_PROBE], &["a at 10"]),
            (11, &["a"], &["a at 10"]),
            (20, &["a", "b", api::CHECK], &["a at 10"]),
            (30, &["a", "b", api::CHECK], &["a at 10"]),
            (40, &["a", "b"], &["a at 40"]),
            (50, &["a", "b"], &["a at 50", "b at 50"]),
            (51, &["b"], &["b at 50"]),
            (52, &["api-from-pods"], &["api-from-pods at 52"]),
            (53, &["api-from-pods"], &["api-from-pods at 52"]),
            (60, &["api-from-pods"], &["api-from-pods at 60"]),
            (61, &["dns-from-pods"], &["dns-from-pods at 61"]),
        ];
        for (second, failing, expected) in steps {
            let problems =
                Vec::from_iter(failing.iter().map(|check| Problem::new(check, format!("{check} at {second}"), "")));
            let published = lasting.update(&problems, start + Duration::from_secs(second));
            assert_eq!(Vec::from_iter(published.iter().map(|problem| problem.cause.as_str())), expected);
        }
    }
}
