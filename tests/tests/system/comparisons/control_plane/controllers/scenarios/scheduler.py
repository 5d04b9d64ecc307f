"""The scheduler, by hand. Those that compare its messages, which count all nodes, run alone."""

import re
from collections import Counter

from testbed import Json

from ..case import Case
from ..mocks import EXTENDER_URL, serve
from ..objects import (
    HOST,
    ZONE,
    Look,
    condition,
    deleting,
    name,
    near,
    requests,
    spread,
    state,
)
from ..scenario import scenario


def fit(kind: str) -> Json:
    return {
        "name": "NodeResourcesFit",
        "args": {"scoringStrategy": {"type": kind, "resources": [{"name": "cpu", "weight": 1}, {"name": "memory", "weight": 1}]}},
    }


def short(message: str) -> Json:
    return re.sub("taint \\{[^}]*\\}", "taint(s)", message)


def heaps(c: Case, prefix: str = "") -> Look:
    return lambda: sorted(Counter(p["spec"].get("nodeName") for p in c.pods(prefix)).values())


def on_nodes(c: Case) -> Look:
    return lambda: sorted(p["spec"].get("nodeName", "nowhere") for p in c.pods() if not deleting(p))


@scenario("kubernetes/kubernetes#106127")
def spread_with_a_cordoned_node(c: Case) -> None:
    """A cordoned, empty node counts as a domain unless nodeTaintsPolicy is Honor."""
    nodes = c.add_nodes(3)
    c.patch("Node", nodes[2], spec={"unschedulable": True})
    c.wait(lambda: c.taints(nodes[2]))
    c.workload("Deployment", "web", {"topologySpreadConstraints": [spread(HOST, "web")]}, replicas=4, strategy={"type": "Recreate"})
    c.see("ignored", on_nodes(c))
    c.patch(
        "Deployment", "web", spec={"template": {"spec": {"topologySpreadConstraints": [spread(HOST, "web", nodeTaintsPolicy="Honor")]}}}
    )
    c.see("honoured", on_nodes(c))


@scenario("zimmertr/Kubernetes-Manifests#498", long=True)
def spread_by_revision_beside_tainted_masters(c: Case) -> None:
    """A rollout is spread by revision over three workers, beside three tainted masters."""
    c.add_nodes(3, taints=[{"key": "master", "effect": "NoSchedule"}])
    c.add_nodes(3)
    rule = spread(HOST, "web", matchLabelKeys=["pod-template-hash"], nodeTaintsPolicy="Honor")
    c.workload("Deployment", "web", {"topologySpreadConstraints": [rule]}, replicas=6)
    c.see("start", on_nodes(c))
    c.set_image("Deployment", "web", "v2")
    c.see("updated", c.by_node)


@scenario("kubernetes/kubernetes#128307")
def preemption_with_budgets_on_both_nodes(c: Case) -> None:
    """Each node has a pod under a budget; one also has a pod of high priority."""
    a, b = c.add_nodes(2, cpu="2")
    c.budget("kept", minAvailable=2)
    for pod, app, node, level, cpu in (("high", "high", a, 1000, "1"), ("low", "kept", a, 1, "1"), ("mid", "kept", b, 100, "2")):
        c.pod(pod, app, nodeName=node, priorityClassName=c.priority(level), resources=requests(cpu))
    c.settle()
    c.linger.add("*")
    c.pod("top", priorityClassName=c.priority(10000), resources=requests("2"))
    c.see(
        "victims",
        lambda: {
            "pods": c.by_name(),
            "nominated": c.status("Pod", "top").get("nominatedNodeName"),
            "why": [condition(p, "DisruptionTarget") for p in c.pods(only="terminating")],
        },
    )
    c.thaw()
    c.see("placed", c.by_node)
    c.see("events", lambda: c.events("Pod"))


@scenario(
    "vitobotta/hetzner-k3s#694",
    config={
        "profiles": [
            {
                "schedulerName": "default-scheduler",
                "plugins": {"score": {"enabled": [{"name": "NodeResourcesFit", "weight": 1}]}},
                "pluginConfig": [fit("MostAllocated")],
            }
        ]
    },
)
def configuration_for_bin_packing(c: Case) -> None:
    """The usual file for bin packing."""
    c.add_nodes(3, cpu="4", memory="4Gi")
    for at in range(6):
        c.pod(f"p{at}", resources=requests("1", "1Gi"))
        c.await_placement(f"p{at}")
    c.see("pods on each node", heaps(c))


