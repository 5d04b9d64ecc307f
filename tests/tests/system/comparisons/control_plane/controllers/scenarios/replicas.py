"""How workloads adopt, count and replace their pods."""

from functools import partial

from testbed import Json

from ..case import Case
from ..objects import (
    HOST,
    Look,
    among,
    match,
    name,
    owner,
    owners,
    path,
    requests,
    rolling,
)
from ..scenario import scenario

HELD = {"finalizers": ["example.com/hold"]}


def summary(c: Case, kind: str) -> Look:
    return lambda: {"pods": c.tally(), "status": {name(one): one["status"] for one in c.all(kind)}}


def adoption(kind: str, c: Case) -> None:
    """Pods with every sort of owner wait for a set, which then has too many. One of its pods is relabelled, and labelled back."""
    c.add_nodes(1)
    other = c.create("ConfigMap", "other")
    c.pod("free", "web", labels={"extra": "x"})
    c.pod("shared", "web", metadata={"ownerReferences": [owner(other)]})
    c.pod("taken", "web", metadata={"ownerReferences": [owner(other, controller=True)]})
    c.pod("cheap", "web", annotations={"controller.kubernetes.io/pod-deletion-cost": "-5"})
    c.settle()

    def look() -> Json:
        return [c.status(kind, "web", "observedGeneration"), [[name(p), owners(p)] for p in c.pods()]]

    c.workload(kind, "web", {"tag": "unready", "labels": {"extra": "x"}}, replicas=2)
    c.see("adopted", look)
    for app in ("elsewhere", "web"):
        c.patch("Pod", "free", metadata={"labels": {"app": app}})
        c.see(app, look)


def counting(kind: str, c: Case) -> None:
    """Two sets have one selector. Pods of the first get ready at different times, and then one fails and one is deleted."""
    c.add_nodes(1)
    made = c.workload(kind, "web", {"tag": "hold"}, replicas=3, minReadySeconds=600)
    c.create(kind, "twin", spec=made["spec"] | {"replicas": 1})
    c.settle()
    old, young, unready = c.pods("web")
    c.run(old, since=900)
    c.run(young)
    c.run(unready, ready=False)
    c.see("running", summary(c, kind))
    c.end(old, 1)
    c.linger.add("*")
    c.delete("Pod", name(young))
    c.see("replaced", summary(c, kind))


ADOPTION = "TestAdoption, TestExtraPodsAdoptionAndDeletion, TestFullyLabeledReplicas, TestPodOrphaningAndAdoptionWhenLabelsChange"
COUNTING = "TestDeletingAndFailedPods, TestReadyAndAvailableReplicas, TestOverlappingRSs, TestOverlappingRCs"
for set_kind in ("ReplicaSet", "ReplicationController"):
    for run, tests in ((adoption, ADOPTION), (counting, COUNTING)):
        scenario(f"{set_kind.lower()}: {tests}", long=True, name=f"{set_kind.lower()}-{run.__name__}")(partial(run, set_kind))


@scenario("deployment, replicaset: the tests of immutable selectors and of the subresource scale", long=True)
def selectors_and_scales(c: Case) -> None:
    """A selector cannot change, and a Scale follows its workload."""
    c.add_nodes(1)
    for kind in ("Deployment", "ReplicaSet", "StatefulSet"):
        app = kind.lower()
        c.workload(kind, app, replicas=1)
        c.note(f"{kind} selector", c.attempt(c.spec, kind, app, selector=match(a="b"), template={"metadata": {"labels": {"a": "b"}}}))
        c.patch(kind, app, "scale", spec={"replicas": 2})
        c.see(kind, partial(c.api, "GET", path(kind, c.ns, app) + "/scale"))


@scenario("deployment: TestNewDeployment, TestDeploymentAvailableCondition, TestGeneralReplicaSetAdoption", long=True)
def deployment_passes_settings_to_its_set(c: Case) -> None:
    """Annotations and `minReadySeconds` reach the ReplicaSet, which is adopted again after it has lost its controller."""
    c.add_nodes(1)
    made = c.workload("Deployment", "web", replicas=2, minReadySeconds=500)
    c.settle()
    c.patch("Deployment", "web", metadata={"annotations": {"team": "a", "kubectl.kubernetes.io/last-applied-configuration": "{}"}})

    def look() -> Json:
        sets = [[one["metadata"][key] for key in ("annotations", "ownerReferences")] for one in c.all("ReplicaSet")]
        return [c.status("Deployment", "web"), sets]

    c.see("not available", look)
    c.spec("Deployment", "web", minReadySeconds=0)
    c.see("available", look)
    c.patch("ReplicaSet", name(c.all("ReplicaSet")[0]), metadata={"ownerReferences": [owner(made, controller=False)]})
    c.see("adopted", look)


@scenario("deployment: TestScaledRolloutDeployment, TestRollingUpdateAndProportionalScalingForDeploymentPodReplacement", long=True)
def deployment_scales_three_sets_in_proportion(c: Case) -> None:
    """Two rollouts are stuck, and deleted pods linger."""
    c.add_nodes(1)
    c.linger.add("*")
    c.workload("Deployment", "web", replicas=6, strategy=rolling(maxSurge=3, maxUnavailable=2))
    c.settle()
    for tag, replicas in (("bad1", 11), ("bad2", 4)):
        c.set_image("Deployment", "web", tag)
        c.see(tag, c.sets)
        c.spec("Deployment", "web", replicas=replicas)
        c.see(f"{replicas} replicas", lambda: [c.sets(), c.status("Deployment", "web")])


