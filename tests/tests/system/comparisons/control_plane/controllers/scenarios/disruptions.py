"""Pods that are evicted, or collected with their node."""

from ..case import Case
from ..objects import Look, among, condition, match, name, path, state
from ..scenario import scenario
from .replicas import HELD, summary


def fates(c: Case) -> Look:
    return lambda: {name(p): [state(p), p["status"]["phase"], condition(p, "DisruptionTarget")] for p in c.pods()}


@scenario("disruption: TestEmptySelector, TestSelectorsForPodsWithoutLabels, TestPatchCompatibility", long=True)
def budget_selectors(c: Case) -> None:
    """Empty, missing and negative selectors meet a pod without labels. A patch replaces a selector whole."""
    c.add_nodes(1)
    c.pod("web")
    c.pod("bare", metadata={"labels": None})
    c.settle()
    for budget, selector in {"empty": {}, "missing": None, "negative": among("app", operator="DoesNotExist")}.items():
        c.budget(budget, selector=selector, minAvailable=1)
    c.see("counted", summary(c, "PodDisruptionBudget"))
    c.note("two budgets", c.evict("bare"))
    c.note("patched", c.spec("PodDisruptionBudget", "negative", selector=match(app="web"))["spec"])


@scenario("evictions: TestTerminalPodEviction, TestEvictionWithFinalizers, TestEvictionVersions", long=True)
def eviction_of_held_and_ended_pods(c: Case) -> None:
    """Pods that have ended or not started need no budget, and a dry run leaves no condition."""
    c.add_nodes(1)
    c.linger.add("*")
    for pod, app in {"ended": "web", "pending": "web", "needed": "web", "free": "other", "tried": "other"}.items():
        c.pod(pod, app, metadata=HELD, tag="hold" if pod == "pending" else "v1")
    c.budget("web", minAvailable=3)
    c.settle()
    c.end(c.one("Pod", "ended"))
    c.settle()
    c.note("evictions", [c.evict(pod) for pod in ("ended", "pending", "needed", "free")])
    for version in ("v1", "v1beta1", "v2"):
        body = {"apiVersion": f"policy/{version}", "kind": "Eviction", "metadata": {"name": "tried"}, "deleteOptions": {"dryRun": ["All"]}}
        c.note(version, c.attempt(c.api, "POST", path("Pod", c.ns, "tried") + "/eviction", body))
    c.see("pods", fates(c))


@scenario("podgc: TestPodGcOrphanedPodsWithFinalizer, TestTerminatingOnOutOfServiceNode", long=True)
def held_pods_of_lost_nodes(c: Case) -> None:
    """One node is deleted, and one is out of service. Pods that have ended keep their phase."""
    gone, broken = c.add_nodes(2)
    c.frozen |= {gone, broken}
    c.pod("pending", nodeName=gone, metadata=HELD)
    c.end(c.pod("succeeded", nodeName=gone, metadata=HELD))
    c.end(c.pod("failed", nodeName=gone, metadata=HELD), 1)
    c.run(c.pod("terminating", nodeName=broken, metadata=HELD))
    c.delete("Pod", "terminating")
    c.taint(broken, "node.kubernetes.io/out-of-service", "NoSchedule")
    c.node_says(broken, Ready="False")
    c.delete("Node", gone)
    c.wait(lambda: len(c.pods(only="terminating")) == 4, 100)
    c.see("collected", fates(c))


@scenario("node: TestEvictionForNoExecuteTaintAddedByUser, TestTaintBasedEvictions", long=True)
def tolerations_of_every_length(c: Case) -> None:
    """A taint evicts the pods that tolerate it for no time, or not at all."""
    node = c.add_nodes(1)[0]
    c.linger.add("*")
    c.pod("none")
    for pod, seconds in {"zero": 0, "negative": -1, "long": 900, "always": None}.items():
        c.pod(pod, tolerations=[{"key": "busy", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}])
    c.settle()
    c.taint(node, "busy", "NoExecute")
    c.see("tainted", fates(c))
