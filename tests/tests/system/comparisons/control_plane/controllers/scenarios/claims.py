"""Claims that wait for a class, a provisioner or a node, and their pods."""

import time
from collections import Counter

from testbed import Json

from ..case import Case
from ..objects import HOST, name, near, path, requests
from ..scenario import scenario
from ..world import background
from .placement import places
from .volumes import CLAIM, LATE, VOLUME


def provision(c: Case, claim: str, node: str = "") -> None:
    found = c.one(CLAIM, claim)
    c.volume(
        f"pvc-{claim}",
        found["spec"]["storageClassName"],
        found["spec"]["resources"]["requests"]["storage"],
        node,
        {"annotations": {"pv.kubernetes.io/provisioned-by": c.own("driver")}},
        persistentVolumeReclaimPolicy="Delete",
        claimRef={"namespace": c.ns, "name": claim, "uid": found["metadata"]["uid"]},
    )


def selected(c: Case, claim: str) -> Json:
    return c.one(CLAIM, claim)["metadata"].get("annotations", {}).get("volume.kubernetes.io/selected-node")


@scenario("scheduler/preemption: TestPreemptionRespectsBindingPod", alone=True)
def preemption_of_a_pod_that_is_being_bound(c: Case) -> None:
    """A pod that waits for its volume is a victim."""
    big = c.add_nodes(1, cpu="2")[0]
    class_name = c.storage_class("disk", LATE, c.own("driver"))
    c.claim("data", class_name)
    c.pod("victim", resources=requests("1"), volumes=c.mounts("data"))
    c.wait(lambda: selected(c, "data"))
    c.pod("urgent", resources=requests("1500m"), priorityClassName=c.priority(1000))
    c.wait(lambda: c.placed("urgent") == big)
    c.see("after", lambda: {"urgent": c.placed("urgent"), "victim stays": bool(c.one("Pod", "victim"))})


@scenario("volumescheduling: TestVolumeBindingRescheduling", alone=True)
def class_or_claim_comes_after_the_pod(c: Case) -> None:
    """Pods wait for a class with a provisioner, for one with volumes, and for a claim."""
    node = c.add_nodes(2)[0]
    ready = c.storage_class("ready", LATE)
    c.volume("for-c", ready, node=node)
    c.claim("a", c.own("made"))
    c.claim("b", c.own("static"))
    for pod in "abc":
        c.pod(pod, volumes=c.mounts(pod))
    c.see("waiting", lambda: {p: why.split(".")[0] for p, why in places(c)().items()})
    c.storage_class("made", LATE, c.own("driver"))
    c.storage_class("static", LATE)
    c.volume("for-b", c.own("static"), node=node)
    c.claim("c", ready)
    provision(c, "a", c.wait(lambda: selected(c, "a")))
    c.wait(lambda: len(c.pods(only="ready")) == 3)
    c.see("placed", lambda: {"pods": c.by_name(), "volumes": c.bindings()})


@scenario("volumescheduling: TestVolumeBindingWithAntiAffinity", alone=True)
def local_volumes_with_anti_affinity(c: Case) -> None:
    """Eight pods that avoid each other, one volume on each node and many on the first."""
    nodes = c.add_nodes(8)
    class_name = c.storage_class("local", LATE)
    for at, node in enumerate(nodes + nodes[:1] * 30):
        c.volume(f"v{at}", class_name, node=node)
    for at in range(8):
        c.claim(f"c{at}", class_name)
        c.pod(f"p{at}", "db", volumes=c.mounts(f"c{at}"), affinity=near("podAntiAffinity", "db"))
    c.wait(lambda: len(c.pods(only="ready")) == 8, 60)
    c.see("placed", lambda: {"pods": c.by_node(), "bound": sum(v["status"]["phase"] == "Bound" for v in c.all(VOLUME))})


@scenario("scheduler/nominated_node_name: TestNominatedNodeNameIsSetBeforePreBindAndWaitOnPermit", long=True)
def nomination_while_a_volume_is_made(c: Case) -> None:
    """A pod that waits for its volume names its node, and no longer once it is bound."""
    node = c.add_nodes(1)[0]
    class_name = c.storage_class("disk", LATE, c.own("driver"))
    c.claim("data", class_name)
    c.pod("db", volumes=c.mounts("data"))
    c.pod("plain")
    c.wait(lambda: selected(c, "data"))

    def look() -> Json:
        return {name(p): [p["status"].get("nominatedNodeName"), p["spec"].get("nodeName")] for p in c.pods()}

    c.see("waiting", look)
    provision(c, "data", node)
    c.wait(lambda: c.placed("db") == node)
    c.see("bound", look)


@scenario("volume: TestPersistentVolumeControllerStartup", alone=True)
def bound_volumes_after_a_restart(c: Case) -> None:
    """Bound volumes and claims are not written after a restart."""
    class_name = c.storage_class("disk")
    for at in range(30):
        c.volume(f"v{at}", class_name)
        c.claim(f"c{at}", class_name)
    c.wait(lambda: sum(o["status"]["phase"] == "Bound" for o in c.all(CLAIM)) == 30, 60)
    c.quiet(4)

    def versions() -> Json:
        return {name(o): o["metadata"]["resourceVersion"] for o in c.all(CLAIM) + c.all(VOLUME)}

    before = versions()
    c.world.change_leader()
    time.sleep(20)
    c.note("written", sorted((n for n, v in versions().items() if before[n] != v)))


