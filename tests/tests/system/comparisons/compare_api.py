"""Sends generated sequences of requests to Xebec's API, and compares the responses with upstream's recorded ones.

Run it as root through scripts/sandbox.sh. With COMPARISONS_RECORD, they are first recorded again.
"""

import argparse
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from comparison import Outcomes
from control_plane import recording
from control_plane.api.access import review_access
from control_plane.api.differences import DIFFERENCES
from control_plane.api.kinds import KINDS
from control_plane.api.sequence import STORED, Sequence
from control_plane.api.webhooks import Webhooks
from control_plane.plane import ControlPlane, Settings, Upstream, Xebec

RECORDING = Path(__file__).parent / "control_plane/api/recorded.txt"
SEEDS = range(3)
# Controllers would change the objects between the steps.
SETTINGS = Settings(has_controllers=False)


def observe(plane: ControlPlane) -> Outcomes:
    webhooks = Webhooks(plane)
    sequences = [Sequence(plane.api, webhooks, kind, seed) for kind in KINDS for seed in SEEDS]
    with ThreadPoolExecutor(4) as pool:
        parts = [*pool.map(Sequence.run, sequences), review_access(plane.api)]
    plane.stop()
    return {case: outcome for part in parts for case, outcome in part.items()}


def findings(expected: Outcomes, observed: Outcomes) -> list[str]:
    """Once the stored objects of a sequence differ, its later steps are left out."""
    found, diverged = [], set()
    for case in expected | observed:
        sequence, wanted, seen = case.partition("/")[0], expected.get(case, "nothing"), observed.get(case, "nothing")
        if not matches(wanted, seen) and sequence not in diverged:
            found.append(f"{case}\n    expected: {wanted}\n    seen:     {seen}")
            if STORED in wanted and stored(wanted) != stored(seen):
                diverged.add(sequence)
    return found


def matches(wanted: str, seen: str) -> bool:
    return wanted == seen or "…" in wanted and bool(re.fullmatch("[^|]*".join(map(re.escape, wanted.split("…"))), seen))


def stored(outcome: str) -> str:
    response, _, state = outcome.partition(STORED)
    return response.split(" | ")[0][4:] if state == "as responded" else state


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("xebec", type=Path, nargs="?", help="the binary; without one, upstream is compared with its own recording")
    program = parser.parse_args().xebec
    if recording.IS_WANTED:
        recording.write(RECORDING, observe(Upstream(SETTINGS)))
    expected = recording.expected(RECORDING, DIFFERENCES) if program else recording.read(RECORDING)
    found = findings(expected, observe(Xebec(SETTINGS, program) if program else Upstream(SETTINGS)))
    print(*found, f"{len(expected)} cases, {len(found)} findings", sep="\n", flush=True)
    if found:
        sys.exit(1)


if __name__ == "__main__":
    main()