@scenario(
    config={
        "extenders": [
            {
                "urlPrefix": EXTENDER_URL,
                "enableHTTPS": True,
                "tlsConfig": {"insecure": True},
                "filterVerb": "filter",
                "nodeCacheCapable": True,
                "managedResources": [{"name": "example.com/gpu-memory", "ignoredByScheduler": True}],
            }
        ]
    }
)
def configuration_with_an_extender(c: Case) -> None:
    """An extender, as for shared GPUs, chooses the node for a resource that it manages."""
    serve(c.world)
    nodes = c.add_nodes(3)
    c.mocks.extender = lambda _verb, _request: {"nodenames": [nodes[1]]}
    c.pod("model", resources={"limits": {"example.com/gpu-memory": "4"}})
    c.see("placed", lambda: c.placed("model"))


@scenario(alone=True)
def scheduler_wakes_waiting_pods(c: Case) -> None:
    """A pod waits for each of these reasons, and is placed soon after the reason has gone."""
    node = c.add_nodes(1, cpu="2", zone="a")[0]
    c.namespace(c.own("other"))

    def labels(kind: str, title: str, **labels: Json) -> Look:
        return lambda: c.patch(kind, title, metadata={"labels": labels})

    def blocker(**how: Json) -> Look:
        return lambda: c.pod("blocker", nodeName=node, **how)

    port = {"ports": [{"containerPort": 1, "hostPort": 99}]}
    big = {"resources": requests("1500m")}

    def nothing() -> Json:
        return None

    def shrink() -> None:
        c.wait(lambda: c.pods("blocker", "ready"))
        c.patch("Pod", "blocker", "resize", "strategic-merge", spec={"containers": [{"name": "c", "resources": requests("100m")}]})

    def cordon() -> None:
        c.taint(node, "busy", None)
        c.patch("Node", node, spec={"unschedulable": True})

    trials: Json = {
        "label": (nothing, {"nodeSelector": {"disk": "ssd"}}, labels("Node", node, disk="ssd")),
        "taint": (lambda: c.taint(node, "busy"), {}, lambda: c.taint(node, "busy", None)),
        "own toleration": (
            lambda: c.taint(node, "busy"),
            {},
            lambda: c.patch(
                "Pod", "pod", spec={"tolerations": c.get("Pod", "pod")["spec"]["tolerations"] + [{"key": "busy", "operator": "Exists"}]}
            ),
        ),
        "cordon": (
            cordon,
            {},
            lambda: c.patch("Node", node, spec={"unschedulable": False}),
        ),
        "device": (
            nothing,
            {"resources": {"limits": {"example.com/gpu": "1"}}},
            lambda: c.patch("Node", node, "status", status={k: {"example.com/gpu": "1"} for k in ("capacity", "allocatable")}),
        ),
        "pod ends": (blocker(**big), big, lambda: c.end(c.one("Pod", "blocker"))),
        "pod shrinks": (blocker(**big), big, shrink),
        "own size": (
            nothing,
            {"resources": requests("9")},
            lambda: c.patch("Pod", "pod", "resize", "strategic-merge", spec={"containers": [{"name": "c", "resources": requests("1")}]}),
        ),
        "port": (blocker(container=port), {"container": port}, lambda: c.delete("Pod", "blocker")),
        "friend comes": (nothing, {"affinity": near("podAffinity", "blocker")}, blocker()),
        "friend is labelled": (blocker(), {"affinity": near("podAffinity", "friend")}, labels("Pod", "blocker", app="friend")),
        "enemy is relabelled": (blocker(), {"affinity": near("podAntiAffinity", "blocker")}, labels("Pod", "blocker", app="other")),
        "topology label": (nothing, {"topologySpreadConstraints": [spread("rack", "pod")]}, labels("Node", node, rack="1")),
        "gate": (
            nothing,
            {"schedulingGates": [{"name": "a"}]},
            lambda: c.patch("Pod", "pod", spec={"schedulingGates": None, "nodeSelector": {ZONE: "a"}}),
        ),
        "claim": (
            nothing,
            {"volumes": c.mounts("data")},
            lambda: (c.volume("pv", c.storage_class("disk")), c.claim("data", c.own("disk"))),
        ),
    }
    for reason, (before, how, change) in trials.items():
        before()
        c.quiet(0.7)
        c.pod("pod", **how)
        c.await_placement("pod")
        waiting = condition(c.one("Pod", "pod"), "PodScheduled")
        change()
        c.note(
            reason,
            {
                "reason": waiting.get("reason"),
                "message": short(waiting.get("message", "")),
                "placed": bool(c.wait(lambda: c.placed("pod") == node, 20)),
            },
        )
        for pod in ("pod", "blocker"):
            c.attempt(c.delete, "Pod", pod, gracePeriodSeconds=0)
        c.wait(lambda: not c.pods())


