"""The register of scenarios."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from testbed import Json

from ..plane import Settings

if TYPE_CHECKING:
    from .case import Case

    Run = Callable[[Case], None]

# Simulated nodes renew no Leases, unless the cluster is `QUICK_FAILOVER`.
COMMON_FLAGS = {
    "node-monitor-grace-period": "1h",
    "horizontal-pod-autoscaler-sync-period": "2s",
    "horizontal-pod-autoscaler-downscale-stabilization": "4s",
}
QUICK_FAILOVER = {
    "node-monitor-grace-period": "16s",
    "default-not-ready-toleration-seconds": "20",
    "default-unreachable-toleration-seconds": "20",
}


@dataclass(frozen=True)
class Scenario:
    name: str
    run: Run
    settings: Settings
    # The public report, or upstream's integration test, whose situation it plays.
    report: str = ""
    # Nothing else runs in its cluster meanwhile.
    alone: bool = False
    # It takes long, or depends on timing, so it is not in the gate.
    long: bool = False
    # The leader is killed after the observation whose label begins with this.
    new_leader_after: str = ""

    @property
    def is_quick(self) -> bool:
        return not (self.long or self.alone) and self.settings == Settings(COMMON_FLAGS, masters=self.settings.masters)


SCENARIOS: list[Scenario] = []


def scenario(
    report: str = "",
    *,
    alone: bool = False,
    long: bool = False,
    flags: Json = None,
    config: Json = None,
    time_zone: str = "UTC",
    name: str = "",
    new_leader_after: str = "",
) -> Callable[[Run], Run]:
    """`flags` are those of kube-controller-manager or kube-apiserver, and `config` is the scheduler's."""

    def register(run: Run) -> Run:
        settings = Settings(COMMON_FLAGS | (flags or {}), config, time_zone, masters=3 if new_leader_after else 1)
        SCENARIOS.append(Scenario(name or run.__name__.replace("_", "-"), run, settings, report, alone, long, new_leader_after))
        return run

    return register
