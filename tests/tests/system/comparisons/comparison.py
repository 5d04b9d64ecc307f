"""What all comparisons share: the recording of upstream's outcomes, and the rule for differences.

An outcome may differ only if a table of the manual has a row for it, and each row of that table must still be observed.
"""

import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

DOCS = Path(__file__).resolve().parents[4] / "docs"
SEPARATOR = " => "

# One line of text for each case.
Outcomes = dict[str, str]


@dataclass(frozen=True)
class Difference:
    """Xebec has this outcome, and upstream another, in every case that the regular expression matches as a whole."""

    # The first cell of its row in the manual.
    row: str
    cases: str
    outcome: str


def recorded(path: Path, record: Callable[[], tuple[str, Outcomes]]) -> Outcomes:
    """Upstream's outcomes. With COMPARISONS_RECORD, `record` first gets them again, with the version of the program that gave them."""
    if os.environ.get("COMPARISONS_RECORD"):
        version, outcomes = record()
        lines = [f"# Recorded from {version} by `make test-long PARTS=comparisons`."]
        lines += [f"{case}{SEPARATOR}{outcome}" for case, outcome in outcomes.items()]
        path.write_text("\n".join(lines) + "\n")
    pairs = (line.partition(SEPARATOR) for line in path.read_text().splitlines()[1:])
    return {case: outcome for case, _, outcome in pairs}


def rows(page: str, heading: str) -> set[str]:
    """The first cells of the table in a section of the manual."""
    section = (DOCS / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return set(re.findall(r"^\| (.+?) \|", section, re.MULTILINE)[1:])


def findings(upstream: Mapping[str, str], xebec: Mapping[str, str], differences: Sequence[Difference], listed: set[str]) -> list[str]:
    """Why the comparison fails. `listed` are the rows of the manual."""
    named = {difference.row for difference in differences}
    found = [f"the manual has no row {row!r}" for row in sorted(named - listed)]
    found += [f"no case shows the manual's row {row!r}" for row in sorted(listed - named)]
    found += [f"{case}: was not both recorded and observed" for case in sorted(upstream.keys() ^ xebec.keys())]
    unused = set(differences)
    for case in filter(upstream.__contains__, xebec):
        difference = next((one for one in differences if re.fullmatch(one.cases, case)), None)
        if difference:
            unused.discard(difference)
        if difference and xebec[case] == upstream[case]:
            found.append(f"{case}: the difference {difference.row!r} no longer occurs")
        elif xebec[case] != (difference.outcome if difference else upstream[case]):
            found.append(f"{case}\n    upstream: {upstream[case]}\n    Xebec:    {xebec[case]}")
    return found + [f"no case matches {difference.cases!r}" for difference in unused]


def conclude(upstream: Mapping[str, str], xebec: Mapping[str, str], differences: Sequence[Difference], listed: set[str]) -> None:
    """Prints the findings, and exits with an error if there are any."""
    found = findings(upstream, xebec, differences, listed)
    print(*found, f"{len(xebec)} cases, {len(found)} findings", sep="\n", flush=True)
    if found:
        sys.exit(1)
