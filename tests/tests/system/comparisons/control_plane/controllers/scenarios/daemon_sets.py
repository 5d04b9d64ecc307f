"""DaemonSets."""

from testbed import Json

from ..case import Case
from ..objects import Look, name, rolling
from ..scenario import scenario

DAEMON_SET = "DaemonSet"


def whole(c: Case) -> Look:
    return lambda: {"pods": c.by_node(), "status": c.status(DAEMON_SET, "agent")}


def counts(c: Case) -> Look:
    return lambda: {"pods": c.tally(), "status": c.status(DAEMON_SET, "agent")}


def on(c: Case, node: str) -> Json:
    return next(p for p in c.pods() if p["spec"].get("nodeName") == node)


@scenario("kubernetes/kubernetes#73011")
def daemonset_update_with_a_dead_node(c: Case) -> None:
    """One pod is not ready on a node that ends no pods; the update is tried with maxUnavailable 1 and 2."""
    nodes = c.add_nodes(3)
    c.workload(DAEMON_SET, "agent", {"tolerations": [{"operator": "Exists", "effect": "NoSchedule"}]})
    c.see("start", whole(c))
    c.run(on(c, nodes[0]), False)
    c.frozen.add(nodes[0])
    c.taint(nodes[0], "dead")
    c.settle()
    c.set_image(DAEMON_SET, "agent", "v2")
    c.see("stuck", whole(c))
    c.delete("Pod", name(on(c, nodes[0])), gracePeriodSeconds=0)
    c.see("forced", whole(c))
    c.spec(DAEMON_SET, "agent", updateStrategy=rolling(maxUnavailable=2))
    c.see("wider", whole(c))


@scenario("kubernetes/kubernetes#118823")
def daemonset_surge_drops_a_toleration(c: Case) -> None:
    """An update with surge no longer tolerates the taint of two nodes."""
    c.add_nodes(2, taints=[{"key": "master", "effect": "NoSchedule"}])
    c.add_nodes(2)
    c.workload(
        DAEMON_SET,
        "agent",
        {"tolerations": [{"key": "master", "operator": "Exists"}]},
        updateStrategy=rolling(maxSurge="10%", maxUnavailable=0),
    )
    c.see("start", whole(c))
    c.patch(DAEMON_SET, "agent", spec={"template": {"spec": {"tolerations": None, "containers": [{"name": "c", "image": "v2"}]}}})
    c.see("updated", whole(c))


@scenario("kubernetes/kubernetes#123232")
def daemonset_three_broken_updates(c: Case) -> None:
    """Three broken updates in a row take down no more than maxUnavailable."""
    c.add_nodes(3)
    c.workload(DAEMON_SET, "agent")
    c.see("start", counts(c))
    for step in ("unready2", "unready3", "unready4", "v5"):
        c.set_image(DAEMON_SET, "agent", step)
        c.see(step, counts(c))


@scenario()
def daemonset_broken_surge_is_not_done(c: Case) -> None:
    """The new pods of a surge cannot start. The status, and with it `kubectl rollout status`, must not say that the rollout is done."""
    c.add_nodes(1)
    c.workload(DAEMON_SET, "agent", updateStrategy=rolling(maxSurge=1, maxUnavailable=0))
    c.see("start", whole(c))
    c.set_image(DAEMON_SET, "agent", "bad2")
    c.see("stuck", whole(c))
    c.note("kubectl", c.kubectl("rollout", "status", "ds/agent", "--watch=false"))


@scenario()
def daemonset_surge_over_a_crashing_pod(c: Case) -> None:
    """The old pod crashes and holds a host port that the repaired one needs."""
    c.add_nodes(1)
    c.workload(
        DAEMON_SET,
        "agent",
        {"tag": "unready1", "container": {"ports": [{"containerPort": 80, "hostPort": 8080}]}},
        updateStrategy=rolling(maxSurge=1, maxUnavailable=0),
    )
    c.see("start", whole(c))
    c.set_image(DAEMON_SET, "agent", "v2")
    c.see("repaired", whole(c), 7)


@scenario()
def daemonset_ended_pod_with_a_finalizer(c: Case) -> None:
    """A deleted pod has ended, and a finalizer keeps its object: the node needs a new pod."""
    c.add_nodes(1)
    c.workload(DAEMON_SET, "agent")
    c.see("start", whole(c))
    pod = name(c.pods()[0])
    c.patch("Pod", pod, metadata={"finalizers": ["example.com/audit"]})
    c.delete("Pod", pod)
    c.see("deleted", whole(c))
    c.patch("Pod", pod, metadata={"finalizers": None})
    c.see("released", whole(c))


@scenario()
def daemonset_tolerations_replace_timed_ones(c: Case) -> None:
    """A template tolerates unreachable nodes for a time; the controller's own toleration, without a limit, takes its place."""
    c.add_nodes(1)
    c.workload(
        DAEMON_SET,
        "agent",
        {
            "hostNetwork": True,
            "tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5}],
        },
    )
    c.see("tolerations", lambda: c.pods()[0]["spec"]["tolerations"])
    c.see("affinity", lambda: c.pods()[0]["spec"]["affinity"])


@scenario()
def daemonset_failed_pods_and_history(c: Case) -> None:
    """A pod fails, OnDelete waits, and history is cut."""
    nodes = c.add_nodes(2)
    c.workload(DAEMON_SET, "agent", updateStrategy={"type": "OnDelete"}, revisionHistoryLimit=1)
    c.see("start", whole(c))
    for step in ("v2", "v3", "v4"):
        c.set_image(DAEMON_SET, "agent", step)
        c.see(step, whole(c))
    c.end(on(c, nodes[0]), 1)
    c.see("one failed", whole(c))
    c.see("history is cut", lambda: 2 not in [r["revision"] for r in c.all("ControllerRevision")])
    c.see("events", lambda: c.events(DAEMON_SET, messages=True))
