"""StatefulSets."""

from testbed import Json

from ..case import Case
from ..objects import Look, deleting, name, owners, rolling
from ..scenario import scenario

STATEFUL_SET = "StatefulSet"


def whole(c: Case) -> Look:

    def look() -> Json:
        images = {name(r): r["data"]["spec"]["template"]["spec"]["containers"][0]["image"] for r in c.all("ControllerRevision")}
        return {
            "pods": c.by_name(),
            "status": {k: images.get(v, v) if k.endswith("Revision") else v for k, v in c.status(STATEFUL_SET, "db").items()},
        }

    return look


def claims(c: Case) -> Look:
    return lambda: {
        "pods": c.by_name(),
        "claims": {name(o): (owners(o) or ["no owner"]) + ["deleting"] * deleting(o) for o in c.all("PersistentVolumeClaim")},
    }


def with_claims(c: Case, **spec: Json) -> None:
    disk = c.storage_class("disk")
    for at in range(8):
        c.volume(f"pv{at}", disk)
    c.workload(STATEFUL_SET, "db", volumeClaimTemplates=[{"metadata": {"name": "data"}, "spec": c.claim_spec(disk)}], **spec)


@scenario("kubernetes/kubernetes#70442")
def statefulset_partition(c: Case) -> None:
    """Pods on both sides of a partition are deleted during an update."""
    c.add_nodes(1)
    c.workload(STATEFUL_SET, "db", replicas=4, updateStrategy=rolling(partition=2))
    c.see("start", whole(c))
    c.note("order of the start", c.order())
    c.set_image(STATEFUL_SET, "db", "v2")
    c.see("partly", whole(c))
    c.note("order of the update", c.order())
    c.delete("Pod", "db-0")
    c.delete("Pod", "db-3")
    c.see("deleted", whole(c))
    c.order()
    c.spec(STATEFUL_SET, "db", updateStrategy=rolling(partition=0))
    c.see("all", whole(c))
    c.note("order of the rest", c.order())


@scenario("kubernetes/kubernetes#68573")
def statefulset_rollout_status_after_on_delete(c: Case) -> None:
    """A set is updated with OnDelete, switched to RollingUpdate, and asked for its rollout status."""
    c.add_nodes(1)
    c.workload(STATEFUL_SET, "db", replicas=2, updateStrategy={"type": "OnDelete"})
    c.see("start", whole(c))
    c.set_image(STATEFUL_SET, "db", "v2")
    c.see("changed", whole(c))
    c.delete("Pod", "db-0")
    c.see("one deleted", whole(c))
    c.spec(STATEFUL_SET, "db", updateStrategy=rolling(partition=0))
    c.see("rolling", whole(c))
    c.note("kubectl", c.kubectl("rollout", "status", "sts/db", "--watch=false"))


@scenario("bergerx/kubectl-status#169")
def statefulset_broken_rollout(c: Case) -> None:
    """A broken image is reverted, in an ordered set: the stuck pod must be deleted by hand."""
    c.add_nodes(1)
    c.workload(STATEFUL_SET, "db", replicas=3)
    c.see("start", whole(c))
    c.set_image(STATEFUL_SET, "db", "bad2")
    c.see("stuck", whole(c))
    c.set_image(STATEFUL_SET, "db", "v3")
    c.see("repaired template", whole(c))
    c.delete("Pod", "db-2")
    c.see("pod deleted", whole(c))
    c.see("revisions", lambda: sorted(r["revision"] for r in c.all("ControllerRevision")))


@scenario()
def statefulset_ordinals_move(c: Case) -> None:
    """The first ordinal is raised and lowered, with a partition."""
    c.add_nodes(1)
    c.workload(STATEFUL_SET, "db", replicas=3, ordinals={"start": 5})
    c.see("start", whole(c))
    c.order()
    c.spec(STATEFUL_SET, "db", ordinals={"start": 6})
    c.see("raised", whole(c))
    c.note("order", c.order())
    c.set_image(STATEFUL_SET, "db", "v2", updateStrategy=rolling(partition=7))
    c.see("partition 7", whole(c))
    c.spec(STATEFUL_SET, "db", updateStrategy=rolling(partition=2))
    c.see("partition 2", whole(c))
    c.spec(STATEFUL_SET, "db", ordinals={"start": 0}, replicas=1)
    c.see("lowered", whole(c))


