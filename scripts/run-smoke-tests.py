#!/usr/bin/env python3
"""run-smoke-tests.py ARTIFACTS LIST SLOTS: runs tests, each in a process of its own, and fails if one fails or skips anything.

ARTIFACTS has cargo's JSON messages about the test programs. Of the whole-system tests, those that the file LIST names run, SLOTS at a time and
each in a sandbox. All tests of the other programs follow.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

SYSTEM = "system"
SANDBOX = Path(__file__).resolve().with_name("sandbox.sh")
# As in .config/nextest.toml.
TIMEOUT_SECONDS = 720
FAILURE_LINES = 60
# This whole-system test keeps a core busy. Among the others it would get a third of one, and come close to its timeout.
BUSY = "chaos::a_loss_of_power"


@dataclass(frozen=True)
class Program:
    name: str
    path: str
    package: Path

    def tests(self, *flags: str) -> list[str]:
        listed = subprocess.check_output([self.path, "--list", "--format=terse", *flags], text=True)
        return [line.removesuffix(": test") for line in listed.splitlines()]

    def ordinary_tests(self) -> list[str]:
        """Returns the tests that neither are marked as slow nor belong to `make test-long`."""
        ignored = set(self.tests("--ignored"))
        return [test for test in self.tests("--skip=::long_form_of_") if test not in ignored]


def programs(artifacts: Path) -> list[Program]:
    messages = map(json.loads, artifacts.read_text().splitlines())
    tests = [one for one in messages if one["reason"] == "compiler-artifact" and one["target"]["kind"] == ["test"]]
    return [Program(one["target"]["name"], one["executable"], Path(one["manifest_path"]).parent) for one in tests]


def run(program: Program, test: str) -> bool:
    """Runs one test, prints its output if it fails, and returns whether it has passed."""
    wrapper = [str(SANDBOX)] if program.name == SYSTEM else []
    command = ["timeout", "--foreground", str(TIMEOUT_SECONDS), *wrapper, program.path, "--exact", test, "--nocapture"]
    start = time.monotonic()
    # A file, because a process that outlives a test would keep a pipe open.
    with tempfile.TemporaryFile() as output, tempfile.NamedTemporaryFile("r") as skips:
        variables = {"CARGO_MANIFEST_DIR": str(program.package), "XEBEC_SKIPPED": skips.name, "XEBEC_VERIFY": "1"}
        # Debug text in a log says nothing about this build. `make test-all` lists it.
        variables["XEBEC_DEBUG_TEXT"] = os.devnull
        status = subprocess.call(
            command, cwd=program.package, env=os.environ | variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        )
        skipped = skips.read()
        output.seek(0)
        lines = output.read().decode(errors="replace").splitlines()
    title = f"{time.monotonic() - start:4.0f} s  {program.name} {test}"
    if status != 0:
        print("\n    ".join([f"FAILED {title} (exit status {status})", *lines[-FAILURE_LINES:]]), flush=True)
    elif skipped:
        print(f"FAILED {title}\n    This machine cannot run all of it:{skipped}", end="", flush=True)
    elif program.name == SYSTEM:
        print(f"ok     {title}", flush=True)
    return status == 0 and not skipped


def run_all(tests: list[tuple[Program, str]], slots: int) -> list[str]:
    """Returns the names of the tests that have failed."""
    with ThreadPoolExecutor(slots) as pool:
        passed = pool.map(lambda test: run(*test), tests)
        return [test for (_, test), has_passed in zip(tests, passed) if not has_passed]


def main() -> None:
    built, listing, slots = programs(Path(sys.argv[1])), Path(sys.argv[2]), int(sys.argv[3])
    [system] = [program for program in built if program.name == SYSTEM]
    chosen = [line for line in listing.read_text().splitlines() if line and not line.startswith("#")]
    if not chosen:
        sys.exit(f"error: {listing} names no test")
    if unknown := set(chosen) - set(system.ordinary_tests()):
        sys.exit(f"error: {listing} names tests that do not exist, or are marked as slow: {', '.join(sorted(unknown))}")
    others = [(program, test) for program in built if program != system for test in program.ordinary_tests()]
    busy = [(system, test) for test in chosen if test.startswith(BUSY)]
    waiting = [(system, test) for test in chosen if not test.startswith(BUSY)]

    print(f"==> Running {len(waiting)} whole-system tests", flush=True)
    failed = run_all(waiting, slots)
    print(f"==> Running the losses of power, and {len(others)} tests of the API server and the controllers", flush=True)
    # These compute where the others wait.
    failed += run_all(busy + others, max(slots // 2, 1))
    print(f"==> {len(chosen) + len(others) - len(failed)} passed, {len(failed)} failed")
    if failed:
        sys.exit("\n    ".join(["error: these tests failed:", *failed]))


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
