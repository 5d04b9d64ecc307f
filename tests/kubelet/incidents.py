"""The things that happen to a pod after its start. Each returns once the node has reacted to it."""

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from pod import Pod, collection, process, send
from shapes import CONFIG_MAP, container


@dataclass(frozen=True)
class Incident:
    act: Callable[[Pod], None]
    # The process that is stopped meanwhile, "node" or "master". Such scenarios wait for each other.
    without: str = ""


def recovers(pod: Pod) -> None:
    """Waits until the pod runs again or has ended."""

    def is_ready() -> bool:
        return all(one["ready"] for one in pod.containers.values() if "running" in one["state"])

    pod.until("settled", lambda: pod.is_settled() and is_ready())


def ends(pod: Pod, cause: Callable[[], object], name: str = "main") -> None:
    """Calls `cause`, and waits until the container's process has ended."""
    proc = process(pod.task(name))
    cause()
    pod.until(f"{name} ends", lambda: not proc.exists())


def kill(pod: Pod, number: int = signal.SIGUSR2, name: str = "main") -> None:
    volume = process(pod.task(name)) / "root/v"
    if volume.is_dir() and os.access(volume, os.W_OK):
        (volume / "written").write_text("before the end")
    ends(pod, lambda: send(pod.task(name), number), name)


def exits(pod: Pod, number: int = signal.SIGUSR2, name: str = "main") -> None:
    kill(pod, number, name)
    recovers(pod)


def crashes_twice(pod: Pod) -> None:
    exits(pod)
    exits(pod)


def is_replaced(pod: Pod, cause: Callable[[], object], name: str = "main") -> None:
    ends(pod, cause, name)
    recovers(pod)


def liveness_fails(pod: Pod) -> None:
    is_replaced(pod, (pod.folder / "fail-live").touch, "sidecar" if "sidecar" in pod.containers else "main")


def readiness_fails(pod: Pod) -> None:
    (pod.folder / "fail-ready").touch()
    pod.until("not ready", lambda: not pod.is_true("Ready"))


def all_processes_die(pod: Pod) -> None:
    tasks = [*map(pod.task, pod.containers), pod.sandbox()]
    kill(pod, signal.SIGKILL)
    for task in tasks:
        send(task, signal.SIGKILL)
    pod.until("processes end", lambda: not any(task.exists() for task in tasks))


def restarts_unseen(pod: Pod) -> None:
    kill(pod)
    pod.until("restart", lambda: pod.journal.count("main start") > 1)


def is_updated(pod: Pod) -> None:
    for one in pod.objects:
        data = {"stringData" if one["kind"] == "Secret" else "data": {"key": "second"}}
        pod.cluster.call("PATCH", f"{collection(one)}/{pod.name}", data)
    pod.patch({"metadata": {"labels": {"key": "second"}}})
    [volume] = Path("/var/lib/kubelet/pods", pod.uid).glob("volumes/*/v")
    keys = [key for key in (volume / "key", volume / "dir/key") if key.exists()]
    pod.until("update", lambda: all(key.read_text() == "second" for key in keys))


def is_updated_and_crashes(pod: Pod) -> None:
    is_updated(pod)
    exits(pod)


def loses_its_source(pod: Pod) -> None:
    for one in pod.objects:
        pod.cluster.call("DELETE", f"{collection(one)}/{pod.name}")
    pod.until("FailedMount", lambda: pod.shows("not found"))
    exits(pod)


def gets_its_source(pod: Pod) -> None:
    pod.create(CONFIG_MAP)
    recovers(pod)
    root = process(pod.task("main")) / "root"
    pod.until("update", lambda: not (root / "v").exists() or (root / "v/key").exists())


def is_resized(pod: Pod) -> None:
    pod.patch({"spec": {"containers": [{"name": "main", "resources": {"limits": {"cpu": "700m", "memory": "192Mi"}}}]}}, "/resize")
    pod.until("resize", lambda: "192Mi" in str(pod.containers) and not pod.is_true("PodResizeInProgress"))
    recovers(pod)


def is_debugged(pod: Pod) -> None:
    pod.patch({"spec": {"ephemeralContainers": [container("debug")]}}, "/ephemeralcontainers")
    pod.until("debug", lambda: "running" in pod.containers.get("debug", {}).get("state", {}))


def fails(pod: Pod, cause: Callable[[], object]) -> None:
    ends(pod, cause)
    pod.until("ended", lambda: pod.has_ended() and pod.is_settled())


def overflows(pod: Pod) -> None:
    fails(pod, lambda: (process(pod.task("main")) / "root/v/large").write_bytes(b"x" * (2 << 20)))


NEW_IMAGE = {"spec": {"containers": [{"name": "main", "image": "xebec-example:2"}]}}
INCIDENTS = {
    "rests": Incident(lambda pod: None),
    "succeeds": Incident(lambda pod: exits(pod, signal.SIGUSR1)),
    "crashes": Incident(exits),
    "crashes-twice": Incident(crashes_twice),
    "sidecar-exits": Incident(lambda pod: exits(pod, signal.SIGUSR1, "sidecar")),
    "sandbox-dies": Incident(lambda pod: is_replaced(pod, lambda: send(pod.sandbox(), signal.SIGKILL))),
    "new-image": Incident(lambda pod: is_replaced(pod, lambda: pod.patch(NEW_IMAGE))),
    "deadline": Incident(lambda pod: fails(pod, lambda: pod.patch({"spec": {"activeDeadlineSeconds": 1}}))),
    "liveness-fails": Incident(liveness_fails),
    "readiness-fails": Incident(readiness_fails),
    "updated": Incident(is_updated),
    "updated-crashes": Incident(is_updated_and_crashes),
    "source-deleted": Incident(loses_its_source),
    "source-created": Incident(gets_its_source),
    "resized": Incident(is_resized),
    "debugged": Incident(is_debugged),
    "overflows": Incident(overflows),
    "forced": Incident(lambda pod: ends(pod, lambda: pod.delete("gracePeriodSeconds=0"))),
    "node-restarts": Incident(lambda pod: None, without="node"),
    "crashes-unseen": Incident(kill, without="node"),
    "all-die-unseen": Incident(all_processes_die, without="node"),
    "deleted-unseen": Incident(Pod.delete, without="node"),
    "forced-unseen": Incident(lambda pod: pod.delete("gracePeriodSeconds=0"), without="node"),
    "crashes-offline": Incident(restarts_unseen, without="master"),
}
