//! The named checks of one component, and what each one last reported.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::wording::describe_text;

/// All checks of a component. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Health(watch::Sender<BTreeMap<&'static str, Option<Problem>>>);

/// A failing health check, with its cause and its fix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub check: String,
    pub cause: String,
    /// Advice on what an operator can do about the problem.
    pub fix: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}. Fix: {}", self.check, self.cause, self.fix)
    }
}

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

    /// Returns the name of every health check, each with its problem if the check fails.
    pub fn checks(&self) -> Vec<(&'static str, Option<Problem>)> {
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
        self.set(None);
    }

    pub fn fail(&self, cause: impl fmt::Display) {
        self.fail_with_fix(cause, self.fix);
    }

    /// Marks this health check as failed. `fix` is advice for the operator that replaces the check's default advice.
    pub fn fail_with_fix(&self, cause: impl fmt::Display, fix: impl fmt::Display) {
        self.set(Some(Problem {
            check: self.name.to_owned(),
            cause: describe_text(&cause.to_string()),
            fix: fix.to_string(),
        }));
    }

    /// Fails the check without logging a warning, for a condition that is expected during startup.
    pub fn pending(&self, cause: impl fmt::Display) {
        let problem = Some(Problem {
            check: self.name.to_owned(),
            cause: describe_text(&cause.to_string()),
            fix: self.fix.to_owned(),
        });
        self.health.0.send_modify(|checks| drop(checks.insert(self.name, problem)));
    }

    /// Whether the last report was a pass.
    pub fn passes(&self) -> bool {
        let checks = self.health.0.borrow();
        checks.get(self.name).is_none_or(Option::is_none)
    }

    /// Passes or fails the check according to the outcome of one round of work.
    pub fn record<T, E: fmt::Display>(&self, outcome: &Result<T, E>) {
        match outcome {
            Ok(_) => self.pass(),
            Err(error) => self.fail(format_args!("{error:#}")),
        }
    }

    /// Sets the check's current problem, or clears it with `None`. Only changes are logged, so a caller may report every second.
    fn set(&self, now: Option<Problem>) {
        let check = self.name;
        self.health.0.send_if_modified(|checks| {
            let before = checks.insert(check, now.clone()).flatten();
            match (&before, &now) {
                (Some(_), None) => tracing::info!(check, "health check passes"),
                (None, Some(Problem { cause, fix, .. })) => {
                    tracing::warn!(check, cause, fix, "health check failed");
                }
                _ => {}
            }
            before != now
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
        assert_eq!(health.checks(), [("disk", None)]);
    }
}
