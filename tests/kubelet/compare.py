#!/usr/bin/env python3
"""Runs the same scenarios on upstream's kubelet and on Xebec's agent, and fails on each difference that the manual does not list.

A run of all scenarios also fails on a listed difference that no longer occurs.

It needs root, and uses the first containerd on the PATH. The kubelet's results are kept, and used again by later runs.
Both nodes race with their containers, so a scenario that differs is run again on both. It passes when one run of the agent
equals one run of the kubelet.
"""

import argparse
import json
import re
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "testbed"))

from differences import EXPECTED, is_expected, no_longer_occurring
from observe import Facts
from scenarios import SCENARIOS

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parent.parent


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="a regular expression that chooses scenarios by name")
    parser.add_argument("--xebec", required=True, help="Xebec's binary")
    parser.add_argument("--kubelet", required=True, help="upstream's kubelet")
    parser.add_argument("--results", required=True, type=Path, help="the folder for results and logs")
    parser.add_argument("--pods", type=int, default=40, help="how many scenarios run at once")
    parser.add_argument("--rounds", type=int, default=3, help="how often a scenario may run; 0 only compares the results that are there")
    parser.add_argument("--resume", action="store_true", help="keep the agent's results too, and run only what has not passed")
    return parser.parse_args()


def version(program: str) -> str:
    return str(re.findall(r"\d+\.\d+\.\d+", subprocess.check_output([program, "--version"], text=True))[0])


class Suite:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.folder: Path = options.results.resolve() / f"kubelet-{version(options.kubelet)}-containerd-{version('containerd')}"

    def record(self, side: str, names: list[str]) -> None:
        if not names:
            return
        print(f"==> Running {len(names)} scenarios on the {side}", flush=True)
        output, images = self.folder / side / str(time.time_ns()), self.folder / "images.tar"
        output.mkdir(parents=True)
        if not images.exists():
            subprocess.check_call([REPOSITORY / "scripts/build-example-image.sh", images])
        job = {"names": names, "output": str(output), "images": str(images), "xebec": self.options.xebec, "pods": self.options.pods}
        job["kubelet"] = self.options.kubelet if side == "kubelet" else None
        if subprocess.call([REPOSITORY / "scripts/sandbox.sh", sys.executable, "-B", HERE / "record.py", json.dumps(job)]):
            sys.exit(f"error: the run broke off; see the logs in {output}")
        if any("panicked" in log.read_text(errors="replace") for log in output.glob("*.log")):
            sys.exit(f"error: a log in {output} has a panic")

    def results(self, side: str, name: str) -> list[Facts]:
        """The newest first."""
        return [json.loads(file.read_text()) for file in sorted(self.folder.glob(f"{side}/*/{name}.json"), reverse=True)]

    def compared(self, name: str) -> list[list[str]]:
        """The differences between each run of the agent and each run of the kubelet."""
        return [differences(theirs, ours) for ours in self.results("agent", name) for theirs in self.results("kubelet", name)]

    def unexpected(self, name: str) -> list[str]:
        """The differences of the two runs that are most alike."""
        lists = [[line for line in lines if not is_expected(name, line)] for lines in self.compared(name)]
        return min(lists, key=len, default=["no result"])


def differences(theirs: Facts, ours: Facts) -> list[str]:
    """A step that fails on both sides has tested nothing, and counts as a difference too."""
    keys = [key for key in sorted(theirs | ours) if theirs.get(key) != ours.get(key) or re.match(r"\w+ (timeout|error)", key)]
    # One line is enough for a container that runs on only one side.
    absent = tuple(key.removesuffix("cmdline") for key in theirs.keys() ^ ours.keys() if key.endswith(".cmdline"))
    keys = [key for key in keys if key.endswith(".cmdline") or not key.startswith(absent)]
    return [f"{key}: {theirs.get(key)!r} => {ours.get(key)!r}" for key in keys]


def report(failed: dict[str, list[str]]) -> None:
    scenarios = defaultdict(list)
    for name, lines in failed.items():
        for line in lines:
            scenarios[line].append(name)
    groups = defaultdict(list)
    for line, names in scenarios.items():
        groups[" ".join(names)].append(line)
    for title, lines in groups.items():
        print(f"{title} (kubelet => agent)", *lines, sep="\n    ")


def main() -> None:
    options = arguments()
    manual = (REPOSITORY / "docs/kubernetes-differences.md").read_text()
    if unlisted := {one.subject for one in EXPECTED if f"| {one.subject} |" not in manual}:
        sys.exit(f"error: docs/kubernetes-differences.md has no row for {sorted(unlisted)}")
    chosen = [one.name for one in SCENARIOS if re.search(options.pattern, one.name)]
    if not chosen:
        sys.exit(f"error: no scenario matches; there are: {' '.join(one.name for one in SCENARIOS)}")
    suite = Suite(options)
    if options.rounds and not options.resume:
        shutil.rmtree(suite.folder / "agent", ignore_errors=True)
    names = chosen
    for number in range(options.rounds):
        names = list(filter(suite.unexpected, names))
        suite.record("kubelet", [name for name in names if number or not suite.results("kubelet", name)])
        suite.record("agent", list(filter(suite.unexpected, names)))
    failed = {name: lines for name in names if (lines := suite.unexpected(name))}
    report(failed)
    observed = [(name, line) for name in chosen for lines in suite.compared(name) for line in lines]
    stale = no_longer_occurring(observed) if len(chosen) == len(SCENARIOS) else []
    for subject in stale:
        print(f"error: this no longer differs; remove it from differences.py and from the manual: {subject}")
    repeated = sum(len(suite.results("agent", name)) > 1 for name in chosen)
    print(f"==> {len(failed)} of {len(chosen)} scenarios differ, and {repeated} ran more than once on the agent; see {suite.folder}")
    sys.exit(bool(failed or stale))


if __name__ == "__main__":
    main()
