"""The differences that are expected. docs/kubernetes-differences.md must have a row for the subject of each."""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Expected:
    subject: str
    # Regular expressions, searched for in the scenario's name and in `STAGE KEY: KUBELET'S VALUE => AGENT'S VALUE`.
    scenarios: str
    line: str

    def covers(self, scenario: str, line: str) -> bool:
        return bool(re.search(self.scenarios, scenario) and re.search(self.line, line))


LAST_STATE = "A container's `lastState`"
FORCED = "A pod that is deleted by force"
UNSTARTED = "A pod that is deleted before its containers have started"
EVICTED = "A pod that is evicted, shut down or past its deadline"
EXPECTED = [
    Expected(LAST_STATE, "", r"^end container.\w+.lastState.*: None =>"),
    Expected(LAST_STATE, "sandbox-dies|all-die|init-fails-once", r" container.(init|sidecar).lastState.*: None =>"),
    Expected(LAST_STATE, "never-new-image", r"^later container.main.lastState.*: None =>"),
    Expected("A lost sandbox with `OnFailure`", "^(init|sidecar)-onfailure-sandbox-dies", r"^(later|end) (?!timeout|error|host.leftovers)"),
    Expected(FORCED, "hostpath-pv-subpath-forced-unseen", r"^end (host|timeout).* => (None|'')$"),
    Expected(FORCED, "forced-unseen", r"^end (event.Killing|journal.* => '(start, TERM|main, sidecar)')"),
    Expected(FORCED, "forced$", r"^end journal.*preStop.* => (?!.*preStop)"),
    Expected("A pod that ends while its node is stopped", "unseen", r" status.podIP.*: None =>"),
    Expected(UNSTARTED, "rests", r"^end condition.*ContainersNotReady.* => 'False PodFailed'"),
    Expected(UNSTARTED, "init-hangs", r"^end container.main.state"),
    Expected(EVICTED, "overflows", r"PodCompleted' =>|=> '(Failed|Evicted|Usage of EmptyDir)"),
]
# The kubelet shows these only when it loses a race, so a run need not observe them.
RACES = {EVICTED}
# What Kubernetes 1.36 reports, and a kubelet of 1.34 does not yet.
NEWER = re.compile(r" (status\.resources|status\.allocatedResources|event\.ResizeStarted)\..*: None =>")


def is_expected(scenario: str, line: str) -> bool:
    return bool(NEWER.search(line)) or any(one.covers(scenario, line) for one in EXPECTED)


def no_longer_occurring(observed: list[tuple[str, str]]) -> list[str]:
    """The listed subjects that explain none of the observed differences, each of which is a scenario and a line."""
    seen = {one.subject for one in EXPECTED if any(one.covers(*difference) for difference in observed)}
    return sorted({one.subject for one in EXPECTED} - seen - RACES)
