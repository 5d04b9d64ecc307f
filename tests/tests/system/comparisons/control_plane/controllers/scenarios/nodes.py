"""The life of nodes, taints, and the collection of pods."""

import time

from testbed import Json

from ..case import Case
from ..objects import Look, condition, stamp
from ..scenario import QUICK_FAILOVER, scenario


def whole(c: Case) -> Look:
    return lambda: {"pods": c.by_name(), "taints": {n: c.taints(n) for n in c.nodes if c.one("Node", n)}}


def evicting(c: Case) -> Json:
    return sum(any("NoExecute" in t for t in c.taints(n)) for n in c.nodes)


def tolerate(key: str, seconds: Json = None, **more: Json) -> Json:
    return {"key": key, "operator": "Exists", "effect": "NoExecute", **({} if seconds is None else {"tolerationSeconds": seconds}), **more}


def silence(c: Case, *nodes: Json) -> None:
    c.frozen.update(nodes)
    c.wait(lambda: all(condition(c.one("Node", n), "Ready")["status"] == "Unknown" for n in nodes), 60)


def zone(c: Case, count: int) -> Json:
    """Nodes in a zone of their own, and a healthy one elsewhere."""
    made = c.add_nodes(count, zone=c.own("a"))
    c.add_nodes(1, zone=c.own("b"))
    time.sleep(6)
    return made


@scenario("k3s-io/k3s#1264", flags=QUICK_FAILOVER, long=True)
def node_powered_off(c: Case) -> None:
    """With the usual flags for quick failover, one node of three is powered off and comes back."""
    nodes = zone(c, 2)
    c.frozen.add(nodes[1])
    c.patch("Node", nodes[1], spec={"unschedulable": True})
    c.frozen.clear()
    c.patch("Node", c.nodes[2], spec={"unschedulable": True})
    c.settle()
    c.workload("Deployment", "web", replicas=1)
    c.workload("StatefulSet", "db", replicas=1)
    c.workload("DaemonSet", "agent")
    c.service("web")
    c.settle()

    def look() -> Json:
        return {
            "pods": c.by_node(),
            "taints": c.taints(nodes[0]),
            "endpoints": sorted(e["conditions"]["ready"] for s in c.all("EndpointSlice") for e in s["endpoints"]),
        }

    c.patch("Node", nodes[1], spec={"unschedulable": False})
    silence(c, nodes[0])
    c.wait(lambda: evicting(c))
    c.see("silent", look)
    c.note("conditions", c.one("Node", nodes[0])["status"]["conditions"])
    c.wait(lambda: len(c.pods(only="terminating")) == 2, 40)
    c.see("evicted", look)
    c.note("reason", condition(c.one("Pod", "db-0"), "DisruptionTarget").get("reason"))
    c.taint(nodes[0], "node.kubernetes.io/out-of-service", "NoExecute")
    c.wait(lambda: not c.pods(only="terminating") and len(c.pods(only="ready")) == 4, 60)
    c.see("out of service", look, 4)
    c.see("events", lambda: [e for e in c.events("Node", "Pod") if "Schedul" not in e])


@scenario("kubernetes/kubernetes#30536", flags=QUICK_FAILOVER, alone=True)
def node_all_are_silent(c: Case) -> None:
    """All nodes fall silent: nothing is evicted, but for a race of upstream that may take the first node. Then one comes back."""
    nodes = c.add_nodes(3)
    c.pod("a", nodeName=nodes[0])
    c.pod("b", nodeName=nodes[1])
    time.sleep(6)
    silence(c, *nodes)
    time.sleep(35)
    c.note("at most one node evicts", evicting(c) <= 1)
    c.frozen.discard(nodes[2])
    c.node_says(nodes[2], Ready="True")
    c.wait(lambda: len(c.pods(only="terminating")) == 2, 90)
    c.see("one is back", c.by_name)


@scenario(flags=QUICK_FAILOVER, long=True)
def node_whole_zone_is_lost(c: Case) -> None:
    """All three nodes of a zone fall silent while another zone is healthy: their pods are evicted, one node every 10 s."""
    nodes = zone(c, 3)
    for at, node in enumerate(nodes):
        c.pod(f"p{at}", nodeName=node)
    c.settle()
    silence(c, *nodes)
    c.wait(lambda: len(c.pods(only="terminating")) == 3, 90)
    c.see("90 s later", lambda: {"pods": c.tally(), "nodes that evict": evicting(c)})


@scenario(flags=QUICK_FAILOVER, long=True)
def node_most_of_a_zone_is_lost(c: Case) -> None:
    """Three of four nodes of a zone are not ready at once: eviction is held back, but for the first node at most."""
    nodes = zone(c, 4)
    for node in nodes[:3]:
        c.node_says(node, Ready="False")
    time.sleep(35)
    c.note("at most one node evicts", evicting(c) <= 1)
    c.node_says(nodes[0], Ready="True")
    c.wait(lambda: evicting(c) == 2, 40)
    c.see("two of four", lambda: evicting(c))


