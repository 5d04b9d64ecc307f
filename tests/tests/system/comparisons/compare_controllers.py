"""Plays scenarios against Xebec's controllers and scheduler, and compares what they observe with upstream's recorded outcomes.

Run it as root through scripts/sandbox.sh. With COMPARISONS_RECORD, the chosen scenarios are first recorded again.
"""

import argparse
import os
import re
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from comparison import Outcomes
from control_plane import recording
from control_plane.client import FailedError
from control_plane.controllers import scenarios as _registered  # noqa: F401
from control_plane.controllers.case import Case
from control_plane.controllers.differences import DIFFERENCES
from control_plane.controllers.scenario import SCENARIOS, Scenario
from control_plane.controllers.world import World
from control_plane.plane import ControlPlane, Settings, Upstream, Xebec

RECORDING = Path(__file__).parent / "control_plane/controllers/recorded.txt"
# All scenarios that share a change of leader must run at once.
AT_ONCE = 24


def play(case: Case) -> Outcomes | None:
    """Returns the observations, unless the scenario has failed."""
    scenario, start = case.scenario, time.monotonic()
    try:
        case.namespace(case.ns)
        scenario.run(case)
        if scenario.name in case.world.before_change:
            raise FailedError("it ended before the change of leader")
        recorded = {key for key in case.expected or {} if key.startswith(f"{scenario.name}/") and not key.endswith("/events")}
        if missed := recorded - case.seen.keys():
            raise FailedError(f"it did not observe {sorted(missed)}")
    except FailedError as error:
        print(f"FAIL {scenario.name}: {error}", flush=True)
        return None
    except (LookupError, TypeError, AttributeError, OSError):
        print(f"FAIL {scenario.name}: {traceback.format_exc()}", flush=True)
        return None
    finally:
        case.world.arrive(scenario.name)
        if not case.is_gate:
            case.clean_up()
    print(f"ok   {scenario.name} ({len(case.seen)} observations, {time.monotonic() - start:.0f} s)", flush=True)
    return case.seen


def play_in_one_cluster(plane: ControlPlane, scenarios: list[Scenario], expected: Outcomes | None, is_gate: bool) -> list[Outcomes | None]:
    world = World(plane)
    world.before_change = {scenario.name for scenario in scenarios if scenario.new_leader_after}
    assert len(world.before_change) <= AT_ONCE
    # Walks and long scenarios start first.
    ordered = sorted(scenarios, key=lambda scenario: not (scenario.long or scenario.name.startswith("walk")))
    cases = [Case(scenario, world, expected, is_gate) for scenario in ordered]
    results = [play(case) for case in cases if case.scenario.alone]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        results += pool.map(play, [case for case in cases if not case.scenario.alone])
    world.has_ended = True
    if None in results:
        plane.testbed.print_logs()
    plane.stop()
    return results


def play_all(start: Callable[[Settings], ControlPlane], scenarios: list[Scenario], expected: Outcomes | None, is_gate: bool) -> None:
    """Records if nothing is expected. Exits if a scenario has failed."""
    clusters: dict[str, list[Scenario]] = {}
    for scenario in scenarios:
        clusters.setdefault(repr(scenario.settings), []).append(scenario)
    results = [seen for group in clusters.values() for seen in play_in_one_cluster(start(group[0].settings), group, expected, is_gate)]
    print(f"{len(results)} scenarios, {results.count(None)} failed", flush=True)
    observed = {case: outcome for seen in results for case, outcome in (seen or {}).items()}
    if expected is None:
        record(observed)
    if None in results:
        sys.exit(1)


def record(observed: Outcomes) -> None:
    """Replaces the outcomes of the scenarios that have run, and drops those of scenarios that no longer exist."""

    def scenario_of(case: str) -> str:
        return case.partition("/")[0]

    others = {scenario.name for scenario in SCENARIOS} - set(map(scenario_of, observed))
    outcomes = {case: outcome for case, outcome in recording.read(RECORDING).items() if scenario_of(case) in others} | observed
    recording.write(RECORDING, {case: outcomes[case] for case in sorted(outcomes, key=scenario_of)})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("xebec", type=Path, nargs="?", help="the binary; without one, upstream is compared with its own recording")
    parser.add_argument("--gate", type=int, metavar="MASTERS", help="only the quick scenarios for a cluster of so many masters")
    parser.add_argument("--only", default=os.environ.get("SCENARIOS", ""), help="a regular expression for the names of scenarios")
    arguments = parser.parse_args()
    is_gate = arguments.gate is not None
    chosen = [scenario for scenario in SCENARIOS if re.search(arguments.only, scenario.name)]
    chosen = [scenario for scenario in chosen if not is_gate or scenario.is_quick and scenario.settings.masters == arguments.gate]
    if not chosen:
        sys.exit("error: no scenario matches")
    if recording.IS_WANTED:
        play_all(Upstream, chosen, None, is_gate=False)
    if arguments.xebec:
        play_all(partial(Xebec, program=arguments.xebec), chosen, recording.expected(RECORDING, DIFFERENCES), is_gate)
    elif not recording.IS_WANTED:
        play_all(Upstream, chosen, recording.read(RECORDING), is_gate)


if __name__ == "__main__":
    main()
