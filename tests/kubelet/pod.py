"""One scenario's pod: its objects, its processes, and the folder that its containers share with the test."""

import json
import os
import shutil
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from cluster import NAMESPACE, NODE, TIMEOUT_SECONDS, Cluster, Json
from testbed import within

STATUS_LISTS = ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses")


class Pod:
    """In manifests, @NAME stands for the scenario's name and @DIR for its folder, which is /test in containers."""

    def __init__(self, cluster: Cluster, name: str, spec: Json, objects: list[Json]) -> None:
        self.cluster, self.name = cluster, name
        self.path = f"{NAMESPACE}/pods/{name}"
        self.folder = cluster.root / "scenarios" / name
        self.timeouts: list[str] = []
        (self.folder / "disk/dir").mkdir(parents=True)
        (self.folder / "disk/dir/key").write_text("of the host")
        (self.folder / "disk/escape").symlink_to("..")
        (self.folder / "journal").touch()
        (self.folder / "journal").chmod(0o666)
        shutil.copy(Path(__file__).with_name("container.sh"), self.folder)
        self.objects = [self.create(manifest) for manifest in objects]
        # The scheduler would wait for that.
        if any(one["kind"] == "PersistentVolumeClaim" for one in objects):
            self.until("bound", lambda: cluster.call("GET", f"{NAMESPACE}/persistentvolumeclaims/{name}")["status"]["phase"] == "Bound")
        created = self.create({"kind": "Pod", "spec": {"nodeName": NODE, **spec}})
        self.uid: str = created["metadata"]["uid"]
        cluster.pods.setdefault(self.uid, created)
        [self.tasks] = Path("/run/xebec").glob("containerd-*/io.containerd.runtime.v2.task")

    def create(self, manifest: Json) -> Json:
        text = json.dumps({"apiVersion": "v1", "metadata": {"name": self.name, "labels": {"key": "first"}}, **manifest})
        text = text.replace("@NAME", self.name).replace("@DIR", str(self.folder))
        return self.cluster.call("POST", collection(manifest), json.loads(text))

    def patch(self, body: Json, subresource: str = "") -> None:
        self.cluster.call("PATCH", self.path + subresource, body)

    def delete(self, query: str = "") -> None:
        self.cluster.call("DELETE", f"{self.path}?{query}")

    def until(self, what: str, condition: Callable[[], object]) -> None:
        """A timeout is a result, which is compared like any other. Later waits of that pod are short."""
        if not within(20 if self.timeouts else TIMEOUT_SECONDS, condition, 0.5, ignoring=[OSError]):
            self.timeouts.append(what)

    @property
    def latest(self) -> Json:
        return self.cluster.pods[self.uid]

    @property
    def status(self) -> Json:
        return dict(self.latest["status"])

    @property
    def containers(self) -> dict[str, Json]:
        return {one["name"]: one for key in STATUS_LISTS for one in self.status.get(key, [])}

    @property
    def journal(self) -> list[str]:
        return (self.folder / "journal").read_text().splitlines()

    @property
    def events(self) -> list[Json]:
        return list(self.cluster.events[self.uid].values())

    def has_ended(self) -> bool:
        return self.status["phase"] in ("Succeeded", "Failed")

    def is_deleted(self) -> bool:
        return self.uid in self.cluster.deleted

    def is_true(self, condition: str) -> bool:
        return any((c["type"], c["status"]) == (condition, "True") for c in self.status.get("conditions", []))

    def shows(self, text: str) -> bool:
        return text in str((self.status, self.events))

    def task(self, name: str) -> Path:
        """containerd's folder for the container that the status names."""
        return self.tasks / "k8s.io" / str(self.containers.get(name, {}).get("containerID", "none")).split("/")[-1]

    def sandbox(self) -> Path:
        config = json.loads((self.task("main") / "config.json").read_text())
        return self.tasks / "k8s.io" / str(config["annotations"]["io.kubernetes.cri.sandbox-id"])

    def is_settled(self) -> bool:
        """Whether the status agrees with the processes, and no start or restart is due."""
        if self.has_ended():
            return not self.is_true("PodReadyToStartContainers")
        running = [name for name, one in self.containers.items() if "running" in one["state"]]
        return bool(running) and all(self.is_at_rest(name, one) for name, one in self.containers.items())

    def is_at_rest(self, name: str, status: Json) -> bool:
        if "running" in status["state"]:
            return bool(status.get("started", True)) and has_traps(self.task(name))
        policy = {"sidecar": "Always", "init": "OnFailure"}.get(name.rstrip("2"), self.latest["spec"]["restartPolicy"])
        code = status["state"].get("terminated", {}).get("exitCode")
        is_last = name == "main" and "second" not in self.containers
        return code is not None and not is_last and (policy == "Never" or (policy, code) == ("OnFailure", 0))


def collection(manifest: Json) -> str:
    return f"{'/api/v1' if manifest['kind'] == 'PersistentVolume' else NAMESPACE}/{manifest['kind'].lower()}s"


def process(task: Path) -> Path:
    return Path("/proc", (task / "init.pid").read_text())


def has_traps(task: Path) -> bool:
    """Whether container.sh has come to its wait."""
    caught = (process(task) / "status").read_text().split("SigCgt:")[1].split()[0]
    return bool(int(caught, 16) >> (signal.SIGUSR2 - 1) & 1)


def send(task: Path, number: int) -> None:
    with suppress(FileNotFoundError, ProcessLookupError):
        os.kill(int(process(task).name), number)
