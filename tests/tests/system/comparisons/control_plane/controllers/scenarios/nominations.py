"""Preemption for other reasons than room, and nominations that are overtaken."""

from testbed import Json

from ..case import Case
from ..objects import HOST, Look, name, near, requests, spread, state
from ..scenario import scenario


def pods(c: Case) -> Look:
    """The state of each pod, with its node or else its nomination."""
    return lambda: {name(p): [state(p), p["spec"].get("nodeName") or [p["status"].get("nominatedNodeName")]] for p in c.pods()}


def arrive(c: Case, pod: str, priority: int, cpu: str = "0", **how: Json) -> None:
    c.pod(pod, priorityClassName=c.priority(priority), resources=requests(cpu), **how)
    c.see(pod, pods(c), 4)


def nominate(c: Case) -> str:
    """Returns a node on which the pod `middle` waits for its victim."""
    node = c.add_nodes(1)[0]
    c.linger.add("*")
    arrive(c, "low", 1, "5")
    arrive(c, "middle", 2, "7")
    return node


@scenario("scheduler/preemption: TestNominatedNode, TestAsyncPreemption, TestPreemptionStarvation", long=True)
def nomination_is_overtaken(c: Case) -> None:
    """A lower pod may not use the reserved room, and a higher one takes it."""
    nominate(c)
    arrive(c, "lower", 0, "3")
    arrive(c, "high", 3, "6")
    c.thaw()
    c.wait(lambda: c.pods("high", "ready"))
    c.see("ended", pods(c))


@scenario("scheduler: TestPreferNominatedNode, TestUpdateNominatedNodeName", long=True)
def nominated_pod_finds_another_node(c: Case) -> None:
    """Its reserved room goes to a lower pod."""
    node = nominate(c)
    arrive(c, "lower", 0, "3", nodeSelector={HOST: node})
    c.add_nodes(1)
    c.wait(lambda: len(c.pods(only="ready")) == 2)
    c.see("moved", pods(c))


@scenario("scheduler/preemption: TestNominatedNode", long=True)
def nominated_node_is_deleted(c: Case) -> None:
    """The next attempt finds no victims."""
    node = nominate(c)
    c.add_nodes(1, cpu="1")
    c.delete("Node", node)
    c.delete("Pod", "low", gracePeriodSeconds=0)
    c.see("deleted", pods(c), 12)


@scenario("scheduler/preemption: TestPreemption, TestNonPreemption", long=True)
def preemption_for_affinity_and_skew(c: Case) -> None:
    """Victims stand in the way by their labels. A pod that never preempts waits, and so does one that needs its victim."""
    c.add_nodes(1)
    c.pod("enemy")
    c.pod("hostile", affinity=near("podAntiAffinity", "high"))
    c.pod("peer", "web")
    c.pod("friend", resources=requests("6"))
    c.settle()
    c.priority(5, preemptionPolicy="Never")
    arrive(c, "polite", 5, "6")
    arrive(c, "dependent", 3, "6", affinity=near("podAffinity", "friend"))
    arrive(c, "high", 3, affinity=near("podAntiAffinity", "enemy"))
    arrive(c, "spread", 3, app="web", topologySpreadConstraints=[spread(HOST, "web", minDomains=2)])


@scenario("scheduler/preemption: TestReadWriteOncePodPreemption", long=True)
def preemption_for_two_exclusive_claims(c: Case) -> None:
    """Each claim has a user of its own."""
    c.add_nodes(1)
    for title in "abc":
        volume = c.volume(title, c.own("disk"), accessModes=["ReadWriteOncePod"])
        c.quiet()
        c.claim(title, c.own("disk"), accessModes=["ReadWriteOncePod"], volumeName=volume)
        c.pod(title, volumes=c.mounts(title))
    c.wait(lambda: len(c.pods(only="ready")) == 3)
    arrive(c, "high", 3, volumes=c.mounts("a", "b"))
