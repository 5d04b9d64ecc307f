#!/usr/bin/env -S python3 -B
"""Measures what a cluster without workloads costs; see docs/development/benchmarks.md. As root:

    scripts/sandbox.sh chaos/bench/scripts/idle_cluster.py XEBEC [--masters 3] [--agents 2] [--seconds 120]

Every process of the sandbox counts, so containerd, the DNS and `nft` do too.
"""
import argparse
import contextlib
import os
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/testbed"))

from processes import cpu_seconds
from testbed import Testbed

WARM_UP_SECONDS = 40


def totals() -> tuple[float, int]:
    """Returns the CPU time and the bytes written of all processes, including their children that have ended."""
    cpu, written = 0.0, 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            counters = dict(line.split(": ") for line in (process / "io").read_text().splitlines())
            cpu += cpu_seconds(int(process.name))
            written += int(counters["write_bytes"])
    return cpu, written


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("xebec", type=Path)
    parser.add_argument("--masters", type=int, default=3)
    parser.add_argument("--agents", type=int, default=2)
    parser.add_argument("--seconds", type=int, default=120)
    options = parser.parse_args()
    # The sandbox turns on checks that users do not run.
    for name in ("XEBEC_PANIC_LOG", "XEBEC_VERIFY"):
        os.environ.pop(name, None)
    Testbed().up(options.xebec.resolve(), f"--masters={options.masters}", f"--agents={options.agents}", "--masters-run-pods")
    time.sleep(WARM_UP_SECONDS)
    before = totals()
    time.sleep(options.seconds)
    cpu, written = ((end - start) / options.seconds for start, end in zip(before, totals(), strict=True))
    print(f"{cpu * 1000:.0f} millicores, {written:.0f} bytes written per second")


if __name__ == "__main__":
    main()
