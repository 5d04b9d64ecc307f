"""Disruption budgets, quota, and garbage collection."""

import time

from testbed import Json

from ..case import Case
from ..objects import Look, deleting, name, owner, owners, requests
from ..scenario import scenario

BUDGET, QUOTA = "PodDisruptionBudget", "ResourceQuota"


def budgets(c: Case) -> Look:
    return lambda: {name(b): b["status"] for b in c.all(BUDGET)}


def used(c: Case) -> Look:
    return lambda: {name(q): q["status"]["used"] for q in c.all(QUOTA)}


def maps(c: Case) -> Look:
    return lambda: {
        name(m): owners(m) + m["metadata"].get("finalizers", []) + ["deleting"] * deleting(m)
        for m in c.all("ConfigMap")
        if name(m) != "kube-root-ca.crt"
    }


def thing(c: Case, title: str, *owned_by: Json, **metadata: Json) -> Json:
    return c.create("ConfigMap", title, metadata={"ownerReferences": list(owned_by), **metadata})


@scenario("apecloud/kubeblocks#7802", long=True)
def budget_of_a_custom_resource(c: Case) -> None:
    """Pods of a custom resource with, and of one without, a scale subresource."""
    c.add_nodes(1)
    c.crd("Herd", {"subresources": {"scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}}})
    c.crd("Flock")
    time.sleep(35)
    for kind in ("Herd", "Flock"):
        app = kind.lower()
        made = c.create(kind, app, spec={"size": 3})
        c.budget(app, maxUnavailable=1)
        for at in range(3):
            c.pod(f"{app}{at}", app, metadata={"ownerReferences": [owner(made, controller=True)]})
    c.see(
        "start", lambda: {n: {"allowed": s["disruptionsAllowed"], "reason": s["conditions"][0]["reason"]} for n, s in budgets(c)().items()}
    )
    c.note("evictions", [c.evict(p) for p in ("herd0", "herd1", "flock0")])


@scenario()
def budget_arithmetic(c: Case) -> None:
    """Budgets of every form over a Deployment in a rollout, bare pods and a Job."""
    c.add_nodes(1)
    c.workload("Deployment", "web", replicas=5)
    c.pod("bare")
    c.job("work", parallelism=2)
    forms: Json = {
        "percent": ("web", {"minAvailable": "50%"}),
        "max": ("web", {"maxUnavailable": "30%"}),
        "number": ("web", {"minAvailable": 2}),
        "nobody": ("none", {"maxUnavailable": 1}),
        "bare": ("bare", {"maxUnavailable": 1}),
        "job": ("work", {"minAvailable": 1}),
    }
    for title, (app, spec) in forms.items():
        c.budget(title, app, **spec)

    def see(label: str) -> None:
        if c.is_recording:
            # When a pod changes, upstream syncs only one of its budgets.
            c.quiet(3)
            for budget in forms:
                c.patch(BUDGET, budget, metadata={"annotations": {"step": label}})
        c.see(label, budgets(c))

    see("start")
    c.set_image("Deployment", "web", "unready2")
    see("rollout")
    c.spec("Deployment", "web", replicas=8)
    see("scaled")
    c.note("eviction under three budgets", c.evict(name(c.pods("web", "ready")[0])))


@scenario()
def budget_without_numbers(c: Case) -> None:
    """A chart renders a budget with neither minAvailable nor maxUnavailable."""
    c.add_nodes(1)
    c.workload("Deployment", "web", replicas=2)
    c.budget("web")
    c.see("status", budgets(c))
    c.note("eviction", c.evict(name(c.pods()[0])))


@scenario()
def budget_and_unhealthy_pods(c: Case) -> None:
    """Evictions of ready and unready pods under both policies."""
    c.add_nodes(1)
    c.workload("StatefulSet", "db", replicas=4, podManagementPolicy="Parallel")
    c.budget("db", maxUnavailable=1)
    c.settle()
    c.linger.add("*")
    for pod in ("db-0", "db-1"):
        c.run(c.one("Pod", pod), False)
    c.see("two unready", budgets(c))
    c.note("by default", [c.evict("db-0"), c.evict("db-3")])
    c.patch(BUDGET, "db", spec={"unhealthyPodEvictionPolicy": "AlwaysAllow"})
    c.settle()
    c.note("always", [c.evict("db-0"), c.evict("db-3")])
    c.see("after", budgets(c))


@scenario("kubernetes/kubernetes#117663")
def quota_of_ended_pods(c: Case) -> None:
    """`pods` leaves out pods that have ended, and `count/pods` does not."""
    c.add_nodes(1)
    c.create(QUOTA, "q", spec={"hard": {"pods": "8", "count/pods": "8", "requests.cpu": "4", "count/jobs.batch": "2"}})
    c.wait(lambda: len(used(c)()["q"]) == 4)
    c.job("work", {"resources": requests("500m")}, parallelism=2, completions=2)
    c.see("running", used(c))
    for pod in c.pods():
        c.end(pod)
    c.see("ended", used(c), 6)
    c.delete("Job", "work", propagationPolicy="Background")
    c.see("deleted", used(c), 6)


@scenario("kubernetes/kubernetes#130060")
def quota_scope_of_a_pod_changes(c: Case) -> None:
    """A deadline moves a running pod into a scope that is full; scopes by priority."""
    c.add_nodes(1)
    high = c.priority(1000)
    quotas: Json = {
        "timed": {"scopes": ["Terminating"]},
        "lasting": {"scopes": ["NotTerminating"], "hard": {"pods": "5"}},
        "idle": {"scopes": ["BestEffort"], "hard": {"pods": "5"}},
        "high": {"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In", "values": [high]}]}},
    }
    for title, spec in quotas.items():
        c.create(QUOTA, title, spec={"hard": {"pods": "1"}, **spec})
    c.wait(lambda: all(used(c)().values()))
    c.pod("a", priorityClassName=high)
    c.pod("b", resources=requests("1"))
    c.note("second of a priority", c.attempt(c.pod, "c", priorityClassName=high))
    c.see("start", used(c))
    c.note("deadlines", [c.attempt(c.spec, "Pod", p, activeDeadlineSeconds=900) for p in "ab"])
    c.see("moved", used(c), 6)