@scenario("deployment: TestRecreateDeploymentForPodReplacement, TestTerminatingReplicasDeploymentStatus", long=True)
def deployment_is_scaled_while_it_is_recreated(c: Case) -> None:
    """The old pods terminate slowly."""
    c.add_nodes(1)
    c.linger.add("*")
    c.workload("Deployment", "web", replicas=2, strategy={"type": "Recreate"})
    c.settle()
    c.set_image("Deployment", "web", "v2")
    c.see("waiting", summary(c, "Deployment"))
    c.spec("Deployment", "web", replicas=3)
    c.see("scaled", summary(c, "Deployment"))
    c.thaw()
    c.see("done", summary(c, "Deployment"))


@scenario("daemonset: the tests of nodes that are selected, tainted, cordoned, not ready or too small", long=True)
def daemonset_on_nodes_of_every_sort(c: Case) -> None:
    """The taint goes later, and then a pod succeeds."""
    c.node("plain")
    c.node("small", cpu="1")
    excluded = c.node("excluded")
    tainted = c.node("tainted", taints=[{"key": "busy", "effect": "NoSchedule"}])
    c.patch("Node", c.node("cordoned"), spec={"unschedulable": True})
    offline = c.node("offline")
    c.await_nodes()
    c.node_says(offline, NetworkUnavailable="True")
    c.wait(lambda: c.taints(offline))
    terms = {"nodeSelectorTerms": [among(HOST, excluded, operator="NotIn")]}
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
    c.workload("DaemonSet", "agent", {"resources": requests("2"), "hostNetwork": True, "affinity": affinity})

    def look() -> Json:
        return [c.by_node(), c.status("DaemonSet", "agent")]

    c.see("started", look)
    c.note("pod", [[p["spec"]["affinity"], p["spec"]["tolerations"]] for p in c.pods(only="pending")])
    c.taint(tainted, "busy", None)
    c.end(c.pods(only="ready")[0])
    c.see("replaced", look)


@scenario("daemonset: TestLaunchWithHashCollision", long=True)
def daemonset_hash_collision(c: Case) -> None:
    """The name of the next revision is taken by other content."""
    c.add_nodes(1)
    c.workload("DaemonSet", "agent")
    c.settle()
    first = name(c.all("ControllerRevision")[0])
    c.set_image("DaemonSet", "agent", "v2")
    c.settle()
    c.delete("ControllerRevision", first)
    c.create("ControllerRevision", first, data={"other": "content"}, revision=1)
    c.quiet(1)
    c.set_image("DaemonSet", "agent", "v1")
    c.see("collided", summary(c, "DaemonSet"))


@scenario("daemonset: TestUpdateStatusDespitePodCreationFailure; statefulset: TestStatefulSetStatusWithPodFail", long=True)
def status_of_workloads_whose_pods_are_rejected(c: Case) -> None:
    """The status is written although no pod can be created."""
    c.add_nodes(2)
    c.deny("pods", "pods", "CREATE")
    for kind in ("DaemonSet", "StatefulSet", "ReplicationController"):
        c.workload(kind, "web")
        c.see(kind, summary(c, kind))


@scenario("statefulset: TestStatefulSetAvailable, TestDeletingPodForRollingUpdatePartition", long=True)
def statefulset_loses_a_pod_below_its_partition(c: Case) -> None:
    """The pod fails and is held by a finalizer. It returns with the old revision."""
    c.add_nodes(1)
    c.workload("StatefulSet", "db", {"annotations": {"age": "900"}}, replicas=2, minReadySeconds=600, updateStrategy=rolling(partition=1))
    c.settle()
    c.set_image("StatefulSet", "db", "v2")
    c.settle()
    c.run(c.one("Pod", "db-1"), since=0)
    c.see("not available", summary(c, "StatefulSet"))
    c.patch("Pod", "db-0", metadata=HELD)
    c.delete("Pod", "db-0")
    c.see("held", summary(c, "StatefulSet"))
    c.patch("Pod", "db-0", metadata={"finalizers": None})
    c.see("returned", summary(c, "StatefulSet"))


@scenario("statefulset: TestAutodeleteOwnerRefs, TestVolumeTemplateNoopUpdate", long=True)
def statefulset_owners_of_claims(c: Case) -> None:
    """A surplus pod lingers under each policy of retention."""
    node = c.add_nodes(1)[0]
    c.linger.add("*")
    claims = [{"metadata": {"name": "data"}, "spec": c.claim_spec("none")}]
    policies = {f"{a}-{b}".lower(): {"whenDeleted": a, "whenScaled": b} for a in ("Retain", "Delete") for b in ("Retain", "Delete")}
    for app, policy in policies.items():
        c.workload(
            "StatefulSet", app, {"nodeName": node}, replicas=2, volumeClaimTemplates=claims, persistentVolumeClaimRetentionPolicy=policy
        )
    c.settle()
    for app in policies:
        c.spec("StatefulSet", app, replicas=1, volumeClaimTemplates=claims)
    c.see("owners", lambda: {name(one): one["metadata"].get("ownerReferences") for one in c.all("PersistentVolumeClaim")})
