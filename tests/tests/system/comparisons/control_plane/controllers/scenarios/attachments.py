"""Volumes that move between nodes, with a simulated attacher."""

from testbed import Json

from ..case import Case
from ..objects import Look, deleting, name
from ..scenario import scenario
from .volumes import CLAIM, driver


def attachments(c: Case) -> list[Json]:
    return [one for one in c.cached("VolumeAttachment").copy().values() if one["spec"]["attacher"] == c.own("driver")]


def simulate_attacher(c: Case) -> Look:
    """Binds the claim `data` to a volume that must be attached. Each observation first completes the new attachments."""
    driver(c, attachRequired=True)
    class_name = c.storage_class("disk")
    c.volume("pv", class_name)
    c.claim("data", class_name)
    c.wait(lambda: c.status(CLAIM, "data")["phase"] == "Bound")
    for node in c.nodes:
        c.patch("Node", node, metadata={"annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}})

    def look() -> Json:
        for one in attachments(c):
            if not one["status"]["attached"] and not deleting(one):
                c.attempt(c.patch, "VolumeAttachment", name(one), metadata={"finalizers": ["example.com/attacher"]})
                c.attempt(c.patch, "VolumeAttachment", name(one), "status", status={"attached": True})
        return {
            "attachments": sorted(one["spec"]["nodeName"] + " deleting" * deleting(one) for one in attachments(c)),
            "nodes": {node: len(c.status("Node", node).get("volumesAttached") or []) for node in c.nodes},
        }

    return look


def detach(c: Case) -> None:
    for one in filter(deleting, attachments(c)):
        c.patch("VolumeAttachment", name(one), metadata={"finalizers": None})


def mark_in_use(c: Case, node: str) -> None:
    c.patch("Node", node, "status", status={"volumesInUse": [f"kubernetes.io/csi/{c.own('driver')}^pv"]})


@scenario("longhorn/longhorn#7258", long=True)
def volume_is_wanted_while_it_is_detached(c: Case) -> None:
    """A pod comes back to its node while the attachment is still being deleted."""
    a, _ = c.add_nodes(2)
    look = simulate_attacher(c)
    c.pod("db", nodeName=a, volumes=c.mounts("data"))
    c.see("attached", look, 4)
    c.delete("Pod", "db")
    c.see("detaching", look, 4)
    c.pod("db", nodeName=a, volumes=c.mounts("data"))
    c.see("wanted again", look, 4)
    detach(c)
    c.wait(lambda: look()["nodes"][a], 60)
    c.see("attached again", look, 4)


@scenario("longhorn/longhorn#847", long=True)
def volume_of_a_dead_node(c: Case) -> None:
    """A pod of a dead node is deleted by force, and its volume stays in use until the node is declared out of service."""
    a, b = c.add_nodes(2)
    look = simulate_attacher(c)
    c.pod("db", nodeName=a, volumes=c.mounts("data"))
    c.see("attached", look, 4)
    mark_in_use(c, a)
    c.frozen.add(a)
    c.node_says(a, Ready="Unknown")
    c.delete("Pod", "db", gracePeriodSeconds=0)
    c.pod("db", nodeName=b, volumes=c.mounts("data"))
    c.see("held", look, 6)
    c.taint(a, "node.kubernetes.io/out-of-service", "NoExecute")
    c.see("detaching", look, 4)
    detach(c)
    c.wait(lambda: look()["nodes"][b])
    c.see("moved", look, 4)


@scenario("longhorn/longhorn#5345", long=True)
def attachment_is_deleted_by_hand(c: Case) -> None:
    """A stale attachment is deleted by hand while its node still claims to use the volume."""
    a, b = c.add_nodes(2)
    look = simulate_attacher(c)
    c.pod("db", nodeName=a, volumes=c.mounts("data"))
    c.see("attached", look, 4)
    mark_in_use(c, a)
    c.delete("Pod", "db")
    c.quiet(1.5)
    c.pod("db", nodeName=b, volumes=c.mounts("data"))
    c.see("held", look, 4)
    c.delete("VolumeAttachment", name(attachments(c)[0]))
    c.quiet(1.5)
    detach(c)
    c.wait(lambda: look()["nodes"][b], 100)
    c.see("moved", look, 4)