@scenario(long=True)
def quota_of_other_kinds(c: Case) -> None:
    """Custom resources, node ports and storage by class, counted from what exists."""
    c.crd("Cow")
    disk = c.storage_class("disk")
    c.create("Cow", "a")
    c.service("web", type="LoadBalancer")
    c.claim("data", disk, "3Gi")
    hard = {
        f"count/cows.{c.ns}.example.com": "1",
        "services.nodeports": "1",
        "services.loadbalancers": "3",
        f"{disk}.storageclass.storage.k8s.io/requests.storage": "4Gi",
        "requests.storage": "9Gi",
    }
    c.create(QUOTA, "q", spec={"hard": hard})
    c.wait(lambda: len(used(c)()["q"]) == 5, 90)
    c.see("counted", used(c))
    c.note(
        "more", [c.attempt(c.create, "Cow", "b"), c.attempt(c.service, "other", type="NodePort"), c.attempt(c.claim, "more", disk, "2Gi")]
    )
    c.delete("Cow", "a")
    c.delete("Service", "web")
    c.see("freed", used(c), 7)


@scenario("kubernetes/kubernetes#121113")
def collector_in_the_foreground(c: Case) -> None:
    """Dependents that block, that do not, and that have a second owner."""
    top, other = thing(c, "top"), thing(c, "other")
    middle = thing(c, "middle", owner(top, blockOwnerDeletion=True))
    held = ["example.com/keep"]
    thing(c, "leaf", owner(middle, blockOwnerDeletion=True), finalizers=held)
    thing(c, "loose", owner(top), finalizers=held)
    thing(c, "shared", owner(top, blockOwnerDeletion=True), owner(other))
    c.quiet(1)
    c.delete("ConfigMap", "top", propagationPolicy="Foreground")
    c.see("blocked", maps(c))
    c.patch("ConfigMap", "leaf", metadata={"finalizers": None})
    c.see("free", maps(c))


@scenario("kubernetes/kubernetes#88097", alone=True, flags={"terminated-pod-gc-threshold": "3"})
def collector_after_a_restart(c: Case) -> None:
    """A living owner carries the finalizer foregroundDeletion, and another is of an unknown kind: a restart deletes nothing."""
    top = thing(c, "top", finalizers=["foregroundDeletion"])
    thing(c, "kept", owner(top, blockOwnerDeletion=True))
    thing(c, "unknown", {**owner(top), "apiVersion": "example.com/v1", "kind": "Gone", "uid": "1"})
    thing(c, "dangling", {**owner(top), "uid": "2"})
    c.see("start", maps(c))
    c.world.change_leader()
    time.sleep(10)
    c.see("restarted", maps(c))


@scenario("microsoft/pai#3808")
def collector_with_a_cluster_wide_dependent(c: Case) -> None:
    """A PriorityClass names a namespaced owner, which is deleted in the foreground."""
    top = thing(c, "top")
    c.create("PriorityClass", c.own("p"), value=1, metadata={"ownerReferences": [owner(top, blockOwnerDeletion=True)]})
    c.quiet(2)
    c.delete("ConfigMap", "top", propagationPolicy="Foreground")
    c.see("deleted", lambda: {"class": len(c.all("PriorityClass")), "events": c.events("PriorityClass")}, 4)


@scenario(long=True, flags={"terminated-pod-gc-threshold": "4"})
def collector_beside_a_broken_webhook(c: Case) -> None:
    """Objects of a CRD cannot be listed, because their conversion webhook is gone. Other garbage is still collected, also after a restart."""
    c.crd("Relic")
    c.create("Relic", "old")
    crd = f"relics.{c.ns}.example.com"
    v1 = c.get("CustomResourceDefinition", crd)["spec"]["versions"][0]
    c.patch(
        "CustomResourceDefinition",
        crd,
        spec={
            "versions": [{**v1, "storage": False}, {**v1, "name": "v2"}],
            "conversion": {
                "strategy": "Webhook",
                "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": {"service": {"namespace": c.ns, "name": "gone"}}},
            },
        },
    )
    c.quiet(2)
    c.world.change_leader()
    top = thing(c, "top")
    thing(c, "leaf", owner(top))
    c.delete("ConfigMap", "top")
    c.wait(lambda: not c.one("ConfigMap", "leaf"), 5)
    c.quiet(2)
    c.wait(lambda: not maps(c)(), 100)
    c.see("collected", maps(c))
