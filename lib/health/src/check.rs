//! The named checks of one component, and what each one last reported.

use std::collections::BTreeMap;
use std::fmt;

use tokio::sync::watch;

use crate::Problem;
use crate::wording::describe_text;

/// The maximum number of problems that one check lists.
const MAX_LISTED: usize = 10;

/// All checks of a component. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Health(watch::Sender<BTreeMap<&'static str, Vec<Problem>>>);

/// The handle through which one part of a process reports its health. It passes until a failure is reported.
#[derive(Clone, Debug)]
pub struct Check {
    health: Health,
    pub(crate) name: &'static str,
    fix: &'static str,
}

impl Health {
    /// Returns the health check called `name`, registering it if it is new. `fix` is the advice that is shown when it fails.
    pub fn check(&self, name: &'static str, fix: &'static str) -> Check {
        self.0.send_if_modified(|checks| {
            checks.entry(name).or_default();
            false
        });
        let health = self.clone();
        Check { health, name, fix }
    }

    /// Returns the name of every health check, each with its problems.
    pub fn checks(&self) -> Vec<(&'static str, Vec<Problem>)> {
        self.0.borrow().clone().into_iter().collect()
    }

    /// Returns the problems of all failing checks, sorted by the name of the check.
    pub fn problems(&self) -> Vec<Problem> {
        self.0.borrow().values().flatten().cloned().collect()
    }

    /// Waits until the set of failing checks differs from `known`.
    pub async fn changed_from(&self, known: &[Problem]) {
        let mut checks = self.0.subscribe();
        // The sender lives in `self`.
        let _ = checks.wait_for(|checks| !checks.values().flatten().eq(known)).await;
    }
}

impl Check {
    pub fn pass(&self) {
        self.set(Vec::new());
    }

    pub fn fail(&self, cause: impl fmt::Display) {
        self.fail_with_fix(cause, self.fix);
    }

    /// Marks this health check as failed. `fix` is advice for the operator that replaces the check's default advice.
    pub fn fail_with_fix(&self, cause: impl fmt::Display, fix: impl fmt::Display) {
        self.fail_each([(cause, fix)]);
    }

    /// Reports a problem for each cause, with the check's default advice. The check passes if there is none.
    pub fn record_causes(&self, causes: impl IntoIterator<Item = impl fmt::Display>) {
        self.fail_each(causes.into_iter().map(|cause| (cause, self.fix)));
    }

    /// Reports a problem for each cause and its fix. The check passes if there is none.
    pub fn fail_each(&self, problems: impl IntoIterator<Item = (impl fmt::Display, impl fmt::Display)>) {
        let mut problems = problems.into_iter().fuse();
        let mut listed =
            Vec::from_iter(problems.by_ref().take(MAX_LISTED).map(|(cause, fix)| self.problem(cause, fix)));
        let more = problems.count();
        if more > 0 {
            listed.push(self.problem(format_args!("{more} more are not listed"), "fix the listed problems first"));
        }
        self.set(listed);
    }

    /// Fails the check without logging a warning, for a condition that is expected during startup.
    pub fn pending(&self, cause: impl fmt::Display) {
        let problem = self.problem(cause, self.fix);
        self.health.0.send_modify(|checks| drop(checks.insert(self.name, vec![problem])));
    }

    fn problem(&self, cause: impl fmt::Display, fix: impl fmt::Display) -> Problem {
        Problem::new(self.name, describe_text(&cause.to_string()), fix)
    }

    /// Whether the last report was a pass.
    pub fn passes(&self) -> bool {
        let checks = self.health.0.borrow();
        checks.get(self.name).is_none_or(Vec::is_empty)
    }

    /// Passes or fails the check according to the outcome of one round of work.
    pub fn record<T, E: fmt::Display>(&self, outcome: &Result<T, E>) {
        match outcome {
            Ok(_) => self.pass(),
            Err(error) => self.fail(format_args!("{error:#}")),
        }
    }

    /// Sets the check's current problems. Only changes are logged, so a caller may report every second.
    fn set(&self, now: Vec<Problem>) {
        let check = self.name;
        self.health.0.send_if_modified(|checks| {
            let known = checks.entry(check).or_default();
            if known.is_empty() {
                for Problem { cause, fix, .. } in &now {
                    tracing::warn!(check, cause, fix, "health check failed");
                }
            } else if now.is_empty() {
                tracing::info!(check, "health check passes");
            }
            let has_changed = *known != now;
            *known = now;
            has_changed
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn failing_check_reports_its_problem_and_advice_until_it_passes() {
        let health = Health::default();
        let disk = health.check("disk", "free some space");
        assert!(health.changed_from(&[]).now_or_never().is_none());

        disk.fail("0 bytes are free");
        // A part that starts again does not hide what it reported.
        let again = health.check("disk", "free some space");
        let shown: Vec<_> = health.problems().iter().map(Problem::to_string).collect();
        assert_eq!(shown, ["disk: 0 bytes are free. Fix: free some space"]);
        assert!(health.changed_from(&[]).now_or_never().is_some());

        again.pass();
        assert_eq!(health.checks(), [("disk", Vec::new())]);
    }

    #[test]
    fn check_lists_each_of_its_first_problems_and_counts_the_rest() {
        let health = Health::default();
        let files = health.check("files", "correct it");
        files.record_causes(0..25);
        let problems = health.problems();
        assert_eq!(problems[1], Problem::new("files", 1, "correct it"));
        assert_eq!(
            problems[MAX_LISTED..],
            [Problem::new("files", "15 more are not listed", "fix the listed problems first")]
        );
        files.record_causes([""; 0]);
        assert!(files.passes());
    }
}
