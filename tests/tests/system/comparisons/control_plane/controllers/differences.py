"""Where Xebec's controllers and scheduler may differ from the recording."""

from ..recording import Difference

UNSCHEDULABLE = "The message of an unschedulable pod"
START_TIME = "pkg/controller/job/job_controller.go: syncJob clears status.startTime when it suspends a Job"
RESUMED = '"message": "Job resumed", "reason": "JobResumed", "status": "False", "type": "Suspended"'
DIFFERENCES: list[Difference] = [
    Difference("", 'no new claims to deallocate(, |", ")', "", listed=UNSCHEDULABLE),
    Difference(
        "",
        r"(0/(\d) nodes are available: persistentvolumeclaim \S+ not found\.) not found",
        r"\1 preemption: 0/\2 nodes are available: \2 Preemption is not helpful for scheduling.",
        listed=UNSCHEDULABLE,
    ),
    # In 1.34 the deadline of the first run still counts, so the Job fails when it is resumed again.
    Difference(
        "^job-suspended-and-resumed/resumed again",
        "^.+",
        '{"pods": {"v1 ready": 2}, "status": {"active": 2, "conditions": [{' + RESUMED + '}], "ready": 2, "terminating": 0}, "tracked": 2}',
        source=START_TIME,
    ),
    Difference("^job-suspended-and-resumed/deadline", '"message": "Job suspended"[^]]*]', RESUMED + '}], "failed": 2', source=START_TIME),
    Difference(
        "^certificates-get-their-duration/lifetimes",
        "^.+",
        '{"172800": 87828, "28800": 29076, "600": 900, "none": 87828}',
        listed="The start of a signed certificate",
    ),
    Difference(
        "^statefulset-scaled-down-and-up-at-once(-new-leader)?/up$",
        "Pod/db-1",
        "no owner",
        listed="A StatefulSet whose scale-down is undone while a pod terminates",
    ),
    Difference("^claim-of-a-pinned-pod/", "null", '"n1"', listed="A `WaitForFirstConsumer` claim whose pod sets `nodeName`"),
    Difference(
        "^preemption-of-a-pod-that-is-being-bound/",
        '"victim stays": false',
        '"victim stays": true',
        source="pkg/scheduler/framework/preemption/executor.go: PreemptPod cancels the binding of a pod in PreBind",
    ),
    Difference(
        "^requeue-for-affinity/hostile-deleted$",
        "null",
        '"n1"',
        source="pkg/scheduler/framework/plugins/interpodaffinity/plugin.go: the anti-affinity of a deleted pod wakes those that it matches",
    ),
    Difference(
        "^nomination-while-a-volume-is-made/waiting",
        r'"db": \[null',
        '"db": ["n1"',
        source="pkg/features/kube_features.go: NominatedNodeNameForExpectation is on by default",
    ),
]
