"""Jobs and CronJobs. Pods that ended `LONG` ago cause no backoff."""

import time

from testbed import Json

from ..case import Case
from ..objects import Look, condition, name, stamp
from ..scenario import scenario

LONG = 3600


def whole(c: Case) -> Look:
    return lambda: {"pods": c.tally(), "status": c.status("Job", "work"), "tracked": sum("finalizers" in p["metadata"] for p in c.pods())}


def index(p: Json) -> Json:
    return int(p["metadata"]["annotations"]["batch.kubernetes.io/job-completion-index"])


def running(c: Case, at: int) -> Json:
    return c.wait(lambda: next((p for p in c.pods(only="ready") if index(p) == at), None))


def cron(c: Case, schedule: str = "* * * * *", last: Json = None, **spec: Json) -> None:
    c.create("CronJob", "tick", spec={"schedule": schedule, "suspend": True, "jobTemplate": {"spec": c.job_spec("tick")}, **spec})
    if last:
        c.patch("CronJob", "tick", "status", status={"lastScheduleTime": stamp(-last)})


def crons(c: Case) -> Look:
    return lambda: {"jobs": len(c.all("Job")), "pods": c.tally(), "status": c.status("CronJob", "tick")}


def second(wanted: int) -> None:
    time.sleep((wanted - time.time()) % 60)


@scenario("kubernetes/kubernetes#109485", long=True)
def job_fails_while_it_creates_pods(c: Case) -> None:
    """A pod of a wide indexed Job fails at once: no pod keeps its finalizer."""
    c.add_nodes(1)
    c.job("work", completionMode="Indexed", completions=40, parallelism=40, backoffLimit=0)
    c.end(c.wait(lambda: c.pods(only="ready")[0]), 1)
    c.wait(lambda: condition(c.one("Job", "work"), "Failed"))
    c.see("failed", lambda: {**whole(c)(), "status": c.status("Job", "work", "failed")})


@scenario("kubernetes/kubernetes#74848")
def job_restarts_count_as_failures(c: Case) -> None:
    """With OnFailure, restarts reach the backoff limit."""
    c.add_nodes(1)
    c.job("work", {"restartPolicy": "OnFailure"}, backoffLimit=3)
    c.see("start", whole(c))
    c.run(c.pods()[0], False, restarts=2)
    c.see("two restarts", whole(c))
    c.run(c.pods()[0], False, restarts=3)
    c.see("three restarts", whole(c))
    c.see("events", lambda: c.events("Job", messages=True))


@scenario()
def job_pod_failure_policy(c: Case) -> None:
    """Rules that ignore, count and fail, by exit code and by condition."""
    rules = [
        {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]},
        {"action": "Count", "onExitCodes": {"operator": "In", "values": [1]}},
        {"action": "FailJob", "onExitCodes": {"containerName": "c", "operator": "NotIn", "values": [1, 143]}},
    ]
    c.add_nodes(1)
    c.job("work", parallelism=2, completions=4, podFailurePolicy={"rules": rules})
    c.see("start", whole(c))
    c.end(c.pods(only="ready")[0], 1, LONG)
    c.see("counted", whole(c))
    c.linger.add("*")
    c.evict(name(c.pods(only="ready")[0]))
    c.see("evicted", whole(c))
    c.end(c.pods(only="terminating")[0], 137, LONG)
    c.settle()
    c.thaw()
    c.see("ignored", whole(c))
    c.linger.add("*")
    c.end(c.pods(only="ready")[0], 42, LONG)
    c.see("failing", whole(c))
    c.thaw()
    c.see("failed", whole(c))


