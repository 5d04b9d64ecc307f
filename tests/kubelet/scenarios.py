"""The scenarios: shapes of pods, times restart policies, times things that happen later. Every pod is deleted at the end."""

from dataclasses import dataclass

import shapes
from incidents import INCIDENTS, Incident
from shapes import Shape


@dataclass(frozen=True)
class Scenario:
    name: str
    shape: Shape
    incident: Incident


def policies(some: dict[str, Shape]) -> dict[str, Shape]:
    return {
        f"{name}-{policy.lower()}": one.with_policy(policy) for name, one in some.items() for policy in ("Always", "OnFailure", "Never")
    }


def only(word: str, some: dict[str, Shape]) -> dict[str, Shape]:
    return {name: one for name, one in some.items() if word in name}


VOLUMES = shapes.API_VOLUMES | shapes.DISK_VOLUMES
TABLE = [
    (policies(shapes.LIFECYCLES), "succeeds crashes sandbox-dies all-die-unseen"),
    (policies(only("plain", shapes.LIFECYCLES)), "new-image crashes-unseen"),
    (shapes.LIFECYCLES, "crashes-twice new-image deadline debugged forced node-restarts deleted-unseen forced-unseen crashes-offline"),
    (policies(shapes.PAIR), "succeeds crashes"),
    (policies(shapes.PROBES), "liveness-fails"),
    (shapes.PROBES | shapes.PROBED_SIDECAR, "readiness-fails crashes node-restarts"),
    (policies(shapes.PROBED_SIDECAR), "liveness-fails sidecar-exits"),
    (shapes.ENDINGS, "rests deadline"),
    (shapes.SIZED, "resized"),
    (shapes.API_VOLUMES, "updated"),
    (only("subpath", shapes.API_VOLUMES), "updated-crashes"),
    ({name: one for name, one in shapes.API_VOLUMES.items() if one.objects and "fsgroup" not in name}, "source-deleted"),
    (shapes.DISK_VOLUMES, "crashes"),
    (only("subpath", VOLUMES), "all-die-unseen crashes-offline"),
    (only("pv-subpath", VOLUMES), "forced-unseen"),
    (shapes.LIMITED_VOLUME, "overflows"),
    (shapes.SETTINGS, "crashes"),
    (shapes.MISSING_CONFIG_MAP, "source-created"),
    (shapes.FAILURES, "rests"),
]
SCENARIOS = [
    Scenario(f"{name}-{incident}", one, INCIDENTS[incident])
    for some, incidents in TABLE
    for name, one in some.items()
    for incident in incidents.split()
]
