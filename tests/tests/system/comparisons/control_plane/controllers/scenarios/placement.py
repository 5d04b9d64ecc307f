"""Placement by resources, affinity and priority."""

from ..case import Case
from ..objects import Look, condition, name, near, requests, rolling, state
from ..scenario import scenario


def places(c: Case) -> Look:
    return lambda: {name(p): c.placed(name(p)) for p in c.pods()}


@scenario("scheduler/preemption: TestPodPriorityResolution", long=True)
def priorities_of_the_system(c: Case) -> None:
    """The two classes of the system, and one that does not exist."""
    c.add_nodes(1)
    c.note(
        "responses",
        {
            class_name: c.attempt(c.pod, class_name, priorityClassName=class_name)
            for class_name in ("system-node-critical", "system-cluster-critical", "none")
        },
    )
    c.see("pods", lambda: {name(p): [p["spec"]["priority"], p["spec"]["preemptionPolicy"], state(p)] for p in c.pods()})


@scenario("scheduler/filters: TestPodAffinityMatchLabelKeyEnablement", long=True)
def affinity_by_label_keys(c: Case) -> None:
    """matchLabelKeys and mismatchLabelKeys are merged into the selector, and decide."""
    a, b = c.add_nodes(2)
    c.pod("one", "db", nodeName=a, labels={"team": "x"})
    c.pod("two", "db", nodeName=b, labels={"team": "y"})
    c.quiet(1.5)
    c.pod("same", labels={"team": "y"}, affinity=near("podAffinity", "db", matchLabelKeys=["team"]))
    c.pod("other", labels={"team": "y"}, affinity=near("podAffinity", "db", mismatchLabelKeys=["team"]))
    c.see("placed", places(c))
    c.note("affinity", [c.one("Pod", p)["spec"]["affinity"] for p in ("same", "other")])


@scenario(
    "scheduler/preemption: TestDisablePreemption",
    config={"profiles": [{"schedulerName": "default-scheduler", "plugins": {"postFilter": {"disabled": [{"name": "DefaultPreemption"}]}}}]},
)
def preemption_is_switched_off(c: Case) -> None:
    """Without the plugin nobody is preempted."""
    c.add_nodes(1, cpu="500m")
    c.pod("low", resources=requests("400m"))
    c.quiet(1.5)
    c.pod("high", resources=requests("300m"), priorityClassName=c.priority(1000))
    c.see("after", lambda: {**c.by_name(), "nominated": c.status("Pod", "high").get("nominatedNodeName")}, 4)


@scenario("scheduler/filters: TestNodeResourcesFilter", alone=True)
def room_on_a_node(c: Case) -> None:
    """Pods that fit exactly, and that lack each resource."""
    c.add_nodes(1, cpu="3", memory="3G", **{"example.com/dongle": "1", "hugepages-2Mi": "4Mi"})
    c.pod("first", resources=requests("2", "2G"))
    c.quiet(1.5)
    for pod, wants in {
        "large": requests("2", "2G"),
        "dongles": {"limits": {"example.com/dongle": "2"}},
        "pages": {"limits": {"hugepages-2Mi": "6Mi", "memory": "1"}},
        "disk": {"requests": {"ephemeral-storage": "101Gi"}},
        "exact": requests("1", "1G"),
    }.items():
        c.pod(pod, resources=wants)
        c.await_placement(pod)
    c.see("placed", places(c))


@scenario("scheduler/preemption: TestPDBInPreemption", alone=True)
def victim_outside_a_budget(c: Case) -> None:
    """A pod of higher priority goes in place of two that a budget protects."""
    c.add_nodes(1, cpu="500m")
    low = c.priority(100)
    middle = c.priority(200)
    high = c.priority(300)
    for pod, app, class_ in (("low1", "db", low), ("low2", "db", low), ("middle", "web", middle)):
        c.pod(pod, app, resources=requests("100m"), priorityClassName=class_)
    c.budget("db", minAvailable=2)
    c.quiet(1.5)
    c.linger.add("*")
    c.pod("urgent", resources=requests("300m"), priorityClassName=high)
    c.see("victims", lambda: {name(p): [state(p), condition(p, "DisruptionTarget")] for p in c.pods()})
    c.thaw()
    c.see("placed", c.by_name)


@scenario("scheduler: TestAllocatable", alone=True)
def capacity_and_allocatable(c: Case) -> None:
    """A node without allocatable offers its capacity; then it reserves most of it."""
    node = c.node("n", status={"capacity": {"cpu": "30m", "memory": "30", "pods": "32"}, "allocatable": None})
    c.await_nodes()
    c.pod("a", resources=requests("20m", "20"))
    c.see("by capacity", places(c))
    c.patch("Node", node, "status", status={"allocatable": {"cpu": "10m", "memory": "10", "pods": "32"}})
    c.delete("Pod", "a")
    c.quiet(1.5)
    c.pod("b", resources=requests("20m", "20"))
    c.see("by allocatable", places(c))


@scenario("kubernetes/kubernetes#116891", alone=True)
def rollout_against_its_own_anti_affinity(c: Case) -> None:
    """Three pods avoid each other on three nodes: the surge waits, until maxUnavailable is raised."""
    c.add_nodes(3)
    c.workload("Deployment", "web", {"affinity": near("podAntiAffinity", "web")}, replicas=3)
    c.quiet(1.5)
    c.set_image("Deployment", "web", "v2")
    c.see("stuck", lambda: {"pods": c.tally(), "why": c.placed(name(c.pods(only="pending")[0]))})
    c.spec("Deployment", "web", strategy=rolling(maxSurge=1, maxUnavailable=1))
    c.wait(lambda: c.tally() == {"v2 ready": 3}, 40)
    c.see("done", c.by_node)


@scenario("deckhouse/deckhouse#21898", long=True)
def rollout_with_anti_affinity_by_revision(c: Case) -> None:
    """With matchLabelKeys, a rollout passes on two nodes."""
    c.add_nodes(2)
    c.workload("Deployment", "web", {"affinity": near("podAntiAffinity", "web", matchLabelKeys=["pod-template-hash"])}, replicas=2)
    c.quiet(1.5)
    c.set_image("Deployment", "web", "v2")
    c.wait(lambda: c.tally() == {"v2 ready": 2})
    c.see("done", c.by_node)
