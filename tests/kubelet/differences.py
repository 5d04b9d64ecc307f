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


EXPECTED = [
    Expected("A container's `lastState`", "", r"^end container.\w+.lastState.*: None =>"),
    Expected("A container's `lastState`", "sandbox-dies|all-die", r"^later container.(init|sidecar).lastState.*: None =>"),
    Expected("A container's `lastState`", "never-new-image", r"^later container.main.lastState.*: None =>"),
    Expected("A lost sandbox with `OnFailure`", "^(init|sidecar)-onfailure-sandbox-dies", r"^(later|end) (?!timeout|error|host.leftovers)"),
    Expected("A pod that is deleted by force while its node is stopped", "hostpath-pv-subpath-forced", r"^end (host|timeout).* => (None|'')$"),
]
