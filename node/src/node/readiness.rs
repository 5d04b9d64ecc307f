//! Decides which failing health checks make a node NotReady, and after how long. It does no I/O.

use std::time::{Duration, Instant};

use health::Problem;
use node_server::healthz::STARTUP;

/// The health checks of the container runtime. With those of the network and of the startup, they must pass for the node to be Ready.
pub const RUNTIME_CHECKS: &[&str] = &["runtime", "runtime-containers", "runtime-images", "runtime-pleg", "pod-cgroups"];
/// The health checks of the pod network on this machine. Those that depend on other machines, such as `peer-routes`, are not among them.
pub const NETWORK_CHECKS: &[&str] = &[
    "pod-network",
    "pod-network-cidr",
    "pod-network-task",
    "routes",
    "routes-task",
    "proxy",
    "proxy-task",
    "dns",
    "dns-task",
];
/// How long a health check that is required for readiness may fail before the node is reported NotReady. The report is delayed because it
/// takes all the node's pods out of their Services.
const GRACE: Duration = Duration::from_secs(5);
/// How long a health check that the node needs to be Ready may fail just after the agent has started, before the node is reported NotReady.
/// It applies if the node's pods kept running while the agent was down.
const STARTUP_GRACE: Duration = Duration::from_secs(20);
/// How long the container runtime may be unresponsive, as on an overloaded node, before the node is reported NotReady. Together with the
/// probe's 5 s, this makes the kubelet's 30 s.
const RUNTIME_GRACE: Duration = Duration::from_secs(25);

/// Selects those of the failing health checks in `problems` that keep the node from being Ready. Returns a message with the cause and the
/// fix for each.
pub(super) fn causes(problems: &[Problem]) -> Vec<String> {
    problems.iter().filter(|problem| affects_readiness(problem)).map(Problem::to_string).collect()
}

pub(super) fn affects_readiness(problem: &Problem) -> bool {
    [&[STARTUP], RUNTIME_CHECKS, NETWORK_CHECKS].iter().any(|checks| checks.contains(&problem.check.as_str()))
}

/// Tracks since when the node's health checks have been failing, in order to delay the change from Ready to NotReady by a grace period.
#[derive(Debug, Default)]
pub(super) struct Grace {
    failing_since: Option<Instant>,
}

impl Grace {
    /// Returns whether the node's health checks have been failing for less than their grace period, during which a Ready node is not
    /// reported as NotReady.
    pub(super) fn covers(&mut self, failing: bool, problems: &[Problem], now: Instant) -> bool {
        if !failing {
            self.failing_since = None;
            return false;
        }
        let graces = problems.iter().map(|problem| match &*problem.check {
            STARTUP => STARTUP_GRACE,
            "runtime" => RUNTIME_GRACE,
            _ => GRACE,
        });
        // If no required check fails, the cause is the runtime's status, or the timeout of the request for it.
        let of_status = causes(problems).is_empty().then_some(RUNTIME_GRACE);
        let grace = graces.chain(of_status).max().unwrap_or(GRACE);
        now < *self.failing_since.get_or_insert(now) + grace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(check: &str) -> Problem {
        Problem { check: check.into(), cause: "broken".into(), fix: "repair it".into() }
    }

    #[test]
    fn node_readiness_depends_only_on_the_health_checks_of_components_that_pods_need() {
        let checks = ["api-server", "disk", "dns", "dns-from-pods", "proxy-task"];
        assert_eq!(causes(&checks.map(problem)), ["dns: broken. Fix: repair it", "proxy-task: broken. Fix: repair it"]);
    }

    #[test]
    fn node_stays_ready_during_a_short_health_check_failure_but_not_during_a_lasting_one() {
        let (mut grace, start) = (Grace::default(), Instant::now());
        let mut at = |second, failing, check| {
            let now = start + Duration::from_secs(second);
            grace.covers(failing, &[problem(check)], now)
        };
        assert!(at(0, true, "dns") && at(4, true, "dns"));
        assert!(!at(5, false, "disk"));
        assert!(at(6, true, "dns"), "a new failure has its own time");
        assert!(!at(11, true, "dns"));
        assert!(at(11, true, STARTUP));
        for check in ["runtime", "disk"] {
            assert!(at(30, true, check) && !at(31, true, check), "{check}");
        }
    }
}
