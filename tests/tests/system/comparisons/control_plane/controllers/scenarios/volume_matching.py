"""Which volume a claim gets, and when."""

from testbed import Json

from ..case import Case
from ..objects import ZONE, among, match, name, near
from ..scenario import scenario
from .volumes import CLAIM

LATE = "WaitForFirstConsumer"
SUCCEEDED = {"phase": "Succeeded"}


def places(c: Case) -> Json:
    return {name(p): p["spec"].get("nodeName", "nowhere") for p in c.pods()}


@scenario("volume: the tests of label selectors, access modes and attribute classes", long=True)
def claims_with_demands(c: Case) -> None:
    """Each claim passes over a smaller volume that does not meet its demand."""
    demands: dict[str, tuple[Json, Json]] = {
        "label": ({"selector": match(disk="a")}, {"metadata": {"labels": {"disk": "a"}}}),
        "expression": ({"selector": among("disk", operator="Exists")}, {"metadata": {"labels": {"disk": ""}}}),
        "modes": ({"accessModes": ["ReadWriteMany"]}, {"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}),
        "attributes": ({"volumeAttributesClassName": "fast"}, {"volumeAttributesClassName": "fast"}),
    }
    for title, (_, volume) in demands.items():
        c.volume(f"{title}-small", c.own(title))
        c.volume(title, c.own(title), "2Gi", **volume)
    c.see("available", c.bindings)
    for title, (claim, _) in demands.items():
        c.claim(title, c.own(title), **claim)
    c.see("bound", lambda: [c.bindings(), [one["status"] for one in c.all(CLAIM)]])


@scenario("volume: TestPersistentVolumeBindRace, TestPersistentVolumeDeleter", long=True)
def claims_race_for_one_volume(c: Case) -> None:
    """Only one wins, and the volume is not passed on when the winner is deleted."""
    volume = c.volume("pv", c.own("disk"), persistentVolumeReclaimPolicy="Delete")
    c.see("available", c.bindings)
    for at in range(8):
        c.claim(f"c{at}", c.own("disk"))

    def look() -> Json:
        return [sorted(one["status"]["phase"] for one in c.all(CLAIM)), c.status("PersistentVolume", volume)]

    c.see("bound", look)
    c.delete(CLAIM, c.one("PersistentVolume", volume)["spec"]["claimRef"]["name"])
    c.wait(lambda: c.status("PersistentVolume", volume)["phase"] != "Bound")
    c.see("released", look)


@scenario("volumescheduling: TestVolumeBinding, TestPVAffinityConflict, TestVolumeBindingWithAffinity", long=True)
def pods_with_two_claims(c: Case) -> None:
    """The volumes are on one node or on two, are bound late or at once, and may be reserved from either side."""
    one, two = c.add_nodes(2)
    pods = {"together": (LATE, two), "apart": (LATE, one), "mixed": ("Immediate", two), "torn": ("Immediate", one)}
    for pod, (mode, node) in pods.items():
        c.volume(f"{pod}-a", c.storage_class(f"{pod}-a", LATE), node=two)
        c.volume(f"{pod}-b", c.storage_class(f"{pod}-b", mode), node=node)
    late = c.storage_class("reserved", LATE)
    c.volume("reserved-a", late, node=two, claimRef={"namespace": c.ns, "name": "reserved-a"})
    named = c.volume("reserved-b", late, node=two)
    c.see("available", c.bindings)
    c.claim("reserved-a", late)
    c.claim("reserved-b", late, volumeName=named)
    for claim in (f"{pod}-{part}" for pod in pods for part in "ab"):
        c.claim(claim, c.own(claim))
    c.see("without pods", c.bindings)
    for pod in (*pods, "reserved"):
        c.pod(pod, "db", volumes=c.mounts(f"{pod}-a", f"{pod}-b"), affinity=near("podAffinity", "db"))
    c.see("with pods", lambda: [c.bindings(), places(c)])


@scenario("volumescheduling: TestVolumeProvision, TestRescheduleProvisioning", long=True)
def provisioner_gives_a_claim_back(c: Case) -> None:
    """One claim finds a volume, one is provisioned at the second attempt, and the class of a third allows no node."""
    node = c.add_nodes(2, zone="a")[1]
    c.volume("static", c.storage_class("static", LATE), node=node)
    c.claim("static", c.own("static"))
    for zone in "ab":
        allowed = [{"matchLabelExpressions": [{"key": ZONE, "values": [zone]}]}]
        c.create("StorageClass", c.own(zone), provisioner=c.own("driver"), volumeBindingMode=LATE, allowedTopologies=allowed)
        c.claim(zone, c.own(zone))
    c.see("waiting", c.bindings)
    c.pod("db", volumes=c.mounts("static", "a"))
    c.pod("abroad", volumes=c.mounts("b"))

    def look() -> Json:
        return [places(c), {name(one): one["metadata"].get("annotations") for one in c.all(CLAIM)}]

    c.see("selected", look)
    claim = c.patch(CLAIM, "a", metadata={"annotations": {"volume.kubernetes.io/selected-node": None}})
    c.see("selected again", look, 6)
    c.volume("made", c.own("a"), node=node, claimRef={"namespace": c.ns, "name": "a", "uid": claim["metadata"]["uid"]})
    c.see("provisioned", look, 4)


@scenario("volume: TestPersistentVolumeRecycler", long=True)
def volume_is_recycled(c: Case) -> None:
    """A released volume is available again once the pod that scrubs it has succeeded."""
    volume = c.volume("pv", c.own("disk"), csi=None, nfs={"server": "192.0.2.1", "path": "/a"}, persistentVolumeReclaimPolicy="Recycle")
    c.see("available", c.bindings)
    c.claim("data", c.own("disk"))
    c.see("bound", c.bindings)
    c.delete(CLAIM, "data")
    c.see("released", c.bindings)
    c.wait(lambda: c.attempt(c.patch, "Pod", f"recycler-for-{volume}", "status", namespace="default", status=SUCCEEDED) == "done")
    c.see("recycled", c.bindings, 4)
