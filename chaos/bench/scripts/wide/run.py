"""Runs the scenarios of a suite on one system, and collects their costs and failures."""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.client import HTTPException
from pathlib import Path
from subprocess import SubprocessError
from typing import Generic

from . import (
    inputs,
    rows_access,
    rows_controllers,
    rows_definitions,
    rows_node,
    rows_objects,
    rows_store,
)
from .control_plane import ControlPlane
from .measure import Cost
from .node import Node
from .servers import UPSTREAM, WARM_UP_MEGABYTES
from .store import Store
from .trial import AnyServer, Scenario, Trial, Unsupported, expect

# A row is known by its step and its size.
Row = tuple[str, str]


@dataclass
class Results:
    """What one system has cost in each round."""

    system: str
    costs: dict[Row, list[Cost]] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def report(self, text: str) -> None:
        print(f"{self.system}: {text}", file=sys.stderr, flush=True)

    def add(self, row: Row, cost: Cost) -> None:
        self.costs.setdefault(row, []).append(cost)
        self.report(f"{', '.join(row)}: {cost.wall * 1000:.1f} ms, {cost.cpu * 1000:.1f} ms of CPU time, {cost.written / 1000:.0f} KB")

    @contextmanager
    def attempt(self, what: str) -> Iterator[None]:
        try:
            yield
        except Unsupported as reason:
            self.report(f"{what} is skipped: {reason}")
        except (AssertionError, HTTPException, LookupError, OSError, SubprocessError, ValueError) as error:
            self.failures.append(f"{what}: {type(error).__name__}: {str(error)[:2000]}")
            self.report(f"FAILED: {self.failures[-1]}")


@dataclass(frozen=True)
class Suite(Generic[AnyServer]):
    """Scenarios that share a server."""

    name: str
    server: Callable[[bool, Path], AnyServer]
    # What the table calls the server's first start, if that is a row.
    start: str | None
    scenarios: Sequence[Scenario[AnyServer]]

    def run(self, results: Results, xebec: Path, only: set[str], scale: float) -> None:
        """`xebec` is the system itself, or the master for the kubelet."""
        scenarios = [scenario for scenario in self.scenarios if only & {self.name, scenario.name}]
        if not scenarios:
            return
        server = self.server(results.system == UPSTREAM, xebec)
        with results.attempt(f"the server of the suite {self.name}"):
            try:
                start = server.start()
                if self.start:
                    results.add((self.start, "empty"), start)
                server.warm_up(0 if server.is_peer else round(WARM_UP_MEGABYTES * scale))
                server.meter.calibrate()
                for scenario in scenarios:
                    for size in scenario.sizes(scale):
                        run_trial(results, server, scenario, size, scale)
            finally:
                server.remove()


def run_trial(results: Results, server: AnyServer, scenario: Scenario[AnyServer], size: int, scale: float) -> None:
    """The costs count only if all checks of the trial pass."""
    name, costs = f"{scenario.name.replace('_', '-')}-{size}", dict[str, Cost]()
    with results.attempt(name):
        server.prepare(name)
        scenario.function(Trial(server, name, size, scale, costs.__setitem__))
        unit = scenario.unit.removesuffix("s") if size == 1 else scenario.unit
        for step, cost in costs.items():
            results.add((step, f"{size:,} {unit}"), cost)


def restart(trial: Trial[ControlPlane]) -> None:
    """The store also holds what the earlier scenarios have left."""
    plane, pods = trial.server, trial.server.path("pods")
    plane.fill(pods, inputs.pod, trial.size)
    plane.kill()
    trial.record("start of the control plane after a kill", plane.start())
    expect("the pods", len(plane.api.json("GET", pods)["items"]), trial.size)


API_SCENARIOS = [
    *rows_objects.SCENARIOS,
    *rows_controllers.SCENARIOS,
    *rows_access.SCENARIOS,
    # CRDs are late, because upstream's controllers go on reacting to them for half a minute.
    *rows_definitions.SCENARIOS,
    Scenario(restart, 100, 100, "more pods"),
]
SUITES = (
    Suite("api", ControlPlane, "start of the control plane", API_SCENARIOS),
    Suite("store", Store, "start of the store", rows_store.SCENARIOS),
    Suite("node", Node, None, rows_node.SCENARIOS),
)
