"""Deployments, ReplicaSets and ReplicationControllers."""

import time

from testbed import Json

from ..case import Case
from ..objects import Look, image, match, name, owners, plain, rolling
from ..scenario import scenario

DEPLOYMENT = "Deployment"


def whole(c: Case) -> Look:
    return lambda: {"sets": c.sets(), "pods": c.tally(), "status": c.status(DEPLOYMENT, "web")}


def revisions(c: Case) -> Look:
    return lambda: {image(r): {k: v for k, v in r["metadata"]["annotations"].items()} for r in c.all("ReplicaSet")}


@scenario("kubernetes/kubernetes#39295")
def deployment_scaled_and_changed_while_paused(c: Case) -> None:
    """A stuck rollout is scaled and changed at once, paused, scaled and changed again, and resumed."""
    c.add_nodes(2)
    c.workload(DEPLOYMENT, "web", replicas=10, strategy=rolling(maxSurge=3, maxUnavailable=2))
    c.see("start", whole(c))
    c.set_image(DEPLOYMENT, "web", "bad1")
    c.see("stuck", whole(c))
    c.set_image(DEPLOYMENT, "web", "bad2", replicas=30)
    c.see("scaled and changed", whole(c))
    c.spec(DEPLOYMENT, "web", paused=True)
    c.see("paused", whole(c))
    c.set_image(DEPLOYMENT, "web", "bad3", replicas=50)
    c.see("scaled and changed while paused", whole(c))
    c.spec(DEPLOYMENT, "web", paused=False)
    c.see("resumed", whole(c))
    c.see("annotations", revisions(c))


@scenario("kubernetes/kubernetes#105395")
def deployment_new_image_with_more_replicas(c: Case) -> None:
    """Image and replicas change in one update: which pods are made."""
    c.add_nodes(1)
    c.workload(DEPLOYMENT, "web", replicas=1)
    c.see("start", whole(c))
    c.order()
    c.set_image(DEPLOYMENT, "web", "unready2", replicas=3)
    c.see("changed", whole(c))
    c.note("made", sorted(plain(c.order())))
    c.see("events", lambda: c.events(DEPLOYMENT, "ReplicaSet", messages=True))


@scenario("kubernetes/kubernetes#138036")
def deployment_scaled_down_without_surge(c: Case) -> None:
    """With maxSurge 0, a Deployment is scaled down at the start of a rollout to the size that its old set already has."""
    c.add_nodes(1)
    c.workload(DEPLOYMENT, "web", replicas=4, strategy=rolling(maxSurge=0, maxUnavailable=1))
    c.see("start", whole(c))
    c.set_image(DEPLOYMENT, "web", "bad2")
    c.see("stuck", whole(c))
    c.spec(DEPLOYMENT, "web", replicas=3)
    c.see("scaled", whole(c))
    c.set_image(DEPLOYMENT, "web", "v3")
    c.see("repaired", whole(c))


@scenario(long=True)
def deployment_deadline(c: Case) -> None:
    """The progress deadline passes, the rollout is paused, repaired and rolled back."""
    c.add_nodes(1)
    c.workload(DEPLOYMENT, "web", replicas=2, progressDeadlineSeconds=12)
    c.see("start", whole(c))
    c.set_image(DEPLOYMENT, "web", "bad2")
    time.sleep(16)
    c.see("late", whole(c))
    c.spec(DEPLOYMENT, "web", paused=True)
    c.see("paused", whole(c))
    c.spec(DEPLOYMENT, "web", paused=False)
    c.set_image(DEPLOYMENT, "web", "v1")
    c.see("rolled back", whole(c))
    c.see("annotations", revisions(c))
    for pod in c.pods():
        c.run(pod, False)
    time.sleep(15)
    c.see("pods fail later", whole(c))


@scenario()
def deployment_recreate_waits_for_old_pods(c: Case) -> None:
    """Recreate waits for terminating pods, and not for failed ones."""
    c.add_nodes(1)
    # With several replicas, the condition Progressing depends on whether the controller sees only some of the pods deleted, also upstream.
    c.workload(DEPLOYMENT, "web", replicas=1, strategy={"type": "Recreate"})
    c.see("start", whole(c))
    c.end(c.pods()[0], 1)
    c.see("one failed", whole(c))
    c.linger.add("*")
    c.set_image(DEPLOYMENT, "web", "v2")
    c.see("old pods linger", whole(c))
    c.spec(DEPLOYMENT, "web", replicas=5)
    c.see("scaled meanwhile", whole(c))
    c.thaw()
    c.see("done", whole(c))


@scenario()
def deployment_hash_collision(c: Case) -> None:
    """A foreign ReplicaSet has the name that the next template needs."""
    c.add_nodes(1)
    c.workload(DEPLOYMENT, "web", replicas=1, revisionHistoryLimit=0)
    c.settle()
    taken = name(c.all("ReplicaSet")[0])
    c.set_image(DEPLOYMENT, "web", "v2")
    c.see("history is dropped", whole(c))
    c.create("ReplicaSet", taken, spec={"replicas": 0, "selector": match(app="other"), "template": c.template("other", "foreign")})
    c.set_image(DEPLOYMENT, "web", "v1")
    c.see("collided", whole(c), 4)


