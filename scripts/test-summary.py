#!/usr/bin/env python3
"""test-summary.py SKIPPED REPORT...: prints where a run of the tests spent its time, and counts its outcomes.

SKIPPED has a line for each test that lacked something (tests/testbed/core/src/skip.rs). nextest counts these as passed. Each REPORT is a
JUnit file of nextest. The exit status is 1 if no test ran.
"""

import sys
from collections import Counter, defaultdict
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

SYSTEM_TESTS = "tests::system"
# What a test may take on two cores, beside the other tests.
SYSTEM_BUDGET_SECONDS = 120
OTHER_BUDGET_SECONDS = 30
ROWS = 12
# How much of a failed test's output is repeated at the end.
FAILURE_LINES = 25
FAILURE_COLUMNS = 300


@dataclass(frozen=True)
class Test:
    binary: str
    name: str
    seconds: float
    failed: bool
    output: str

    def __str__(self) -> str:
        return f"{self.binary} {self.name}"

    def part(self) -> str:
        """Returns the subject of a whole-system test, or the crate of another."""
        if self.binary == SYSTEM_TESTS:
            return f"system: {self.name.split('::')[0]}"
        return self.binary.split("::")[0]

    def budget_seconds(self) -> int:
        return SYSTEM_BUDGET_SECONDS if self.binary == SYSTEM_TESTS else OTHER_BUDGET_SECONDS


def read_report(report: Path) -> list[Test]:
    tests = []
    for case in ElementTree.parse(report).iter("testcase"):
        failed = case.find("failure") is not None or case.find("error") is not None
        output = case.findtext("system-out", "") + case.findtext("system-err", "")
        tests.append(Test(case.attrib["classname"], case.attrib["name"], float(case.get("time", "0")), failed, output))
    return tests


def print_times(tests: list[Test]) -> None:
    parts: defaultdict[str, list[float]] = defaultdict(list)
    for test in tests:
        parts[test.part()].append(test.seconds)
    print("==> The slowest parts, in seconds added up (several tests run at once):")
    for part, seconds in sorted(parts.items(), key=lambda item: -sum(item[1]))[:ROWS]:
        print(f"{sum(seconds):9.0f}  {part} ({len(seconds)} tests)")

    print("==> The slowest tests, and all that are over their budget, in seconds:")
    for rank, test in enumerate(sorted(tests, key=lambda test: -test.seconds)):
        if test.seconds > test.budget_seconds():
            print(f"{test.seconds:9.0f}  {test} (over its budget of {test.budget_seconds()})")
        elif rank < ROWS:
            print(f"{test.seconds:9.0f}  {test}")


def print_failures(tests: list[Test]) -> None:
    for test in tests:
        if test.failed:
            print(f"==> {test} failed. Its output ends with:")
            for line in test.output.strip().splitlines()[-FAILURE_LINES:]:
                print(f"    {line[:FAILURE_COLUMNS]}")


def print_outcomes(tests: list[Test], skips: list[str]) -> None:
    if skips:
        print("==> These tests were skipped, or a part of each (docs/development/README.md#skipped-tests):")
    for line in skips:
        print(f"    {line}")
    skipped = {line.split(": ", 1)[0] for line in skips}
    outcomes: Counter[str] = Counter()
    for test in tests:
        if test.failed:
            outcomes["failed"] += 1
        elif str(test) in skipped:
            outcomes["skipped"] += 1
        elif not test.binary.startswith("@setup-script:"):
            outcomes["passed"] += 1
    print_failures(tests)
    print(f"==> {outcomes['passed']} passed, {outcomes['skipped']} skipped in whole or in part, {outcomes['failed']} failed")


def main() -> None:
    skipped, *reports = map(Path, sys.argv[1:])
    if not all(report.exists() for report in reports):
        sys.exit("error: nextest wrote no report; its own error is above")
    tests = [test for report in reports for test in read_report(report)]
    if not tests:
        sys.exit("error: no test ran")
    print_times(tests)
    print_outcomes(tests, sorted(set(skipped.read_text().splitlines())))


if __name__ == "__main__":
    main()
