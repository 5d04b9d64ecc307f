"""Events after which a rejected pod is tried again. The scenarios run alone, so that no other event wakes their pods."""

from collections.abc import Iterator
from contextlib import contextmanager

from testbed import Json

from ..case import Case
from ..objects import ZONE, among, near, requests, spread
from ..scenario import scenario
from .volume_matching import LATE
from .volumes import CLAIM

SOURCE = "scheduler: TestCoreResourceEnqueue, TestUnschedulablePodBecomesSchedulable, TestNodeEvents"
SELECTED = "volume.kubernetes.io/selected-node"


@contextmanager
def waiting(c: Case, pod: str, claim: str = "", **how: Json) -> Iterator[None]:
    """Creates a pod that is rejected, and observes where it goes after the block. A node that is selected for its claim counts."""

    def node() -> Json:
        return c.one("Pod", pod)["spec"].get("nodeName") or (c.one(CLAIM, claim) or {}).get("metadata", {}).get("annotations", {}).get(
            SELECTED
        )

    c.quiet()
    c.pod(pod, tag="hold", volumes=c.mounts(*filter(None, [claim])) + how.pop("volumes", []), **how)
    c.await_placement(pod)
    c.note(f"{pod} before", node())
    yield
    c.note(pod, c.wait(node, 20))
    c.delete("Pod", pod, gracePeriodSeconds=0)


def label(c: Case, kind: str, title: str, labels: Json) -> None:
    c.patch(kind, title, metadata={"labels": labels})


def repeat_event(c: Case, volume: str) -> None:
    """kube-scheduler does not always place a pod after the first event of its volume."""
    c.quiet(1)
    label(c, "PersistentVolume", volume, {"event": "repeated"})


@scenario(SOURCE, alone=True)
def requeue_for_affinity(c: Case) -> None:
    """Neighbours and topologies change."""
    node = c.add_nodes(1)[0]
    c.pod("other", nodeName=node)
    with waiting(c, "enemy-relabelled", affinity=near("podAntiAffinity", "other")):
        label(c, "Pod", "other", {"app": "neutral"})
    with waiting(c, "friend-relabelled", affinity=near("podAffinity", "friend")):
        label(c, "Pod", "other", {"app": "friend"})
    with waiting(c, "topology-added", affinity=near("podAffinity", "friend", topologyKey="rack")):
        label(c, "Node", node, {"rack": "a"})
    with waiting(c, "topology-removed", affinity=near("podAntiAffinity", "friend", topologyKey="rack")):
        label(c, "Node", node, {"rack": None})
    c.pod("hostile", nodeName=node, affinity=near("podAntiAffinity", "web"))
    with waiting(c, "hostile-deleted", app="web"):
        c.delete("Pod", "hostile")
    with waiting(c, "node-added", affinity=near("podAntiAffinity", "friend")):
        c.add_nodes(1)


@scenario(SOURCE, alone=True)
def requeue_for_spreading(c: Case) -> None:
    """The skew falls, although the emptier zone stays full."""
    node = c.add_nodes(1)[0]
    full = c.add_nodes(1, cpu="1", zone="b")[0]
    how = {"app": "web", "resources": requests("2"), "topologySpreadConstraints": [spread(ZONE, "web", nodeTaintsPolicy="Honor")]}
    with waiting(c, "zone-added", **how):
        label(c, "Node", node, {ZONE: "a"})
    c.pod("a1", "web", nodeName=node)
    with waiting(c, "peer-added", **how):
        c.pod("b1", "web", nodeName=full)
    label(c, "Pod", "b1", {"app": "other"})
    with waiting(c, "peer-relabelled", **how):
        label(c, "Pod", "b1", {"app": "web"})
    c.pod("a2", "web", nodeName=node)
    with waiting(c, "peer-deleted", **how):
        c.delete("Pod", "a2")
    c.pod("a3", "web", nodeName=node)
    with waiting(c, "node-tainted", **how):
        c.taint(full, "busy")
    c.taint(full, "busy", None)
    with waiting(c, "node-deleted", **how):
        c.delete("Node", full)


@scenario(SOURCE, alone=True)
def requeue_for_volumes(c: Case) -> None:
    """Volumes appear or change their zone, and a node gets the label that a volume needs."""
    node = c.add_nodes(1, zone="a")[0]
    late = c.storage_class("late", LATE)
    c.claim("first", late)
    with waiting(c, "volume-added", "first"):
        volume = c.volume("first", late)
        repeat_event(c, volume)
    label(c, "PersistentVolume", volume, {ZONE: "b"})
    with waiting(c, "zone-changed", "first"):
        label(c, "PersistentVolume", volume, {ZONE: "a__b"})
    c.claim("large", late, "5Gi")
    small = c.volume("small", late)
    with waiting(c, "volume-grown", "large"):
        c.spec("PersistentVolume", small, capacity={"storage": "5Gi"})
        repeat_event(c, small)
    c.claim("racked", late)
    c.volume("racked", late, nodeAffinity={"required": {"nodeSelectorTerms": [among("rack", "a")]}})
    with waiting(c, "node-labelled", "racked"):
        label(c, "Node", node, {"rack": "a"})
    driver = c.own("driver")
    c.create("CSIDriver", driver, spec={})
    c.create("CSINode", node, spec={"drivers": [{"name": driver, "nodeID": "n", "allocatable": {"count": 1}}]})
    c.pod("user", nodeName=node, volumes=c.mounts("first"))
    with waiting(c, "user-deleted", "large"):
        c.delete("Pod", "user")
    c.create("VolumeAttachment", c.own("left"), spec={"attacher": driver, "nodeName": node, "source": {"persistentVolumeName": volume}})
    with waiting(c, "attachment-deleted", "large"):
        c.delete("VolumeAttachment", c.own("left"))


@scenario(SOURCE, alone=True)
def requeue_for_capacity(c: Case) -> None:
    """A driver publishes more room, or stops publishing it. A class allows another zone, and a node more pods."""
    node = c.add_nodes(1, zone="a", pods="0")[0]
    with waiting(c, "more-pods"):
        c.patch("Node", node, "status", status={"allocatable": {"pods": "9"}})
    c.create("CSIDriver", c.own("driver"), spec={"storageCapacity": True})
    late = c.storage_class("late", LATE, c.own("driver"))
    for size in range(1, 5):
        c.claim(f"c{size}", late, f"{size}Gi")
    with waiting(c, "published", "c1"):
        c.create("CSIStorageCapacity", "room", storageClassName=late, capacity="1Gi", nodeTopology={})
    with waiting(c, "raised", "c2"):
        c.patch("CSIStorageCapacity", "room", capacity="2Gi")
    # For this event, kube-scheduler wakes only pods that have an inline volume of the driver.
    with waiting(c, "unpublished", "c3", volumes=[{"name": "inline", "csi": {"driver": c.own("driver")}}]):
        c.spec("CSIDriver", c.own("driver"), storageCapacity=False)
    c.patch("StorageClass", late, allowedTopologies=[{"matchLabelExpressions": [{"key": ZONE, "values": ["b"]}]}])
    with waiting(c, "allowed", "c4"):
        c.patch("StorageClass", late, allowedTopologies=None)
