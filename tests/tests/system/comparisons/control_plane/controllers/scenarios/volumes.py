"""The binding and attaching of volumes."""

from testbed import Json

from ..case import Case
from ..objects import HOST, Look, match, name, owners
from ..scenario import scenario

LATE, CLAIM, VOLUME = "WaitForFirstConsumer", "PersistentVolumeClaim", "PersistentVolume"


def whole(c: Case) -> Look:
    return lambda: {"volumes": c.bindings(), "pods": {name(p): c.placed(name(p)) for p in c.pods()}}


def driver(c: Case, count: int = 0, **spec: Json) -> None:
    c.create("CSIDriver", c.own("driver"), spec=spec)
    for node in c.nodes:
        c.create(
            "CSINode",
            node,
            spec={
                "drivers": [
                    {
                        "name": c.own("driver"),
                        "nodeID": node,
                        "topologyKeys": [HOST],
                        **({"allocatable": {"count": count}} if count else {}),
                    }
                ]
            },
        )


@scenario("kubernetes/kubernetes#23615")
def volume_bound_beforehand(c: Case) -> None:
    """Volumes that name a claim, and claims that name a volume, rightly and wrongly."""
    k = c.storage_class("disk")
    c.volume("mine", k, "5Gi", claimRef={"namespace": c.ns, "name": "owner"})
    c.volume("small", k)
    c.volume("named", k, "9Gi")
    c.volume("tiny", k, "1Mi")
    c.quiet(1)
    c.claim("thief", k, volumeName=c.own("mine"))
    c.claim("owner", k)
    c.claim("asks", k, volumeName=c.own("named"))
    c.claim("too-big", k, volumeName=c.own("tiny"))
    c.claim("absent", k, volumeName="none")
    c.see("bound", c.bindings, 4)
    c.see("events", lambda: c.events(CLAIM, messages=True))


@scenario("kubernetes/kubernetes#108720", alone=True)
def volume_copied_with_its_claim_reference(c: Case) -> None:
    """A volume was copied with the claimRef of another installation; it binds once that is removed."""
    node = c.add_nodes(1)[0]
    k = c.storage_class("local", LATE)
    c.volume("pv", k, node=node, claimRef={"namespace": "former", "name": "data", "uid": "1"})
    c.claim("data", k)
    c.pod("db", volumes=c.mounts("data"))
    c.see("copied", whole(c))
    c.patch(VOLUME, c.own("pv"), spec={"claimRef": None})
    c.quiet(1)
    c.delete("Pod", "db", gracePeriodSeconds=0)
    c.pod("db", volumes=c.mounts("data"))
    c.wait(lambda: c.placed("db") == node)
    c.see("cleared", whole(c))


@scenario("openebs/zfs-localpv#453", alone=True)
def volume_needs_published_capacity(c: Case) -> None:
    """A driver promises CSIStorageCapacity and publishes none; then too little, then enough on one node."""
    a, b = c.add_nodes(2)
    driver(c, storageCapacity=True, attachRequired=False)
    k = c.storage_class("zfs", LATE, c.own("driver"))
    c.claim("data", k, "4Gi")
    c.pod("db", volumes=c.mounts("data"))
    c.see("none", whole(c))
    for node, size in ((a, "1Gi"), (b, "9Gi")):
        c.create("CSIStorageCapacity", node, storageClassName=k, capacity=size, nodeTopology={"matchLabels": {HOST: node}})
    c.see("selected", lambda: c.one(CLAIM, "data")["metadata"]["annotations"], 4)
    c.volume("made", k, "4Gi", b, claimRef={"namespace": c.ns, "name": "data", "uid": c.one(CLAIM, "data")["metadata"]["uid"]})
    c.wait(lambda: c.placed("db") == b)
    c.see("provisioned", whole(c))


@scenario()
def volume_that_fits_best(c: Case) -> None:
    """Claims choose by size, access modes, volume mode and selector."""
    k = c.storage_class("disk")
    c.volume("large", k, "9Gi")
    c.volume("snug", k, "2Gi")
    c.volume("many", k, accessModes=["ReadWriteOnce", "ReadWriteMany"])
    c.volume("block", k, volumeMode="Block")
    c.volume("gold", k, "5Gi", metadata={"labels": {"tier": "gold"}})
    c.quiet(1)
    claims: Json = {
        "a": {},
        "b": {"accessModes": ["ReadWriteMany"]},
        "c": {"volumeMode": "Block"},
        "d": {"selector": match(tier="gold")},
        "e": {"size": "20Gi"},
    }
    for claim, spec in claims.items():
        c.claim(claim, k, **spec)
        c.quiet(0.5)
    c.see("bound", c.bindings)
    c.volume("late", k, "30Gi")
    c.wait(lambda: c.status(CLAIM, "e")["phase"] == "Bound")
    c.see("a volume comes later", c.bindings)


