//! Serves `/healthz`, `/livez` and `/readyz`, which report whether the server is alive and whether it should get requests.
//!
//! The handlers only read what the checks last reported. See docs/adr/0064 for which checks decide the status code.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/healthz`.

use api_machinery::Status;
use auth::{RequestInfo, Verdict, query_pairs};
use component_metrics::Page;
use futures::FutureExt;
use health::Problem;
use http::{Method, StatusCode};

use crate::endpoints::{Context, Response};
use crate::handlers::Core;
use crate::storage::readiness::{ETCD, INFORMER_SYNC, POST_START_CHECK};

/// The health checks that pass whenever the server responds at all. They are the only checks in `/livez`, because restarting the process
/// would fix no other failure. The process restarts its own failed tasks, and a restart brings back neither a quorum nor disk space.
const ALWAYS: [&str; 2] = ["ping", "log"];
const SHUTDOWN: &str = "shutdown";
/// The health checks whose failure makes this master not ready, because another master would serve clients better. Other failures are only
/// displayed. They are shared by all masters or do not affect requests, and must not make a load balancer drop every master.
const NOT_READY_ON: [&str; 7] =
    [ETCD, INFORMER_SYNC, POST_START_CHECK, "disk", "watch-cache", "custom-resources", SHUTDOWN];

type Checks = Vec<(&'static str, Vec<Problem>)>;

pub(super) fn run(core: &Core, cx: &Context, rest: &str) -> Result<Response, Status> {
    let mut path = cx.info.path.trim_matches('/').split('/');
    let endpoint = path.next().unwrap_or_default();
    let checks = checks(core);
    if !rest.is_empty() {
        let found = checks.iter().find(|(name, _)| *name == rest);
        let (_, problems) = found.ok_or_else(Status::no_such_path)?;
        if problems.is_empty() {
            return Ok(Response::text(StatusCode::OK, "ok"));
        }
        let reasons = Vec::from_iter(problems.iter().map(reason)).join("\n");
        return Ok(Response::text(StatusCode::INTERNAL_SERVER_ERROR, format!("internal server error: {reasons}\n")));
    }
    let query: Vec<_> = query_pairs(&cx.raw_query).collect();
    let is_excluded = |name: &str| query.iter().any(|(k, v)| k == "exclude" && v == name);
    // As upstream, the reason is for those who may read the check's own path.
    let may_see = |name: &str| {
        let info = RequestInfo::parse(&Method::GET, &format!("/{endpoint}/{name}"), "");
        // A webhook that hangs must not hang a probe.
        let decision = core.authorizer.authorize_async(&cx.user, &info).now_or_never();
        decision.is_some_and(|decision| decision.verdict == Verdict::Allow)
    };
    let (passed, lines) = summary(endpoint, &checks, is_excluded, may_see);
    let is_verbose = query.iter().any(|(key, _)| key == "verbose");
    Ok(match (passed, is_verbose) {
        (true, false) => Response::text(StatusCode::OK, "ok"),
        (true, true) => Response::text(StatusCode::OK, format!("{lines}{endpoint} check passed\n")),
        (false, _) => Response::text(StatusCode::INTERNAL_SERVER_ERROR, format!("{lines}{endpoint} check failed\n")),
    })
}

/// Builds the page `/metrics/slis`. Each scrape runs the health checks and records their results for `healthz`, `livez` and `readyz`,
/// because no kubelet probes those endpoints on a master.
pub(super) fn slis(core: &Core) -> Page {
    let results = &core.metrics.health_checks;
    for (name, problems) in checks(core) {
        for endpoint in ["healthz", "livez", "readyz"] {
            if belongs(name, endpoint) {
                results.record(name, endpoint, problems.is_empty());
            }
        }
    }
    results.page()
}

fn belongs(check: &str, endpoint: &str) -> bool {
    match endpoint {
        "livez" => ALWAYS.contains(&check),
        "healthz" => check != SHUTDOWN,
        _ => true,
    }
}

fn checks(core: &Core) -> Checks {
    let shutdown = core.stopping().then(|| Problem::new(SHUTDOWN, "the master is shutting down", "use another master"));
    let mut checks: Checks = ALWAYS.map(|name| (name, Vec::new())).into();
    checks.extend(core.health.checks());
    checks.push((SHUTDOWN, Vec::from_iter(shutdown)));
    checks
}

fn reason(problem: &Problem) -> String {
    format!("{}. Fix: {}", problem.cause, problem.fix)
}

/// Returns whether the health `endpoint` passes, and a report with a line for each passing check and each problem. Checks for which
/// `is_excluded` is true count as passing. The reason for a failure is shown only if `may_see` is true for the check.
fn summary(
    endpoint: &str,
    checks: &Checks,
    is_excluded: impl Fn(&str) -> bool,
    may_see: impl Fn(&str) -> bool,
) -> (bool, String) {
    let (mut passed, mut lines) = (true, String::new());
    for (name, problems) in checks.iter().filter(|(name, _)| belongs(name, endpoint)) {
        let failures = |mark: char, word: &str| {
            let reasons =
                if may_see(name) { problems.iter().map(reason).collect() } else { vec!["reason withheld".to_owned()] };
            Vec::from_iter(reasons.iter().map(|reason| format!("[{mark}]{name} {word}: {reason}\n"))).concat()
        };
        lines += &if is_excluded(name) {
            format!("[+]{name} excluded: ok\n")
        } else if problems.is_empty() {
            format!("[+]{name} ok\n")
        } else if NOT_READY_ON.contains(name) {
            passed = false;
            failures('-', "failed")
        } else {
            failures('!', "warning")
        };
    }
    (passed, lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_endpoint_fails_only_for_problems_that_switching_to_another_master_would_avoid() {
        #[rustfmt::skip]
        let table = [
            ("readyz", "etcd", true, false, "[-]etcd failed: it broke. Fix: repair it\n"),
            ("readyz", "etcd", false, false, "[-]etcd failed: reason withheld\n"),
            ("readyz", "disk", true, false, "[-]disk failed: it broke. Fix: repair it\n"),
            ("readyz", "node-agent", true, true, "[!]node-agent warning: it broke. Fix: repair it\n"),
            ("readyz", "node-agent", false, true, "[!]node-agent warning: reason withheld\n"),
            ("readyz", "watch-cache", true, true, "[+]watch-cache excluded: ok\n"),
            ("readyz", "post-start", false, false, "[-]post-start failed: reason withheld\n"),
            ("readyz", "shutdown", false, false, "[-]shutdown failed: reason withheld\n"),
            ("healthz", "shutdown", true, true, ""),
            ("healthz", "etcd", false, false, "[-]etcd failed: reason withheld\n"),
            ("livez", "etcd", true, true, ""),
            ("livez", "disk", true, true, ""),
        ];
        for (endpoint, name, may_see, passes, line) in table {
            let checks = vec![("ping", Vec::new()), (name, vec![Problem::new(name, "it\nbroke", "repair it")])];
            assert_eq!(
                summary(endpoint, &checks, |name| name == "watch-cache", |_| may_see),
                (passes, format!("[+]ping ok\n{line}")),
                "{endpoint}"
            );
        }
    }
}