@scenario(flags=QUICK_FAILOVER, long=True)
def node_reports_not_ready(c: Case) -> None:
    """A node that lives reports NotReady for some seconds, as when its runtime restarts: its pods stay ready and in their Service."""
    node = zone(c, 2)[0]
    c.pod("web", nodeName=node, tolerations=[{"operator": "Exists"}])
    c.service("web")
    c.settle()

    def look() -> Json:
        return {**whole(c)(), "endpoints": [e["conditions"]["ready"] for s in c.all("EndpointSlice") for e in s["endpoints"]]}

    c.node_says(node, Ready="False")
    c.wait(lambda: evicting(c))
    c.see("not ready", look)
    c.node_says(node, Ready="True")
    c.wait(lambda: not evicting(c))
    c.see("ready again", look)


@scenario(flags=QUICK_FAILOVER, long=True)
def node_flaps_between_not_ready_and_silent(c: Case) -> None:
    """A sick node reports NotReady, falls silent, and reports again, more often than its pods tolerate: they are evicted all the same."""
    node = zone(c, 2)[0]
    c.pod("web", nodeName=node, tolerations=[tolerate("node.kubernetes.io/not-ready", 40), tolerate("node.kubernetes.io/unreachable", 40)])
    c.settle()
    c.frozen.add(node)
    for _ in range(3):
        c.node_says(node, Ready="False")
        time.sleep(30)
    c.see("90 s later", c.by_name)


@scenario()
def node_conditions_become_taints(c: Case) -> None:
    """Pressure, a missing network and a cordon come and go."""
    node = c.add_nodes(1)[0]
    c.node_says(node, MemoryPressure="True", DiskPressure="True", PIDPressure="True", NetworkUnavailable="True")
    c.patch("Node", node, spec={"unschedulable": True})
    c.see("sick", whole(c))
    c.node_says(node, MemoryPressure="False", DiskPressure="Unknown", PIDPressure="False", NetworkUnavailable="False")
    c.patch("Node", node, spec={"unschedulable": False})
    c.see("well", whole(c))


@scenario(long=True)
def taint_by_hand_with_a_timed_toleration(c: Case) -> None:
    """`kubectl taint node N key:NoExecute`, and pods that tolerate it not at all, for 8 s, and for ever."""
    node = c.add_nodes(1)[0]
    for pod, tolerations in {"none": [], "timed": [tolerate("repair", 8)], "always": [tolerate("repair")]}.items():
        c.pod(pod, nodeName=node, tolerations=tolerations)
    c.settle()
    c.kubectl("taint", "node", node, "repair:NoExecute")
    c.wait(lambda: not c.one("Pod", "none"))
    time.sleep(30)
    c.see("30 s later", c.by_name)


@scenario(long=True)
def taint_removed_in_time(c: Case) -> None:
    """A taint goes before the toleration ends; and of two tolerations of one taint, the first counts."""
    a, b = c.add_nodes(2)
    c.pod("spared", nodeName=a, tolerations=[tolerate("repair", 25)])
    c.pod("first-for-ever", nodeName=b, tolerations=[{"operator": "Exists"}, tolerate("repair", 3)])
    c.pod("first-long", nodeName=b, tolerations=[tolerate("repair", 600), tolerate("repair", 3)])
    c.settle()
    for node in (a, b):
        c.taint(node, "repair", "NoExecute", timeAdded=stamp())
    time.sleep(4)
    c.taint(a, "repair", None)
    time.sleep(27)
    c.see("later", c.by_name)


@scenario(long=True)
def pods_of_a_deleted_node(c: Case) -> None:
    """A Node is deleted with its pods, and a Job counts its pod as failed."""
    node = c.add_nodes(1)[0]
    c.pod("bare", metadata={"finalizers": ["example.com/keep"]})
    c.job("work", backoffLimit=0)
    c.service("bare")
    c.settle()
    c.frozen.add(node)
    c.delete("Node", node)
    c.wait(lambda: c.pods("bare", "terminating") and condition(c.one("Job", "work"), "Failed"), 120)
    c.see(
        "collected",
        lambda: {
            "phase": c.status("Pod", "bare")["phase"],
            "why": condition(c.one("Pod", "bare"), "DisruptionTarget")["reason"],
            "job": c.status("Job", "work"),
            "endpoints": [s["endpoints"] for s in c.all("EndpointSlice")],
        },
    )


@scenario("dell/omnia#3798", flags={"terminated-pod-gc-threshold": "3"}, long=True)
def pods_beyond_the_threshold_of_terminated_ones(c: Case) -> None:
    """With a low threshold the oldest finished pods go, and a Job still counts all of its own."""
    c.add_nodes(1)
    for at in range(5):
        c.pod(f"p{at}", tag="hold")
        c.await_placement(f"p{at}")
        c.end(c.one("Pod", f"p{at}"))
        time.sleep(1.1)
    c.wait(lambda: len(c.pods()) == 3, 45)
    c.see("kept", c.by_name)
    c.job("work", parallelism=5, completions=5)
    c.settle()
    for pod in c.pods("work"):
        c.end(pod)
    c.wait(lambda: len(c.pods()) == 3, 45)
    c.see("job", lambda: c.status("Job", "work"))
