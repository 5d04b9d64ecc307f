"""Scenarios that are generated from their name: long sequences of ordinary steps on one workload."""

import itertools
import json
import time
from collections.abc import Callable

from testbed import Json

from ..case import Case
from ..objects import (
    condition,
    name,
    requests,
    rolling,
    state,
)
from ..scenario import scenario


def workload_walk(c: Case, kind: str, steps: int = 14) -> None:
    """A workload is changed, scaled and disturbed. Pods and status are compared after each step."""
    r, images = c.random, itertools.count(2)
    c.add_nodes(4 if kind == "DaemonSet" else 1)

    def strategy() -> Json:
        if kind == "StatefulSet":
            return {
                "updateStrategy": r.choice(
                    [rolling(partition=r.randrange(3)), rolling(partition=0), {"type": "OnDelete", "rollingUpdate": None}]
                )
            }
        surge, unavailable = r.choice(
            [(1, 0), (0, 1), ("25%", "25%"), (3, 2), ("50%", 0), (0, "40%")]
            if kind == "Deployment"
            else [(0, 1), (0, 2), (0, "100%"), ("100%", 0)]
        )
        return {"strategy" if kind == "Deployment" else "updateStrategy": rolling(maxSurge=surge, maxUnavailable=unavailable)}

    def look() -> Json:
        status = {k: v for k, v in c.status(kind, "app").items() if not k.endswith("Revision")}
        return {
            "pods": c.by_name() if kind == "StatefulSet" else c.tally(),
            "status": status,
            **({"sets": c.sets()} if kind == "Deployment" else {}),
        }

    first = {
        **strategy(),
        **({} if kind == "DaemonSet" else {"replicas": r.randrange(3, 9)}),
        **({"podManagementPolicy": r.choice(["Parallel", "OrderedReady"])} if kind == "StatefulSet" else {}),
    }
    c.workload(kind, "app", **first)
    c.see(f"0: {first}", look)
    used = ["v1"]
    for step in range(1, steps):
        what = r.choice(
            ["image"] * 3
            + ["undo", "strategy"]
            + {
                "Deployment": ["scale"] * 4 + ["pause"],
                "StatefulSet": ["scale", "scale", "delete", "delete", "fail"],
                "DaemonSet": ["node"],
            }[kind]
        )
        if what in ("image", "undo"):
            used.append(r.choice(used) if what == "undo" else r.choice(["v", "v", "bad", "unready"]) + str(next(images)))
            c.set_image(kind, "app", used[-1])
            what += " " + used[-1]
        elif what == "node":
            c.add_nodes(1)
        elif what in ("delete", "fail"):
            pod = f"app-{r.randrange(5)}"
            found = c.one("Pod", pod)
            if found and what == "delete":
                c.delete("Pod", pod)
            elif found:
                c.end(found, 1)
            what += " " + pod
        else:
            spec = (
                strategy()
                if what == "strategy"
                else {"replicas": r.choice([0, 1, 2, 4, 5, 7] + [12, 17] * (kind == "Deployment"))}
                if what == "scale"
                else {"paused": not c.one(kind, "app")["spec"].get("paused")}
            )
            c.patch(kind, "app", spec=spec)
            what = json.dumps(spec)
        c.see(f"{step}: {what}", look)