@scenario()
def preemption_keeps_the_room_for_its_pod(c: Case) -> None:
    """While victims terminate, lesser pods do not take the room, a greater one does, and one that never preempts waits."""
    c.add_nodes(1, cpu="4")

    def pod(n: str, level: int, cpu: str, **more: Json) -> Json:
        return c.pod(n, priorityClassName=c.priority(level, **more), resources=requests(cpu))

    def look() -> Json:
        return {name(p): [state(p), None if "nodeName" in p["spec"] else p["status"].get("nominatedNodeName")] for p in c.pods()}

    pod("low", 1, "3")
    c.settle()
    c.linger.add("*")
    pod("polite", 50, "4", preemptionPolicy="Never")
    c.see("never", look)
    pod("high", 100, "4")
    c.see("nominated", look)
    pod("small", 2, "1")
    c.see("a lesser pod", look)
    pod("top", 1000, "4")
    c.see("a greater pod", look)
    c.thaw()
    c.see("victim has gone", look)


@scenario()
def scheduler_counts_requests(c: Case) -> None:
    """Init containers, sidecars, overhead and pod-level resources, on a node with 4 CPUs."""
    node = c.add_nodes(1, cpu="4")[0]
    c.create("RuntimeClass", c.own("vm"), handler="vm", overhead={"podFixed": {"cpu": "1"}})
    c.quiet(1)

    def init(n: str, cpu: str, **more: Json) -> Json:
        return {"name": n, "image": "v1", "resources": requests(cpu), **more}

    def side(n: str, cpu: str) -> Json:
        return init(n, cpu, restartPolicy="Always")

    pods: Json = {
        "init": {"initContainers": [init("i", "4")]},
        "sidecar-then-init": {"initContainers": [side("s", "1"), init("i", "4")]},
        "init-then-sidecar": {"initContainers": [init("i", "4"), side("s", "1")]},
        "sidecars": {"initContainers": [side("s", "1"), side("t", "1500m")]},
        "overhead": {"runtimeClassName": c.own("vm"), "initContainers": [init("i", "3500m")]},
        "whole": {},
    }
    for pod, how in pods.items():
        made = c.template(pod, resources=requests("2"), **how)
        made["spec"].update({"resources": requests("5")} if pod == "whole" else {})
        c.create("Pod", pod, **made)
        c.note(pod, c.await_placement(pod) == node)
        c.delete("Pod", pod, gracePeriodSeconds=0)
        c.quiet(0.5)


@scenario()
def scheduler_binding_is_refused(c: Case) -> None:
    """Admission refuses bindings for a while; and a pod of another scheduler is left alone."""
    node = c.add_nodes(1)[0]
    allow = c.deny("hold", "pods/binding", "CREATE")
    c.pod("web")
    c.pod("foreign", schedulerName="other")

    def look() -> Json:
        return {name(p): [state(p), condition(p, "PodScheduled").get("reason")] for p in c.pods()}

    c.see("refused", look)
    allow()
    c.wait(lambda: c.placed("web") == node)
    c.see("allowed", look)


@scenario(long=True)
def spread_by_default(c: Case) -> None:
    """Without constraints, replicas are spread over zones and nodes; minDomains holds pods back."""
    for zone in "ab":
        c.add_nodes(2, zone=zone)
    c.workload("Deployment", "web", replicas=8)
    c.see("default", heaps(c))
    c.workload("Deployment", "far", {"topologySpreadConstraints": [spread(ZONE, "far", minDomains=3)]}, replicas=4)
    c.see("two of three domains", lambda: c.tally("far"))
    c.add_nodes(1, zone="c")
    c.see("three", lambda: c.tally("far"))
