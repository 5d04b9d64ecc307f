"""Evictions and drains."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from testbed import Json

from ..case import Case
from ..objects import condition, name, path, stamp
from ..scenario import scenario


@scenario("evictions: TestEvictionWithPrecondition", long=True)
def eviction_with_preconditions(c: Case) -> None:
    """Evictions with a right and a wrong uid and version."""
    c.add_nodes(1)
    seen = {}
    for label in ("version", "own-uid", "both", "old-version", "other-uid"):
        c.pod(label)
    c.quiet(1.5)
    for label in ("version", "own-uid", "both", "old-version", "other-uid"):
        m = c.get("Pod", label)["metadata"]
        asked = {
            "version": {"resourceVersion": m["resourceVersion"]},
            "own-uid": {"uid": m["uid"]},
            "both": {"uid": m["uid"], "resourceVersion": m["resourceVersion"]},
            "old-version": {"resourceVersion": "7"},
            "other-uid": {"uid": "1"},
        }[label]
        seen[label] = c.attempt(
            c.api,
            "POST",
            path("Pod", c.ns, label) + "/eviction",
            {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": label}, "deleteOptions": {"preconditions": asked}},
        )
    c.note("responses", seen)
    c.see("left", lambda: {name(p): condition(p, "DisruptionTarget").get("status", "none") for p in c.pods()})


@scenario("evictions: TestConcurrentEvictionRequests", long=True)
def evictions_at_once(c: Case) -> None:
    """Ten evictions at once, under a budget that allows all, and under one that allows three."""
    c.add_nodes(1)
    c.linger.add("*")
    for app, least in (("free", 0), ("tight", 7)):
        for at in range(10):
            c.pod(f"{app}{at}", app)
        c.budget(app, minAvailable=least)
        c.see(app + " before", partial(c.status, "PodDisruptionBudget", app))
        with ThreadPoolExecutor(10) as pool:
            responses = list(pool.map(c.evict, [f"{app}{at}" for at in range(10)]))
        c.note(app, {"evicted": responses.count("done"), "others": sorted({str(a) for a in responses} - {"done"})})
        c.see(app + " status", partial(c.status, "PodDisruptionBudget", app))


@scenario("disruption: TestStalePodDisruption", long=True)
def stale_disruption_target(c: Case) -> None:
    """The condition DisruptionTarget on a pod that stays, is deleted, was ended by its node, or has failed."""
    c.add_nodes(1)
    c.linger.add("*")
    pods = {"stays": ("Running", ""), "deleted": ("Running", ""), "by-node": ("Running", "TerminationByKubelet"), "failed": ("Failed", "")}
    for pod in pods:
        c.pod(pod)
    c.quiet(1.5)
    for pod, (phase, why) in pods.items():
        c.patch(
            "Pod",
            pod,
            "status",
            "strategic-merge",
            status={
                "phase": phase,
                "conditions": [{"type": "DisruptionTarget", "status": "True", "reason": why, "lastTransitionTime": stamp(-112)}],
            },
        )
    c.delete("Pod", "deleted")

    def look() -> Json:
        return {name(p): condition(p, "DisruptionTarget") for p in c.pods()}

    c.note("at first", look()["stays"].get("status", "True"))
    time.sleep(14)
    c.see("later", look)


@scenario("rancher/system-upgrade-controller#78", long=True)
def drain_under_budgets(c: Case) -> None:
    """`kubectl drain` of a node with a lone protected pod, and again once the pod has a twin."""
    a = c.add_nodes(1)[0]
    c.workload("Deployment", "web", replicas=1)
    c.workload("DaemonSet", "agent")
    c.budget("web", minAvailable=1)
    c.quiet(1.5)
    c.add_nodes(1)

    def drain(seconds: int) -> Json:
        return c.kubectl("drain", a, "--ignore-daemonsets", f"--timeout={seconds}s")

    c.note("blocked", "violate" in drain(4))
    c.spec("Deployment", "web", replicas=2)
    c.note("drained", f"{a} drained" in drain(40))
    c.see("pods", c.by_node)
