#!/usr/bin/env -S python3 -B
"""Times many features on a small and a large input, and prints one Markdown table; see docs/development/benchmarks.md. As root:

    scripts/sandbox.sh chaos/bench/scripts/wide_table.py upstream PATH/xebec

The systems run one after the other. A scenario that fails does not stop the others, but the exit status is then 1.
"""

import argparse
import os
import shutil
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/testbed"))

from wide import table
from wide.run import SUITES, Results
from wide.servers import UPSTREAM

# How many times cheaper than the first system the second must be, for its row to have no mark.
GOAL_BESIDE_UPSTREAM, GOAL_BESIDE_XEBEC = 2.0, 0.8


def parse_options() -> argparse.Namespace:
    scenarios = {suite.name: [scenario.name for scenario in suite.scenarios] for suite in SUITES}
    listing = "suites and their scenarios:\n" + "\n".join(f"  {suite}: {', '.join(names)}" for suite, names in scenarios.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=listing, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("first", help=f"`{UPSTREAM}` for the peers in the PATH, or a binary of Xebec")
    parser.add_argument("second", nargs="?", help="the system to compare with the first")
    parser.add_argument("--only", type=lambda text: set(text.split(",")), default=set(scenarios), help="suites or scenarios, separated by commas")
    parser.add_argument("--rounds", type=int, default=1, help="the table shows the medians of this many rounds, each on new servers")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the large sizes, the repetitions and the warm-up")
    options = parser.parse_args()
    if unknown := options.only.difference(scenarios, *scenarios.values()):
        parser.error(f"no such suite or scenario: {', '.join(sorted(unknown))}")
    if options.rounds < 1 or options.scale <= 0:
        parser.error("--rounds and --scale must be positive")
    options.systems = [system for system in (options.first, options.second) if system]
    for system in options.systems:
        if system != UPSTREAM and not os.access(system, os.X_OK):
            parser.error(f"{system} is not a program")
    # The kubelet needs Xebec as its master.
    binaries = [system for system in options.systems if system != UPSTREAM]
    options.xebec = Path(binaries[0] if binaries else shutil.which("xebec") or "xebec").resolve()
    if not options.xebec.exists() and options.only & {"node", *scenarios["node"]}:
        parser.error("the suite `node` needs `xebec` in the PATH as the kubelet's master: add it, or pass `--only api,store`")
    if "XEBEC_SANDBOX" not in os.environ:
        parser.error("run this as root in scripts/sandbox.sh")
    return options


def main() -> None:
    options = parse_options()
    # The sandbox turns on checks that users do not run.
    os.environ.pop("XEBEC_VERIFY", None)
    results = [Results(system) for system in options.systems]
    for _ in range(options.rounds):
        for suite in SUITES:
            for result in results:
                suite.run(result, options.xebec if result.system == UPSTREAM else Path(result.system).resolve(), options.only, options.scale)
    print(table.render(results, GOAL_BESIDE_UPSTREAM if options.first == UPSTREAM else GOAL_BESIDE_XEBEC))
    if failures := [f"error: {result.system}: {failure}" for result in results for failure in result.failures]:
        sys.exit("\n".join(failures))


if __name__ == "__main__":
    main()
