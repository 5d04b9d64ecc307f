"""Workloads that are edited, scaled, restarted or obstructed."""

import time

from testbed import Json

from ..case import Case
from ..objects import condition, match, name, owner, owners, stamp
from ..scenario import scenario

QUEUE = {"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "10"}}}


def refs(o: Json) -> list[str]:
    return sorted(f"{one['kind']} controller={one.get('controller')}" for one in o["metadata"].get("ownerReferences", []))


def cron(c: Case, schedule: str, seconds_since_last: int, app: str, **spec: Json) -> None:
    c.create("CronJob", app, spec={"schedule": schedule, "suspend": True, "jobTemplate": {"spec": c.job_spec(app)}, **spec})
    c.patch("CronJob", app, "status", status={"lastScheduleTime": stamp(-seconds_since_last)})
    c.spec("CronJob", app, suspend=False)


@scenario("replicaset: TestGeneralPodAdoption", long=True)
def pod_with_an_owner_that_is_no_controller(c: Case) -> None:
    """A pod's references are replaced by one that is no controller: of another object, then of its own set."""
    c.add_nodes(1)
    mine = c.workload("ReplicaSet", "web", replicas=1)
    other = c.create("ConfigMap", "other")
    c.quiet(1.5)
    pod = name(c.pods()[0])
    for label, o in (("other", other), ("own", mine)):
        c.patch("Pod", pod, metadata={"ownerReferences": [owner(o, controller=False)]})
        c.see(label, lambda: [refs(p) for p in c.pods()])


@scenario("daemonset: TestDSCUpdatesPodLabelAfterDedupCurHistories", long=True)
def daemonset_with_two_equal_revisions(c: Case) -> None:
    """A second revision with the same content and a higher number appears: pods are relabelled, and not replaced."""
    c.add_nodes(1)
    made = c.workload("DaemonSet", "agent")
    c.quiet(1.5)
    first = c.wait(lambda: c.all("ControllerRevision")[0])
    c.order()
    c.create(
        "ControllerRevision",
        "agent-twin",
        metadata={"labels": {"app": "agent", "controller-revision-hash": "twin"}, "ownerReferences": [owner(made, controller=True)]},
        data=first["data"],
        revision=2,
    )
    c.quiet(1.5)
    c.add_nodes(1)
    c.see(
        "after",
        lambda: {
            "hashes": [p["metadata"]["labels"]["controller-revision-hash"] for p in c.pods()],
            "revisions": [name(r) for r in c.all("ControllerRevision")],
            "status": c.status("DaemonSet", "agent"),
        },
    )
    c.note("order", c.order())


@scenario("statefulset: TestStatefulSetPodSubdomain", long=True)
def statefulset_identity(c: Case) -> None:
    """Host names, subdomains and labels, with and without a Service's name."""
    c.add_nodes(1)
    c.workload("StatefulSet", "db", replicas=2, serviceName="peers")
    c.workload("StatefulSet", "bare", {"subdomain": "mine", "hostname": "fixed"}, replicas=1)
    c.see(
        "pods",
        lambda: {
            name(p): [p["spec"].get("hostname"), p["spec"].get("subdomain"), p["metadata"]["labels"], p["metadata"].get("generateName")]
            for p in c.pods()
        },
    )


@scenario("job: TestManagedBy_RecreatedJob", long=True)
def job_made_again_for_another_controller(c: Case) -> None:
    """A Job is deleted as its pod ends, and made again at once with managedBy."""
    c.add_nodes(1)
    c.job("work")
    c.quiet(1.5)
    c.end(c.pods()[0])
    c.delete("Job", "work", propagationPolicy="Background")
    c.job("work", managedBy="example.com/queue")
    c.see("after", lambda: {"pods": c.tally(), "status": c.status("Job", "work")}, 4)


@scenario("job: TestNonParallelJob", alone=True)
def job_across_restarts(c: Case) -> None:
    """The controllers restart before a pod fails, and before the next succeeds."""

    def look() -> Json:
        return {"pods": c.tally(), "status": c.status("Job", "work"), "tracked": sum("finalizers" in p["metadata"] for p in c.pods())}

    c.add_nodes(1)
    c.job("work")
    c.see("start", look)
    c.world.change_leader()
    time.sleep(3)
    c.end(c.pods()[0], 1, 3600)
    c.wait(lambda: c.pods(only="ready") and len(c.pods()) == 2)
    c.see("replaced", look)
    c.world.change_leader()
    time.sleep(3)
    c.end(c.pods(only="ready")[0])
    c.wait(lambda: condition(c.one("Job", "work"), "Complete"))
    c.see("complete", look)


@scenario("deployment: TestOverlappingDeployments", long=True)
def deployments_with_one_selector(c: Case) -> None:
    """Two Deployments have the same selector and template."""
    c.add_nodes(1)
    for d in ("first", "second"):
        c.create("Deployment", d, spec={"replicas": 1, "selector": match(app="web"), "template": c.template("web")})
        c.quiet(1.5)

    def look() -> Json:
        return {
            "sets": [[owners(r), r["spec"]["replicas"]] for r in c.all("ReplicaSet")],
            "status": [c.status("Deployment", d) for d in ("first", "second")],
        }

    c.see("start", look)
    c.spec("Deployment", "first", replicas=2)
    c.see("scaled", look)


@scenario("deployment: TestReplicaSetOrphaningAndAdoptionWhenLabelsChange", long=True)
def replicaset_is_relabelled(c: Case) -> None:
    """A set is relabelled out of its Deployment and back in."""
    c.add_nodes(1)
    c.workload("Deployment", "web", replicas=1)
    c.quiet(1.5)
    first = c.all("ReplicaSet")[0]

    def look() -> Json:
        return {
            "sets": sorted(
                [name(r) == name(first), owners(r), r["spec"]["replicas"], r["metadata"]["annotations"]] for r in c.all("ReplicaSet")
            ),
            "status": c.status("Deployment", "web"),
            "pods": c.tally(),
        }

    c.patch("ReplicaSet", name(first), metadata={"labels": {"app": "other"}})
    c.see("out", look)
    c.patch("ReplicaSet", name(first), metadata={"labels": {"app": "web"}})
    c.see("in", look)


@scenario("replicaset: TestTerminatingReplicas", long=True)
def terminating_replicas(c: Case) -> None:
    """Pods that terminate are counted until they have ended or gone."""
    c.add_nodes(1)
    c.workload("Deployment", "web", replicas=5)
    c.quiet(1.5)
    c.linger.add("*")
    pods = c.pods()

    def look() -> Json:
        return {"set": c.all("ReplicaSet")[0]["status"], "deployment": c.status("Deployment", "web", "conditions")}

    for pod in pods[:3]:
        c.delete("Pod", name(pod))
    c.see("three", look)
    c.delete("Pod", name(pods[0]), gracePeriodSeconds=0)
    c.end(pods[1], 143)
    c.see("one", look)
    c.thaw()
    c.see("none", look)


@scenario("replicaset: TestSpecReplicasChange", long=True)
def replicaset_is_scaled(c: Case) -> None:
    """Up, to zero, up again, and a change of the template alone."""
    c.add_nodes(1)
    c.workload("ReplicaSet", "web", replicas=2)

    def look() -> Json:
        return {"status": c.status("ReplicaSet", "web"), "pods": c.tally()}

    for count in (3, 0, 2):
        c.spec("ReplicaSet", "web", replicas=count)
        c.see(f"{count}", look)
    c.spec("ReplicaSet", "web", template={"metadata": {"labels": {"more": "labels"}}})
    c.see("template", look)


@scenario("replicationcontroller: TestRCScaleSubresource", long=True)
def scale_of_a_replicationcontroller(c: Case) -> None:
    """The scale subresource takes it up and to zero."""
    c.add_nodes(1)
    c.workload("ReplicationController", "web", replicas=1)
    c.quiet(1.5)
    for count in (3, 0):
        c.patch("ReplicationController", "web", "scale", spec={"replicas": count})
        c.see(
            f"{count}",
            lambda: {
                "scale": c.get("ReplicationController", "web/scale")["status"],
                "status": c.status("ReplicationController", "web"),
                "pods": c.tally(),
            },
        )


@scenario("kubernetes/kubernetes#63371", long=True)
def cronjob_is_moved_to_an_earlier_time(c: Case) -> None:
    """A daily time is changed to one that passed an hour ago, with and without a deadline."""
    c.add_nodes(1)

    def daily(ago: int) -> Json:
        return time.strftime("%M %H * * *", time.gmtime(time.time() - ago))

    def look() -> Json:
        return {n: len(c.all("Job", n)) for n in ("plain", "timed")}

    cron(c, daily(7200), 7190 - 60, "plain", timeZone="Etc/UTC")
    cron(c, daily(7200), 7190 - 60, "timed", timeZone="Etc/UTC", startingDeadlineSeconds=600)
    c.see("before", look)
    for n in ("plain", "timed"):
        c.spec("CronJob", n, schedule=daily(3600))
    c.see("after", look)


@scenario("k3d-io/k3d#523", long=True)
def cronjob_after_a_long_sleep(c: Case) -> None:
    """Schedules that were missed for a month: every 20 minutes with Forbid, and hourly with a deadline."""
    c.add_nodes(1)
    cron(c, "*/20 * * * *", 30 * 86400, "often", concurrencyPolicy="Forbid")
    cron(c, "@hourly", 30 * 86400, "hourly", startingDeadlineSeconds=4000)
    c.see("jobs", lambda: {n: len(c.all("Job", n)) for n in ("often", "hourly")})


@scenario("kedacore/keda#7527", long=True)
def hpa_leaves_a_target_that_another_set_to_zero(c: Case) -> None:
    """KEDA sets zero and one itself, beside an autoscaler with a minimum of one."""

    def size() -> Json:
        return c.one("Deployment", "web")["spec"]["replicas"]

    c.add_nodes(1)
    c.workload("Deployment", "web", replicas=1)
    c.mocks.external["queue"] = ["0"]
    c.autoscaler("web", [QUEUE])
    c.quiet(5)
    c.spec("Deployment", "web", replicas=0)
    c.see("parked", size, 8)
    c.mocks.external["queue"] = ["30"]
    c.see("work, still parked", size, 8)
    c.spec("Deployment", "web", replicas=1)
    c.see("woken", size, 8)
    c.mocks.external["queue"] = ["0"]
    c.spec("Deployment", "web", replicas=0)
    c.see("parked again", size, 8)


@scenario("kubernetes/kubernetes#136774", long=True)
def statefulset_whose_pods_are_all_broken_is_repaired(c: Case) -> None:
    """All pods of a parallel set are broken, and the template is repaired."""
    c.add_nodes(1)
    c.workload("StatefulSet", "db", {"tag": "bad"}, replicas=3, podManagementPolicy="Parallel")
    c.see("broken", c.by_name)
    c.set_image("StatefulSet", "db", "v2")
    c.see("repaired", c.by_name, 4)


@scenario("kubernetes/kubernetes#114637", alone=True)
def deployment_whose_node_rejects_every_pod(c: Case) -> None:
    """A pinned pod is rejected by its node again and again."""
    node = c.add_nodes(1)[0]
    c.workload("Deployment", "web", {"nodeName": node, "tag": "hold"}, replicas=2)
    end = time.time() + 6
    while time.time() < end:
        for pod in c.pods(only="pending"):
            c.attempt(c.patch, "Pod", name(pod), "status", status={"phase": "Failed", "reason": "OutOfmemory"})
        time.sleep(0.1)
    c.see("goes on", lambda: {"many": len(c.pods(only="failed")) > 10, "pending": len(c.pods(only="pending"))})
    c.spec("Deployment", "web", replicas=0)
    c.see("stopped", lambda: len(c.pods(only="pending")))


@scenario("kubernetes/kubernetes#109164", long=True)
def job_whose_pods_cannot_be_updated(c: Case) -> None:
    """Admission refuses updates of pods while a Job's pod succeeds, and later stops refusing."""

    def look() -> Json:
        return {"status": c.status("Job", "work"), "tracked": sum("finalizers" in p["metadata"] for p in c.pods()), "pods": c.tally()}

    c.add_nodes(1)
    c.job("work", completions=2)
    c.quiet(1.5)
    allow = c.deny("no", "pods", "UPDATE")
    c.end(c.pods()[0])
    time.sleep(4)
    c.see("refused", lambda: {**look(), "status": sorted(look()["status"])})
    allow()
    c.wait(lambda: c.status("Job", "work")["succeeded"] == 1, 70)
    c.see("allowed", look)