@scenario("volume: TestPersistentVolumeProvisionMultiPVCs", long=True)
def many_claims_are_provisioned(c: Case) -> None:
    """Thirty claims are provisioned from outside, bound, and deleted."""
    class_name = c.storage_class("gold", provisioner=c.own("driver"))

    def count() -> Json:
        return dict(
            Counter(
                
                    f"{o['kind']} {o['status'].get('phase')} {sorted(o['metadata'].get('annotations', {}))} {o['metadata'].get('finalizers')}"
                    for o in c.all(CLAIM) + c.all(VOLUME)
                
            )
        )

    for at in range(30):
        c.claim(f"c{at}", class_name)
    c.see("asked", count)
    for at in range(30):
        provision(c, f"c{at}")
    c.wait(lambda: all(o["status"]["phase"] == "Bound" for o in c.all(CLAIM)), 40)
    c.see("bound", count)
    c.api("DELETE", path(CLAIM, c.ns))
    c.see("released", count, 4)


@scenario("volume: TestPersistentVolumeMultiPVsPVCs", alone=True)
def binding_while_objects_change(c: Case) -> None:
    """Sixty volumes and claims are bound while somebody keeps editing them."""
    class_name = c.storage_class("disk")
    end = time.time() + 8
    for at in range(60):
        c.volume(f"v{at}", class_name)

    def meddle() -> None:
        while time.time() < end:
            at = c.random.randrange(60)
            c.attempt(
                c.patch,
                *c.random.choice([(VOLUME, c.own(f"v{at}")), (CLAIM, f"c{at}")]),
                metadata={"annotations": {"n": str(c.random.random())}},
            )
            time.sleep(0.02)

    background(meddle)
    for at in range(60):
        c.claim(f"c{at}", class_name)
    c.wait(lambda: sum(o["status"]["phase"] == "Bound" for o in c.all(CLAIM) + c.all(VOLUME)) == 120, 90)
    c.see(
        "pairs",
        lambda: sum(c.one(VOLUME, o["spec"]["volumeName"])["spec"]["claimRef"]["uid"] == o["metadata"]["uid"] for o in c.all(CLAIM)),
    )


@scenario("kubernetes/kubernetes#44370", alone=True)
def claim_is_older_than_the_default_class(c: Case) -> None:
    """A claim without a class gets the default that comes later; of two defaults, the newer counts."""

    def default(short: str) -> Json:
        return c.create(
            "StorageClass",
            c.own(short),
            metadata={"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            provisioner=c.own("driver"),
        )

    def look() -> Json:
        return {name(o): o["spec"].get("storageClassName") for o in c.all(CLAIM)}

    c.claim("early", "", storageClassName=None)
    c.claim("never", "")
    c.see("none", look)
    default("first")
    c.wait(lambda: look()["early"], 40)
    c.see("one", look)
    default("second")
    time.sleep(1)
    c.claim("late", "", storageClassName=None)
    c.see("two", look)


@scenario("rancher/local-path-provisioner#451", alone=True)
def volume_affinity_by_field(c: Case) -> None:
    """A bound volume names its node with matchFields. Upstream ignores such a term, and so places the pod."""
    _, b = c.add_nodes(2)
    class_name = c.storage_class("disk")
    c.volume(
        "pv",
        class_name,
        nodeAffinity={"required": {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [b]}]}]}},
    )
    c.claim("data", class_name)
    c.wait(lambda: c.status(CLAIM, "data")["phase"] == "Bound")
    c.pod("db", volumes=c.mounts("data"), nodeSelector={HOST: b})
    c.see("placed", lambda: c.placed("db"))


@scenario("rancher/local-path-provisioner#215", alone=True)
def statefulset_whose_volume_lost_its_node(c: Case) -> None:
    """The node of a local volume is removed. The pod waits, and runs again once claim and pod are deleted."""
    a = c.add_nodes(1)[0]
    class_name = c.storage_class("local", LATE)
    c.volume("a", class_name, node=a)
    c.workload("StatefulSet", "db", replicas=1, volumeClaimTemplates=[{"metadata": {"name": "data"}, "spec": c.claim_spec(class_name)}])
    c.wait(lambda: c.pods(only="ready"))
    b = c.add_nodes(1)[0]
    c.volume("b", class_name, node=b)
    c.delete("Node", a)
    c.delete("Pod", "db-0", gracePeriodSeconds=0)

    def look() -> Json:
        return {"pod": c.placed("db-0"), "volumes": c.bindings()}

    c.see("lost", look)
    c.delete(CLAIM, "data-db-0")
    c.see("claim deleted", look, 5)
    c.attempt(c.delete, "Pod", "db-0")
    c.wait(lambda: c.placed("db-0") == b)
    c.see("pod deleted", look)


@scenario("openebs/openebs#2915", long=True)
def claim_of_a_pinned_pod(c: Case) -> None:
    """A pod with nodeName uses a late claim of an external provisioner."""
    node = c.add_nodes(1)[0]
    c.claim("data", c.storage_class("disk", LATE, c.own("driver")))
    c.pod("db", nodeName=node, volumes=c.mounts("data"))
    c.see("selected", lambda: c.one(CLAIM, "data")["metadata"].get("annotations", {}).get("volume.kubernetes.io/selected-node"), 4)