def job_walk(c: Case, steps: int = 12) -> None:
    """Pods of a Job with settings of every sort succeed, fail and are deleted."""
    r = c.random
    c.add_nodes(1)
    spec = {
        "completionMode": "Indexed",
        "completions": 7,
        "parallelism": r.randrange(2, 6),
        **r.choice([{"backoffLimit": 4}, {"backoffLimitPerIndex": 1, "maxFailedIndexes": 2}, {"backoffLimitPerIndex": 0}]),
        **r.choice(
            [
                {},
                {"podReplacementPolicy": "Failed"},
                {"podFailurePolicy": {"rules": [{"action": "Ignore", "onExitCodes": {"operator": "In", "values": [2]}}]}},
            ]
        ),
        **r.choice([{}, {"successPolicy": {"rules": [{"succeededCount": 5}]}}]),
    }

    def index(p: Json) -> Json:
        return p["metadata"]["annotations"]["batch.kubernetes.io/job-completion-index"]

    def look() -> Json:
        return {
            "pods": sorted(
                f"{index(p)} {state(p)} {p['metadata']['annotations'].get('batch.kubernetes.io/job-index-failure-count', '')}"
                for p in c.pods()
            ),
            "status": c.status("Job", "work", "startTime"),
        }

    c.job("work", **spec)
    c.see(f"0: {spec}", look)
    for step in range(1, steps):
        what: Json = r.choice([0, 0, 0, 1, 1, 2, "wider"])
        at, running = r.randrange(12), sorted(c.pods(only="ready"), key=index)
        if not running:
            return
        if what == "wider":
            c.spec("Job", "work", parallelism=c.one("Job", "work")["spec"]["parallelism"] + 1)
        else:
            pod = running[at % len(running)]
            c.end(pod, what, 3600)
            what = f"index {index(pod)} exits with {what}"
        c.see(f"{step}: {what}", look, 3)


def autoscaler_walk(c: Case, steps: int = 4) -> None:
    """The use of CPU changes, with pods that are unready or not measured."""
    r = c.random
    c.add_nodes(1)
    c.workload(
        "StatefulSet", "app", {"resources": requests("100m"), "annotations": {"age": "1000"}}, replicas=6, podManagementPolicy="Parallel"
    )
    c.settle()
    dial = "Dial" + c.ns
    c.crd(
        dial,
        {
            "subresources": {
                "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size", "labelSelectorPath": ".status.selector"}
            }
        },
    )
    c.create(dial, "d", spec={"size": 6}, status={"size": 6, "selector": "app=app"})
    target = r.choice(
        [{"type": "Utilization", "averageUtilization": r.choice([50, 80, 150])}, {"type": "AverageValue", "averageValue": "70m"}]
    )
    use: Json = {}
    c.mocks.usage = lambda p: use.get(name(p))
    c.autoscaler("d", [{"type": "Resource", "resource": {"name": "cpu", "target": target}}], kind=dial, high=40)
    c.wait(lambda: condition(c.one("HorizontalPodAutoscaler", "d"), "ScalingActive"), 60)
    for step in range(steps):
        level = r.choice([20, 60, 90, 200])
        pods = {name(p): (r.choice(["ready"] * 4 + ["new", "failing", "unmeasured"]), level + r.randrange(30)) for p in c.pods()}
        use.clear()
        time.sleep(2.5)
        for pod, (how, _) in pods.items():
            c.run(c.one("Pod", pod), how in ("ready", "unmeasured"), since=9000 if how == "new" else 500)
        c.patch(dial, "d", spec={"size": 6})
        time.sleep(5)
        use.update({pod: {"c": {"cpu": f"{millis}m"}} for pod, (how, millis) in pods.items() if how != "unmeasured"})
        c.see(
            f"{step}: {target} {list(pods.values())}",
            lambda: {"size": c.one(dial, "d")["spec"]["size"], "measured": c.status("HorizontalPodAutoscaler", "d").get("currentMetrics")},
            8,
        )


def register(walk: Callable[..., None], title: str, *arguments: str, **how: Json) -> None:
    """The title is the seed."""
    scenario(name=f"walk-{title}", **how)(lambda c: walk(c, *arguments))


for workload in ("Deployment", "StatefulSet", "DaemonSet"):
    for seed in "abc":
        register(workload_walk, f"{workload.lower()}-{seed}", workload, long=seed != "a")
    register(workload_walk, f"{workload.lower()}-new-leader", workload, new_leader_after="5:")
for seed in "abc":
    register(job_walk, f"job-{seed}", long=seed != "a")
register(job_walk, "job-new-leader", new_leader_after="1:")
for seed in "ab":
    register(autoscaler_walk, f"hpa-{seed}", long=True)
