"""A careless tenant writes the most extreme objects that the API accepts, and its neighbour must notice nothing.

Run it as root through scripts/sandbox.sh.
"""

import argparse
import os
import re
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "testbed"))

from examples import REPEATED
from kinds import Kind, writable_kinds
from master import ERRORS, Client, Master
from testbed import within
from users import Careless, Neighbour

# The master's CPU time for the whole life of one object, with the attempts that it rejects, in the tests' build.
CASE_CPU_SECONDS = 40


class Cluster:
    def __init__(self, program: Path, images: Path) -> None:
        self.master = Master(program, images)
        self.careless = Careless(self.master)
        self.neighbour = Neighbour(self.master)

    def stop(self) -> None:
        self.master.stop()
        self.neighbour.finish()
        print(f"{self.neighbour.rollouts} rollouts of the neighbour, the slowest in {self.neighbour.slowest_seconds:.1f} s")

    def roll_out(self, _: Careless) -> str:
        self.neighbour.roll_out()
        return "done"

    def passes(self, name: str, case: Callable[[Careless], str | None]) -> bool:
        master, faults, outcome, cpu = self.master, [], None, 0.0
        try:
            before = master.cpu_seconds()
            master.peak_megabytes = 0
            outcome = case(self.careless)
            cpu = master.cpu_seconds() - before
            if not within(30, lambda: not master.failing_checks()):
                faults += master.failing_checks()
        except ERRORS as error:
            faults.append(str(error))
        if master.cgroup.has_killed():
            faults.append("killed at the memory cap")
        if cpu > CASE_CPU_SECONDS:
            faults.append("too much CPU time")
        faults += master.new_panics() + self.neighbour.faults
        result = "; ".join(faults) or outcome or "rejected"
        print(f"{'FAIL' if faults else 'ok':4} {cpu:5.1f} s {master.peak_megabytes:4} MB  {name}: {result}", flush=True)
        return not faults


def life(kind: Kind, create: Callable[[Client], str | None], careless: Careless) -> str | None:
    if description := create(careless.client):
        careless.use(kind)
        careless.clean_up(kind)
    return description


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the xebec binary")
    parser.add_argument("images", type=Path, help="the archive of the example's images")
    parser.add_argument("--whole", action="store_true", help="also try each field alone")
    parser.add_argument("--only", default="", metavar="REGEX", help="choose cases by name")
    arguments = parser.parse_args()
    if "XEBEC_SANDBOX" not in os.environ:
        parser.error("run this through scripts/sandbox.sh")
    cluster = Cluster(arguments.program, arguments.images)
    cases: list[tuple[str, Callable[[Careless], str | None]]] = [("parameters", Careless.send_extreme_parameters)]
    cases += [(f"one Secret in many {name}", partial(Careless.repeat_secret, spec=spec)) for name, spec in REPEATED.items()]
    for kind in writable_kinds(cluster.careless.client, "careless"):
        cases += [(name, partial(life, kind, create)) for name, create in kind.cases(arguments.whole)]
    cases = [case for case in cases if re.search(arguments.only, case[0])]
    failed = 0
    for name, case in cases:
        if not cluster.passes(name, case):
            # What a fault leaves behind must not fail the next case.
            failed += 1
            cluster.stop()
            cluster = Cluster(arguments.program, arguments.images)
    cluster.neighbour.finish()
    cluster.master.restart()
    failed += not cluster.passes("a rollout after a restart", cluster.roll_out)
    cluster.stop()
    print(f"{failed} of {len(cases)} cases failed")
    return int(failed > 0 or not cases)


if __name__ == "__main__":
    sys.exit(main())
