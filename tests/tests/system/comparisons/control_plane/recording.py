"""Upstream's recorded outcomes, and what Xebec is expected to do in their place."""

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from comparison import DOCS, SEPARATOR, Outcomes

from .plane import Upstream

IS_WANTED = bool(os.environ.get("COMPARISONS_RECORD"))


@dataclass(frozen=True)
class Difference:
    """In the cases that `cases` finds, Xebec's outcome is upstream's with `pattern` replaced.

    Xebec must give that outcome, so a difference that no longer occurs fails the comparison. One of `listed` and `source` is set.
    """

    cases: str
    pattern: str
    replacement: str
    # The words with which docs/kubernetes-differences.md lists it.
    listed: str = ""
    # Where the source of Kubernetes 1.36 differs from the recorded version.
    source: str = ""


def read(path: Path) -> Outcomes:
    lines = path.read_text().splitlines()[1:] if path.exists() else []
    return {case: outcome for case, _, outcome in (line.partition(SEPARATOR) for line in lines)}


def write(path: Path, outcomes: Outcomes) -> None:
    lines = [f"# Recorded from {Upstream.version()} by `make test-long PARTS=comparisons`."]
    path.write_text("\n".join(lines + [f"{case}{SEPARATOR}{outcome}" for case, outcome in outcomes.items()]) + "\n")


def expected(path: Path, differences: Sequence[Difference]) -> Outcomes:
    """The recording with the differences applied. Exits if one of them is not listed, or applies to nothing."""
    outcomes, manual = read(path), (DOCS / "kubernetes-differences.md").read_text()
    for difference in differences:
        if not difference.source and f"| {difference.listed} |" not in manual:
            raise SystemExit(f"error: docs/kubernetes-differences.md has no row {difference.listed!r}")
        chosen = {case: outcome for case, outcome in outcomes.items() if re.search(difference.cases, case)}
        changed = {case: re.sub(difference.pattern, difference.replacement, outcome) for case, outcome in chosen.items()}
        if changed == chosen:
            raise SystemExit(f"error: no recorded outcome has {difference}")
        outcomes |= changed
    return outcomes