@scenario()
def deployment_over_quota(c: Case) -> None:
    """A quota stops a rollout's surge; then it is raised."""
    c.add_nodes(1)
    c.create("ResourceQuota", "q", spec={"hard": {"pods": "2"}})
    c.wait(lambda: c.status("ResourceQuota", "q")["used"])
    c.workload(DEPLOYMENT, "web", replicas=2, strategy=rolling(maxSurge=1, maxUnavailable=0))
    c.see("start", whole(c))
    c.set_image(DEPLOYMENT, "web", "v2")
    c.see("refused", whole(c))
    c.see("events", lambda: c.events(DEPLOYMENT, "ReplicaSet"))
    c.spec("ResourceQuota", "q", hard={"pods": "5"})
    c.wait(lambda: c.sets()["v1"] == 0, 60)
    c.see("raised", whole(c))


@scenario()
def deployment_orphaned_and_made_again(c: Case) -> None:
    """A Deployment is deleted without its dependents, and made again: nothing restarts."""
    c.add_nodes(1)
    c.workload(DEPLOYMENT, "web", replicas=2)
    c.settle()
    c.set_image(DEPLOYMENT, "web", "v2")
    c.see("start", whole(c))
    c.order()
    c.delete(DEPLOYMENT, "web", propagationPolicy="Orphan")
    c.wait(lambda: not c.one(DEPLOYMENT, "web"))
    c.see("orphans", lambda: [owners(r) for r in c.all("ReplicaSet")])
    c.workload(DEPLOYMENT, "web", {"tag": "v2"}, replicas=2)
    c.see("adopted", whole(c))
    c.note("pods touched", c.order())
    c.see("annotations", revisions(c))


@scenario(long=True)
def deployment_min_ready_seconds(c: Case) -> None:
    """A rollout waits for minReadySeconds."""
    c.add_nodes(1)
    c.workload(
        DEPLOYMENT, "web", {"annotations": {"age": "100"}}, replicas=2, minReadySeconds=20, strategy=rolling(maxSurge=2, maxUnavailable=0)
    )
    c.see("start", whole(c))
    c.spec(DEPLOYMENT, "web", template={"metadata": {"annotations": {"age": "0"}}, "spec": {"containers": [{"name": "c", "image": "v2"}]}})
    c.see("waiting", whole(c))
    c.wait(lambda: c.sets()["v1"] == 0, 40)
    c.see("done", whole(c))


@scenario()
def replicaset_deletion_order(c: Case) -> None:
    """Pods go in upstream's order: unplaced, pending, unready, by cost, by crowding, by the time ready."""
    a, _ = c.add_nodes(2)

    def pod(n: str, node: str | None, age: int = 5000, cost: str = "", **how: Json) -> Json:
        return c.pod(
            n,
            "web",
            annotations={"age": str(age), **({"controller.kubernetes.io/pod-deletion-cost": cost} if cost else {})},
            **{"nodeName": node} if node else {"schedulerName": "none"},
            **how,
        )

    pod("dear", a, 3, "100")
    pod("old", a, 90000)
    pod("young", a, 300)
    pod("cheap", a, 90000, "-5")
    pod("unready", a, tag="unready", cost="9")
    pod("pending", a, tag="bad")
    pod("unplaced", None)
    c.settle()
    c.workload("ReplicaSet", "web", replicas=7)
    c.see("adopted", lambda: c.status("ReplicaSet", "web"))
    c.order()
    for count in range(6, 0, -1):
        c.spec("ReplicaSet", "web", replicas=count)
        c.see(f"{count} left", c.by_name)
    c.note("order", c.order())


@scenario()
def replicationcontroller_adopts_and_releases(c: Case) -> None:
    """A pod is relabelled out of a ReplicationController and back in."""
    kind = "ReplicationController"

    def look() -> Json:
        return {"owners": sorted(map(owners, c.pods())), "status": c.status(kind, "web")}

    c.add_nodes(1)
    c.workload(kind, "web", replicas=2)
    c.see("start", look)
    pod = name(c.pods()[0])
    c.patch("Pod", pod, metadata={"labels": {"app": "debug"}})
    c.see("released", look)
    c.patch("Pod", pod, metadata={"labels": {"app": "web"}})
    c.see("adopted", look)
    c.see("events", lambda: c.events(kind, messages=True))


@scenario()
def replicaset_deletion_is_refused(c: Case) -> None:
    """Admission refuses the deletion of pods for a while."""

    def look() -> Json:
        return {"pods": c.tally(), "status": c.status("ReplicaSet", "web")}

    c.add_nodes(1)
    c.workload("ReplicaSet", "web", replicas=3)
    c.settle()
    allow = c.deny("keep", "pods", "DELETE")
    c.spec("ReplicaSet", "web", replicas=1)
    c.see("refused", look)
    c.see("events", lambda: c.events("ReplicaSet"))
    allow()
    c.wait(lambda: len(c.pods()) == 1, 60)
    c.see("allowed", look)