@scenario()
def volume_protected_released_and_lost(c: Case) -> None:
    """A claim in use is deleted, its volume is released, and a bound volume is removed by force."""
    c.add_nodes(1)
    k = c.storage_class("disk")
    c.volume("one", k)
    c.claim("a", k)
    c.pod("db", volumes=c.mounts("a"))
    c.wait(lambda: c.pods(only="ready"))
    c.delete(CLAIM, "a")
    c.see("in use", c.bindings)
    c.delete("Pod", "db")
    c.see("released", c.bindings)
    c.claim("a", k)
    c.see("a new claim of that name", c.bindings)
    c.patch(VOLUME, c.own("one"), spec={"claimRef": {"uid": None, "resourceVersion": None}})
    c.wait(lambda: c.status(CLAIM, "a")["phase"] == "Bound")
    c.see("uid removed", c.bindings)
    c.delete(VOLUME, c.own("one"))
    c.see("volume deleted", c.bindings)
    c.patch(VOLUME, c.own("one"), metadata={"finalizers": None})
    c.see("by force", c.bindings)


@scenario(alone=True)
def volume_rules_of_the_scheduler(c: Case) -> None:
    """Two local volumes that must share a node, a limit on attachments, ReadWriteOncePod, and a claim that is missing."""
    a, b = c.add_nodes(2)
    driver(c, 3, attachRequired=True)
    k = c.storage_class("local", LATE)
    for volume, node in (("a1", a), ("b1", b), ("b2", b), ("b3", b), ("b4", b)):
        c.volume(volume, k, volume[1] + "Gi", node)
    c.volume("solo", k, node=a, accessModes=["ReadWriteOncePod"])
    c.claim("x", k)
    c.claim("y", k, "2Gi")
    c.claim("solo", k, accessModes=["ReadWriteOncePod"])
    c.claim("u", k, "3Gi")
    c.claim("v", k, "4Gi")
    c.quiet(1)
    for pod, claims in {"pair": "xy", "first": ["solo"], "second": ["solo"], "over": "uv", "missing": ["none"]}.items():
        c.pod(pod, volumes=c.mounts(*claims))
        c.await_placement(pod)
        c.quiet(1)
    c.see("placed", whole(c))
    c.delete("Pod", "first")
    c.wait(lambda: c.placed("second") == a)
    c.see("the first has gone", lambda: c.placed("second"))


@scenario(long=True)
def volume_moves_to_another_node(c: Case) -> None:
    """A volume is attached, wanted on a second node, and moves when the first has unmounted it."""
    a, b = c.add_nodes(2)
    driver(c, attachRequired=True)
    k = c.storage_class("disk")
    c.volume("pv", k)
    c.claim("data", k)
    c.wait(lambda: c.status(CLAIM, "data")["phase"] == "Bound")
    for node in (a, b):
        c.patch("Node", node, metadata={"annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}})

    def attachments() -> Json:
        return [x for x in list(c.world.watched("VolumeAttachment")[""].values()) if x["spec"]["nodeName"] in c.nodes]

    def look() -> Json:
        for x in attachments():
            if not x["status"]["attached"]:
                c.attempt(c.patch, "VolumeAttachment", name(x), "status", status={"attached": True})
        return {
            "attached": sorted(x["spec"]["nodeName"] for x in attachments()),
            "nodes": {n: c.status("Node", n).get("volumesAttached") for n in (a, b)},
        }

    c.pod("first", nodeName=a, volumes=c.mounts("data"))
    c.see("first", look, 4)
    c.patch("Node", a, "status", status={"volumesInUse": [f"kubernetes.io/csi/{c.own('driver')}^pv"]})
    c.pod("second", nodeName=b, volumes=c.mounts("data"))
    c.see("both want it", look, 4)
    c.delete("Pod", "first")
    c.see("still mounted", look, 4)
    c.patch("Node", a, "status", status={"volumesInUse": None})
    c.see("moved", look, 5)
    c.see("events", lambda: c.events("Pod"))


@scenario()
def volume_of_one_pod(c: Case) -> None:
    """A generic ephemeral volume comes and goes with its pod, and does not take over a foreign claim."""
    c.add_nodes(1)
    k = c.storage_class("disk")
    c.volume("pv", k)
    c.claim("other-scratch", "none")
    volumes = [{"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"metadata": {"labels": {"a": "b"}}, "spec": c.claim_spec(k)}}}]

    def look() -> Json:
        return {"pods": c.by_name(), "claims": {name(o): owners(o) for o in c.all(CLAIM)}, "volumes": c.bindings()}

    c.pod("db", volumes=volumes)
    c.pod("other", volumes=volumes)
    c.wait(lambda: c.pods(only="ready"))
    c.see("made", look)
    c.delete("Pod", "db")
    c.see("gone", look)
    c.see("events", lambda: c.events("Pod"))
