"""Jobs whose pods end, linger or disappear, and Jobs that are changed meanwhile."""

from testbed import Json

from ..case import Case
from ..objects import name, owner
from ..scenario import scenario
from .jobs import LONG, running, whole

TRACKING = "batch.kubernetes.io/job-tracking"


def start(c: Case, pods: int, **spec: Json) -> list[Json]:
    c.add_nodes(1)
    c.job("work", parallelism=pods, **spec)
    c.see("started", whole(c))
    return c.pods()


def on_exit(action: str, code: int) -> Json:
    return {"action": action, "onExitCodes": {"operator": "In", "values": [code]}}


def play_indexes(c: Case, ends: list[tuple[int, int]], **spec: Json) -> None:
    """Ends pods of a Job of three indexes in turn. Each of `ends` has an index and an exit code."""
    start(c, 3, completions=3, completionMode="Indexed", **spec)
    for step, (at, code) in enumerate(ends):
        c.end(running(c, at), code, LONG)
        c.see(f"step {step}", whole(c), 5)


@scenario("job: TestBackoffLimitPerIndex", long=True)
def job_with_both_backoff_limits(c: Case) -> None:
    """The limit of the whole Job is reached before that of any index."""
    play_indexes(c, [(0, 1), (1, 1), (2, 1)], backoffLimitPerIndex=1, backoffLimit=2)


@scenario("job: TestBackoffLimitPerIndex", long=True)
def job_with_too_many_failed_indexes(c: Case) -> None:
    """A rule fails two indexes, and one is allowed."""
    play_indexes(c, [(0, 9), (2, 9)], backoffLimitPerIndex=3, maxFailedIndexes=1, podFailurePolicy={"rules": [on_exit("FailIndex", 9)]})


@scenario("job: TestSuccessPolicy", long=True)
def job_meets_its_success_policy_beside_failed_indexes(c: Case) -> None:
    """The last index meets the policy after the others have failed."""
    play_indexes(c, [(0, 1), (1, 1), (2, 0)], backoffLimitPerIndex=0, successPolicy={"rules": [{"succeededCount": 1}]})


@scenario("job: TestJobPodFailurePolicy", long=True)
def job_with_a_negative_exit_code(c: Case) -> None:
    """One failure is counted by a rule, one by no rule, and the third ends the Job."""
    play_indexes(c, [(0, 4), (1, 5), (2, -7)], podFailurePolicy={"rules": [on_exit("Count", 4), on_exit("FailJob", -7)]})


@scenario("job: TestIndexedJob, TestParallelJobWithCompletions, TestManagedBy", long=True)
def job_completes_its_indexes_out_of_order(c: Case) -> None:
    """The Job names the built-in controller. Its pods learn their indexes."""
    play_indexes(c, [(2, 0), (0, 1), (0, 0), (1, 0)], managedBy="kubernetes.io/job-controller")
    c.note("pods", [[p["spec"]["hostname"], p["spec"]["containers"][0]["env"], p["metadata"]["labels"]] for p in c.pods()])


@scenario("job: TestParallelJob, TestParallelJobChangingParallelism", long=True)
def job_without_completions(c: Case) -> None:
    """Failed pods are replaced only until one succeeds."""
    start(c, 4)
    for parallelism in (1, 3):
        c.spec("Job", "work", parallelism=parallelism)
        c.see(f"{parallelism} at once", whole(c))
    for step, code in enumerate((1, 0, 1, 0)):
        c.end(c.pods(only="ready")[0], code, LONG)
        c.see(f"step {step}", whole(c))


@scenario("job: TestDelayTerminalPhaseCondition, TestJobFailedWithInterrupts", long=True)
def job_fails_after_its_last_pod(c: Case) -> None:
    """The condition `Failed` waits for a terminating pod."""
    c.linger.add("*")
    c.end(start(c, 2, completions=2, backoffLimit=0)[0], 1)
    c.see("terminating", whole(c))
    c.thaw()
    c.see("ended", whole(c))


@scenario("job: TestDelayTerminalPhaseCondition, TestElasticIndexedJob", long=True)
def job_is_scaled_to_nothing(c: Case) -> None:
    """A completed index is cut off and added again. At zero, the condition `Complete` waits for terminating pods."""
    play_indexes(c, [(2, 0)])
    c.linger.add("*")
    for size in (2, 3, 0):
        c.spec("Job", "work", completions=size, parallelism=size)
        c.see(f"{size} indexes", whole(c))
    c.thaw()
    c.see("ended", whole(c))


@scenario("job: TestJobPodReplacementPolicy, TestBackoffLimitPerIndex_DelayedPodDeletion", long=True)
def job_replaces_deleted_pods(c: Case) -> None:
    """Each policy, with and without indexes, while the pods terminate and after they have failed."""
    c.add_nodes(1)
    c.linger.add("*")
    for policy in ("Failed", "TerminatingOrFailed"):
        c.job(f"plain-{policy.lower()}", podReplacementPolicy=policy)
        c.job(f"indexed-{policy.lower()}", podReplacementPolicy=policy, completionMode="Indexed", completions=1, backoffLimitPerIndex=2)
    c.settle()
    for pod in c.pods():
        c.delete("Pod", name(pod))

    def look() -> Json:
        return {name(job): [job["status"], c.tally(name(job))] for job in c.all("Job")}

    c.see("terminating", look, 13)
    c.thaw()
    c.see("failed", look, 13)


@scenario("job: TestImmediateJobRecreation, TestOrphanPodsFinalizersClearedWithGC", long=True)
def job_is_deleted_and_made_again(c: Case) -> None:
    """The pods of its predecessors lose their finalizers, whatever the propagation."""
    start(c, 2)
    for policy in ("Background", "Foreground", "Orphan"):
        c.delete("Job", "work", propagationPolicy=policy)
        c.wait(lambda: c.attempt(c.job, "work", parallelism=2) == "done")
        c.see(policy, whole(c))


@scenario("job: TestManagedBy_UsingReservedJobFinalizers, TestOrphanPodsFinalizersClearedOnRestart", long=True)
def job_finalizer_on_foreign_pods(c: Case) -> None:
    """The finalizer is on a pod of another controller's Job, a pod of another kind, and a pod without an owner."""
    c.add_nodes(1)
    job = c.job("work", managedBy="example.com/other")
    c.quiet(1)
    for pod, parents in {"managed": [job], "other": [c.create("ConfigMap", "other")], "bare": []}.items():
        c.pod(pod, metadata={"finalizers": [TRACKING], "ownerReferences": [owner(one, controller=True) for one in parents]})
    c.settle()
    for one in c.pods():
        c.end(one)
    c.see("ended", lambda: {name(p): p["metadata"].get("finalizers") for p in c.pods()})


@scenario("job: TestSuspendJobWithZeroCompletions, TestNodeSelectorUpdate, TestSuspendJob", long=True)
def jobs_that_begin_suspended(c: Case) -> None:
    """One has nothing to do. The other is directed to a node as it is resumed."""
    c.add_nodes(1)
    c.add_nodes(1, labels={"pool": "b"})
    c.job("work", suspend=True)
    c.job("empty", suspend=True, completions=0)
    c.see("suspended", whole(c))
    c.spec("Job", "work", suspend=False, template={"spec": {"nodeSelector": {"pool": "b"}}})
    c.see("resumed", lambda: [whole(c)(), c.by_node()])
    c.note("late change", c.attempt(c.spec, "Job", "work", template={"spec": {"nodeSelector": {"pool": "c"}}}))
    c.see("empty", lambda: c.status("Job", "empty"))
