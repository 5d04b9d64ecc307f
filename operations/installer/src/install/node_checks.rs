//! Decides which of a node's health checks an installation depends on. It does no I/O.

use health::Problem;
use machine::health_socket::Report;
use node::{NETWORK_CHECKS, RUNTIME_CHECKS};

/// The check that fails while the node reaches no master.
const API: &str = "api-server";
/// A master's check that fails while its agent does not run.
const AGENT: &str = "node-agent";
/// The check that fails while containerd runs with former settings. The node is Ready then, but may not be after its next reboot.
pub const RUNTIME_UPDATE: &str = "containerd-update";
/// The checks that need a master, besides the runtime.
const REGISTRATION: [&str; 2] = ["startup", "node"];

/// How far a node can get without a later step of the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    /// No master responds.
    Runtime,
    /// Its network comes from a CNI provider, which may not be installed yet.
    Registered,
    Ready,
}

impl Goal {
    /// `may_lack_master` tells whether it is enough for a node that reaches no master to wait for one.
    pub fn of(report: &Report, needs_provider: bool, may_lack_master: bool) -> Self {
        if may_lack_master && report.node.iter().flatten().any(|problem| problem.check == API) {
            Self::Runtime
        } else if needs_provider {
            Self::Registered
        } else {
            Self::Ready
        }
    }

    /// Returns the problems that keep the node from this goal.
    pub fn missed_by(self, report: &Report) -> Vec<&Problem> {
        let stages = [
            (Self::Runtime, RUNTIME_CHECKS),
            (Self::Runtime, &[RUNTIME_UPDATE]),
            (Self::Registered, &REGISTRATION),
            (Self::Ready, NETWORK_CHECKS),
        ];
        let counts = |check: &str| stages.iter().any(|(stage, checks)| *stage <= self && checks.contains(&check));
        let of_master = report.master.iter().flatten().filter(|problem| problem.check == AGENT);
        of_master.chain(report.node.iter().flatten().filter(|problem| counts(&problem.check))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installation_depends_on_no_check_that_waits_for_a_later_step_or_another_machine() {
        let problems = |checks: &str| Some(checks.split(' ').map(|check| Problem::new(check, "", "")).collect());
        for (of_node, needs_provider, may_lack_master, expected) in [
            ("runtime startup dns peer-routes image-archives", false, true, "node-agent runtime startup dns"),
            ("runtime startup dns", true, true, "node-agent runtime startup"),
            ("api-server runtime startup dns", false, true, "node-agent runtime"),
            ("api-server containerd-update", false, true, "node-agent containerd-update"),
            ("api-server startup", false, false, "node-agent startup"),
        ] {
            let report =
                Report { name: String::new(), master: problems("history node-agent"), node: problems(of_node) };
            let found = Goal::of(&report, needs_provider, may_lack_master).missed_by(&report);
            assert_eq!(Vec::from_iter(found.iter().map(|problem| problem.check.as_str())).join(" "), expected);
        }
    }
}
