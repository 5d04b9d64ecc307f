"""Namespaces, finalizers and garbage collection."""

import time

from ..case import Case
from ..objects import condition, match, name, owner, owners, path
from ..scenario import scenario
from .volumes import VOLUME

KEEP = {"finalizers": ["example.com/keep"]}


@scenario("namespace: TestNamespaceCondition", long=True)
def namespace_conditions(c: Case) -> None:
    """A Deployment's finalizer keeps a namespace."""
    ns = c.own("doomed")
    c.namespace(ns)
    c.pod("p", namespace=ns)
    c.create("Deployment", "web", ns, metadata=KEEP, spec={"replicas": 0, "selector": match(app="web"), "template": c.template("web")})
    c.delete("Namespace", ns)
    c.wait(lambda: "deployments" in condition(c.one("Namespace", ns), "NamespaceContentRemaining")["message"], 60)
    c.see("kept", lambda: c.status("Namespace", ns), 6)
    c.patch("Deployment", "web", namespace=ns, metadata={"finalizers": None})
    c.wait(lambda: not c.one("Namespace", ns), 60)
    c.see("gone", lambda: c.status("Namespace", ns))


@scenario("garbagecollector: TestCustomResourceCascadingDeletion", long=True)
def custom_resources_in_the_foreground(c: Case) -> None:
    """A custom resource of a new kind owns another, and is deleted in the foreground at once."""
    c.crd("Tree")
    top = c.create("Tree", "top")
    c.create("Tree", "leaf", metadata={"ownerReferences": [owner(top)]})
    c.delete("Tree", "top", propagationPolicy="Foreground")
    c.wait(lambda: not c.all("Tree"), 70)
    c.see("left", lambda: [name(o) for o in c.all("Tree")])


@scenario("garbagecollector: TestCascadingDeletion", long=True)
def one_of_two_owners_goes(c: Case) -> None:
    """Pods with the deleted owner, with two owners, and with none."""
    c.add_nodes(1)
    a, b = (c.workload("ReplicationController", n, replicas=0) for n in "ab")
    for pod, by in {"only": [a], "both": [a, b], "free": []}.items():
        c.pod(pod, metadata={"ownerReferences": [owner(o) for o in by]})
    c.quiet(1.5)
    c.delete("ReplicationController", "a", orphanDependents=False)
    c.see("after", lambda: [[name(p), *owners(p)] for p in c.pods()])


@scenario("replicaset: TestReplicaSetsAppsV1DefaultGCPolicy", long=True)
def deleted_replicaset_with_a_finalizer(c: Case) -> None:
    """A deleted set that a finalizer keeps gets no other finalizer, and makes no pods."""
    c.add_nodes(1)
    c.workload("ReplicaSet", "web", replicas=2)
    c.patch("ReplicaSet", "web", metadata=KEEP)
    c.quiet(1.5)
    c.delete("ReplicaSet", "web")
    c.quiet(1.5)
    c.delete("Pod", name(c.pods()[0]))
    c.see(
        "kept",
        lambda: {
            "finalizers": c.one("ReplicaSet", "web")["metadata"]["finalizers"],
            "pods": c.tally(),
            "status": c.status("ReplicaSet", "web"),
        },
    )
    c.patch("ReplicaSet", "web", metadata={"finalizers": None})
    c.see("gone", c.tally)


@scenario("namespace: TestNamespaceLabels", long=True)
def generated_namespace(c: Case) -> None:
    """A namespace with a generated name has its label, its account and the CA."""
    made = c.api("POST", path("Namespace"), {"metadata": {"generateName": c.own("g-")}})
    ns = name(made)
    c.note("label", made["metadata"]["labels"] == {"kubernetes.io/metadata.name": ns})
    c.see("content", lambda: [sorted(c.world.watched(kind)[ns]) for kind in ("ServiceAccount", "ConfigMap")])


@scenario("podgc: TestPodGcForPodsWithDuplicatedFieldKeys", long=True)
def orphaned_pods_with_repeated_keys(c: Case) -> None:
    """Pods of a node that does not exist repeat a variable and a port."""
    c.pod("env", metadata=KEEP, nodeName="absent", container={"env": [{"name": "A", "value": v} for v in "12"]})
    c.pod("ports", metadata=KEEP, nodeName="absent", container={"ports": [{"containerPort": 93, "hostPort": p} for p in (9376, 9377)]})
    c.wait(lambda: len(c.pods(only="terminating")) == 2, 120)
    c.see("collected", lambda: {name(p): [p["status"]["phase"], condition(p, "DisruptionTarget")] for p in c.pods()})


@scenario("garbagecollector: TestClusterScopedOwners", long=True)
def cluster_wide_owners(c: Case) -> None:
    """Owners that are cluster-wide: one that exists, one that does not, and one of an unknown kind."""
    pv = c.get(VOLUME, c.volume("pv", "none"))
    for thing, by in {
        "valid": owner(pv),
        "missing": {**owner(pv), "name": "absent", "uid": "1"},
        "unknown": {"apiVersion": "unknown.example.com/v1", "kind": "What", "name": "x", "uid": "2"},
    }.items():
        c.create("ConfigMap", thing, metadata={"ownerReferences": [by]})
    c.see("left", lambda: [name(m) for m in c.all("ConfigMap")], 5)
    c.delete(VOLUME, name(pv))
    c.see("owner deleted", lambda: [name(m) for m in c.all("ConfigMap")], 4)


@scenario("k3s-io/k3s#5946", flags={"terminated-pod-gc-threshold": "9000"})
def namespace_beside_a_dead_metrics_server(c: Case) -> None:
    """An APIService is unavailable while a namespace is deleted; then it is removed."""
    api = "v1.dead.example.com"
    ns = c.own("doomed")
    c.namespace(ns)
    c.create("Secret", "s", ns)
    c.create(
        "APIService",
        api,
        spec={
            "group": "dead.example.com",
            "version": "v1",
            "groupPriorityMinimum": 100,
            "versionPriority": 100,
            "insecureSkipTLSVerify": True,
            "service": {"namespace": "default", "name": "absent"},
        },
    )
    time.sleep(5)
    c.delete("Namespace", ns)
    time.sleep(15)
    c.see(
        "stuck",
        lambda: {
            "secrets": len(c.world.watched("Secret")[ns]),
            "conditions": {x["type"]: x["status"] for x in c.status("Namespace", ns).get("conditions", [])},
        },
    )
    c.delete("APIService", api)
    c.wait(lambda: not c.one("Namespace", ns), 100)
    c.see("freed", lambda: c.status("Namespace", ns))