@scenario()
def job_backoff_per_index(c: Case) -> None:
    """Indexes fail by their own limit and by FailIndex, and the others go on."""
    c.add_nodes(1)
    c.job(
        "work",
        completionMode="Indexed",
        completions=4,
        parallelism=4,
        backoffLimitPerIndex=1,
        podFailurePolicy={"rules": [{"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [9]}}]},
    )
    c.see("start", whole(c))
    c.end(running(c, 0), 1, LONG)
    c.see("first failure", whole(c))
    c.see("annotations", lambda: [p["metadata"]["annotations"] for p in c.pods(only="ready")])
    c.end(running(c, 0), 1, LONG)
    c.end(running(c, 1), 9, LONG)
    c.see("two indexes failed", whole(c))
    c.end(running(c, 2))
    c.end(running(c, 3))
    c.see("ended", whole(c))


@scenario()
def job_success_policy(c: Case) -> None:
    """The leader's success ends the workers."""
    c.add_nodes(1)
    c.job(
        "work",
        completionMode="Indexed",
        completions=4,
        parallelism=4,
        successPolicy={"rules": [{"succeededIndexes": "0,2-3", "succeededCount": 2}]},
    )
    c.see("start", whole(c))
    c.end(running(c, 1))
    c.end(running(c, 0))
    c.see("not yet", whole(c))
    c.linger.add("*")
    c.end(running(c, 3))
    c.see("met", whole(c))
    c.thaw()
    c.see("complete", whole(c))
    c.see("events", lambda: c.events("Job"))


@scenario(long=True)
def job_suspended_and_resumed(c: Case) -> None:
    """Suspension stops the deadline, and the pods that it ends are no failures."""

    def look() -> Json:
        return {**whole(c)(), "status": c.status("Job", "work", "startTime")}

    c.add_nodes(1)
    c.job("work", parallelism=2, completions=3, suspend=True, activeDeadlineSeconds=25, backoffLimit=0)
    c.see("made suspended", whole(c))
    c.spec("Job", "work", suspend=False)
    c.see("resumed", look)
    c.spec("Job", "work", suspend=True)
    time.sleep(25)
    c.see("suspended", look)
    c.spec("Job", "work", suspend=False)
    c.see("resumed again", look)
    time.sleep(25)
    c.see("deadline", whole(c))
    c.see("events", lambda: c.events("Job"))


@scenario()
def job_managed_by_another(c: Case) -> None:
    """A Job of another controller is left alone."""
    c.add_nodes(1)
    c.job("work", managedBy="example.com/queue", ttlSecondsAfterFinished=0)
    c.see("left alone", whole(c), 4)
    c.patch(
        "Job",
        "work",
        "status",
        status={
            "startTime": stamp(),
            "completionTime": stamp(),
            "succeeded": 1,
            "conditions": [{"type": t, "status": "True", "lastTransitionTime": stamp()} for t in ("SuccessCriteriaMet", "Complete")],
        },
    )
    c.see("removed after its end", whole(c))


@scenario()
def job_elastic_indexes(c: Case) -> None:
    """An indexed Job shrinks and grows."""

    def look() -> Json:
        return {**whole(c)(), "indexes": sorted(map(index, c.pods(only="ready")))}

    c.add_nodes(1)
    c.job("work", completionMode="Indexed", completions=5, parallelism=5)
    c.see("start", look)
    c.end(running(c, 4))
    c.end(running(c, 0))
    c.see("two done", look)
    c.spec("Job", "work", completions=3, parallelism=3)
    c.see("shrunk", look)
    c.spec("Job", "work", completions=6, parallelism=6)
    c.see("grown", look)
    c.spec("Job", "work", completions=1, parallelism=1)
    c.see("complete", look)


@scenario(long=True)
def job_backoff_times(c: Case) -> None:
    """Replacements come 10 and 20 s after failures."""
    c.add_nodes(1)
    c.job("work")
    gaps = []
    for _ in range(2):
        pod = c.wait(lambda: c.pods(only="ready")[0])
        c.end(pod, 1)
        ended = time.time()
        c.wait(lambda: not c.pods(only="ready"))
        c.wait(lambda: c.pods(only="ready"), 60)
        gaps.append(int((time.time() - ended + 2) // 10) * 10)
    c.note("seconds", gaps)


@scenario()
def job_deleted_without_its_pods(c: Case) -> None:
    """A Job is deleted with the policy Orphan: its pods stay, without the finalizer."""
    c.add_nodes(1)
    c.job("work", parallelism=2)
    c.see("start", whole(c))
    c.delete("Job", "work", propagationPolicy="Orphan")
    c.see("orphaned", whole(c), 4)


@scenario("kubernetes/kubernetes#42649", long=True)
def cronjob_resumed_after_many_missed_times(c: Case) -> None:
    """A CronJob has missed 600 times: it starts one Job."""
    c.add_nodes(1)
    cron(c, last=36000)
    second(3)
    c.spec("CronJob", "tick", suspend=False)
    c.see("resumed", crons(c))
    c.see("events", lambda: c.events("CronJob", messages=True))


@scenario("kubernetes/website#44796", long=True)
def cronjob_forbid_catches_up(c: Case) -> None:
    """With Forbid, a time that was missed is made up for when the running Job ends."""
    c.add_nodes(1)
    cron(c, last=90, concurrencyPolicy="Forbid", startingDeadlineSeconds=200)
    second(45)
    c.spec("CronJob", "tick", suspend=False)
    c.see("first", crons(c))
    second(3)
    c.see("forbidden", crons(c))
    c.end(c.pods()[0])
    c.see("caught up", crons(c))
    c.see("events", lambda: c.events("CronJob", messages=True))


@scenario()
def cronjob_run_by_hand(c: Case) -> None:
    """A Job from `kubectl create job --from=cronjob/…` succeeds: lastSuccessfulTime, which alerts read, follows."""
    c.add_nodes(1)
    cron(c, "0 0 1 1 *", suspend=False)
    c.kubectl("create", "job", "now", "--from=cronjob/tick")
    c.see("running", crons(c))
    c.end(c.pods()[0])
    c.see("done", crons(c))


@scenario(time_zone="Asia/Tokyo")
def cronjob_in_the_zone_of_the_machine(c: Case) -> None:
    """Without timeZone, a schedule is in the time zone of the machine that runs the controllers."""
    c.add_nodes(1)
    then = time.gmtime(time.time() + 9 * 3600 - 600)
    cron(c, f"{then.tm_min} {then.tm_hour} * * *", last=3600)
    c.spec("CronJob", "tick", suspend=False)
    c.see("a time that was ten minutes ago in Tokyo", lambda: {"jobs": len(c.all("Job"))})