@scenario()
def statefulset_claim_retention(c: Case) -> None:
    """Claims under each retention policy, through scaling and deletion."""
    c.add_nodes(1)
    with_claims(c, replicas=3, persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete", "whenDeleted": "Retain"})
    c.wait(lambda: len(c.pods(only="ready")) == 3, 60)
    c.see("start", claims(c))
    c.delete("Pod", "db-1")
    c.see("a pod is replaced", claims(c))
    c.spec(STATEFUL_SET, "db", replicas=2)
    c.see("scaled down", claims(c))
    c.spec(STATEFUL_SET, "db", persistentVolumeClaimRetentionPolicy={"whenScaled": "Retain", "whenDeleted": "Delete"})
    c.see("policy changed", claims(c))
    c.spec(STATEFUL_SET, "db", replicas=1)
    c.see("scaled down again", claims(c))
    c.delete(STATEFUL_SET, "db")
    c.see("deleted", claims(c))


@scenario()
def statefulset_scaled_down_and_up_at_once(c: Case) -> None:
    """With whenScaled: Delete, a set is scaled up again while the pod of the scale-down still terminates."""
    c.add_nodes(1)
    with_claims(c, replicas=2, persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete"})
    c.wait(lambda: len(c.pods(only="ready")) == 2, 60)
    c.linger.add("*")
    c.spec(STATEFUL_SET, "db", replicas=1)
    c.see("down", claims(c))
    c.spec(STATEFUL_SET, "db", replicas=2)
    c.see("up", claims(c))
    c.thaw()
    if c.is_recording:
        # If upstream syncs the set before the old claim is gone, nothing makes it sync again.
        c.quiet(5)
        c.patch(STATEFUL_SET, "db", metadata={"annotations": {"sync": "again"}})
    c.wait(lambda: len(c.pods(only="ready")) == 2, 40)
    c.see("pod has ended", claims(c))


@scenario()
def statefulset_update_beside_a_stuck_surplus_pod(c: Case) -> None:
    """A parallel set is scaled down while a node is dead, so that its last pod stays terminating. Then its image changes."""
    c.add_nodes(1)
    c.workload(STATEFUL_SET, "db", replicas=3, podManagementPolicy="Parallel")
    c.see("start", whole(c))
    c.linger.add("db-2")
    c.spec(STATEFUL_SET, "db", replicas=2)
    c.see("scaled down", whole(c))
    c.set_image(STATEFUL_SET, "db", "v2")
    c.see("updated", whole(c))


@scenario()
def statefulset_max_unavailable_is_off(c: Case) -> None:
    """maxUnavailable of StatefulSets is behind a gate that is off in 1.36: pods are replaced one by one."""
    c.add_nodes(1)
    c.workload(STATEFUL_SET, "db", replicas=4, podManagementPolicy="Parallel", updateStrategy=rolling(maxUnavailable=3))
    c.see("start", whole(c))
    c.set_image(STATEFUL_SET, "db", "unready2")
    c.see("updated", whole(c))
    c.note("stored", c.get(STATEFUL_SET, "db")["spec"]["updateStrategy"])


@scenario()
def statefulset_pods_that_end(c: Case) -> None:
    """Pods of a set fail and succeed, and an unready one stands in the way of scaling down."""
    c.add_nodes(1)
    c.workload(STATEFUL_SET, "db", replicas=4)
    c.see("start", whole(c))
    c.order()
    c.end(c.one("Pod", "db-1"), 1)
    c.settle()
    c.end(c.one("Pod", "db-2"))
    c.see("replaced", whole(c))
    c.note("order", c.order())
    c.run(c.one("Pod", "db-0"), False)
    c.settle()
    c.spec(STATEFUL_SET, "db", replicas=2)
    c.see("blocked", whole(c))
    c.run(c.one("Pod", "db-3"), False)
    c.run(c.one("Pod", "db-0"))
    c.see("free", whole(c))
    c.see("events", lambda: c.events(STATEFUL_SET))
