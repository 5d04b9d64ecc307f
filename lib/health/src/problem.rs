//! A problem, and its form as one line, which `/readyz`, `/healthz` and a Node's conditions carry in every version.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The Node condition whose message has a line for each problem of the agent. It exists only while there are any.
pub const NODE_CONDITION: &str = "HealthChecksFailing";

/// The check that is pending from an agent's start until its probes of the pod network have passed, or one of their checks has failed.
pub const FIRST_PROBE: &str = "first-probe";

const BEFORE_FIX: &str = ". Fix: ";

/// One cause for which a health check fails, with its fix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    /// The name of the check, or an empty text if the problem is that no checks could be read.
    pub check: String,
    pub cause: String,
    /// Advice on what an operator can do about the problem.
    pub fix: String,
}

impl Problem {
    pub fn new(check: &str, cause: impl fmt::Display, fix: impl fmt::Display) -> Self {
        let line = |text: String| text.replace('\n', " ");
        Self { check: check.to_owned(), cause: line(cause.to_string()), fix: line(fix.to_string()) }
    }

    /// Returns whether this only says that the probes have no result yet. That is no failure, or every start of an agent would be one.
    pub fn is_pending(&self) -> bool {
        self.check == FIRST_PROBE
    }

    /// Decodes the line that `Display` writes for a named check. Returns `None` for any other text.
    pub fn decode(line: &str) -> Option<Self> {
        let (check, rest) = line.split_once(": ")?;
        // The cause may quote a user's text.
        let (cause, fix) = rest.rsplit_once(BEFORE_FIX)?;
        check.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-').then(|| Self::new(check, cause, fix))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.check.is_empty() {
            write!(f, "{}: ", self.check)?;
        }
        write!(f, "{}{BEFORE_FIX}{}", self.cause, self.fix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_is_one_line_that_decodes_whatever_its_cause_quotes() {
        let problem = Problem::new("static-pods", "a.yaml: no.\nFix: this", "correct it: now");
        assert_eq!(problem.to_string().lines().count(), 1);
        assert_eq!(Problem::decode(&problem.to_string()), Some(problem));
        assert_eq!(Problem::decode("runtime is down: refused. Fix: start it"), None);
        assert_eq!(Problem::decode("etcd: reason withheld"), None);
    }
}
