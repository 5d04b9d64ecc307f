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


EXPECTED: list[Expected] = []
