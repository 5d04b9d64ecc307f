"""A master with its node under a memory cap, and clients of its API."""

import http.client
import json
import os
import re
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import manual
import testbed
from cgroup import MemoryCgroup
from testbed import ADDRESS, Api, Json, Testbed

NAME = "master-1"
CAP_MEGABYTES = 1000
# What one step may take on an overloaded machine.
TIMEOUT_SECONDS = 180


class FaultError(Exception):
    """The master did something that it must not."""


ERRORS = (FaultError, OSError, http.client.HTTPException)


def wait(what: str, holds: Callable[[], object]) -> None:
    testbed.wait(what, holds, seconds=TIMEOUT_SECONDS)


def read(path: Path) -> str:
    """Files of /proc vanish with their process."""
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""


class Client:
    """Acts as `user`, or as the administrator."""

    def __init__(self, kubeconfig: Path, user: str = "") -> None:
        self.api = Api(kubeconfig, {"Impersonate-User": user} if user else {}, timeout=TIMEOUT_SECONDS)

    def open(self, method: str, path: str, body: Json = None, accept: str = "*/*") -> http.client.HTTPResponse:
        response = self.api.request(method, path, body, {"Accept": accept})
        if response.status >= 500:
            raise FaultError(f"{method} {path}: {response.status} {response.read(300)!r}")
        return response

    def call(self, method: str, path: str, body: Json = None) -> tuple[bool, Json]:
        response = self.open(method, path, body)
        return response.status < 300, json.load(response)

    def must(self, method: str, path: str, body: Json = None) -> Json:
        is_ok, response = self.call(method, path, body)
        if not is_ok:
            raise FaultError(f"{method} {path}: {response['message'][:300]}")
        return response

    def create(self, path: str, name: str, **fields: Json) -> Json:
        return self.must("POST", path, {**fields, "metadata": {"name": name, **fields.get("metadata", {})}})


class Master:
    """It shares the cap with its helper programs and containerd. Only containers are outside."""

    def __init__(self, program: Path, images: Path) -> None:
        self.testbed, self.cgroup = Testbed(), MemoryCgroup(CAP_MEGABYTES)
        flags = ["--server-flag=--node-name=node", "--server-flag=--eviction-hard=memory.available<100Mi"]
        # The examples have valid values for the fields of this version.
        flags.append("--server-flag=--kubernetes-version=1.36")
        admission = self.testbed.directory / "admission.yaml"
        admission.write_text(manual.ADMISSION_CONFIGURATION)
        flags.append(f"--server-flag=--enable-admission-plugins={manual.PLUGINS}")
        flags.append(f"--server-flag=--admission-control-config-file={admission}")
        self.program = program
        self.flags = [f"--address={ADDRESS}", "--masters-run-pods", f"--images={images}", *flags]
        self.peak_megabytes = 0
        self.start()
        self.kubeconfig = self.testbed.kubeconfig()
        self.log = (self.testbed.logs / f"{NAME}.log").open(errors="replace")
        self.admin = Client(self.kubeconfig)

    def start(self) -> None:
        self.testbed.up(self.program, *self.flags, wrapper=self.cgroup.wrapper())
        self.pid = self.testbed.pid(NAME)
        self.proc = Path(f"/proc/{self.pid}")
        threading.Thread(target=self.measure_memory, daemon=True).start()

    def restart(self) -> None:
        """A start must need no write that a quota can reject."""
        self.admin.create("/api/v1/namespaces/kube-system/resourcequotas", "full", spec={"hard": dict.fromkeys(manual.QUOTA, 0)})
        self.testbed.stop(NAME)
        self.start()

    def stop(self) -> None:
        self.testbed.stop(NAME, kill=True)
        # The sandbox removes whatever is left.
        with suppress(subprocess.CalledProcessError):
            self.testbed.run("down")

    def measure_memory(self) -> None:
        while self.proc.exists():
            self.peak_megabytes = max(self.peak_megabytes, self.cgroup.megabytes())
            time.sleep(0.2)

    def cpu_seconds(self) -> float:
        """With that of helper programs that have ended. Unlike the clock, it does not count other load on the machine."""
        fields = (self.proc / "stat").read_text().split()
        return sum(map(int, fields[13:17])) / os.sysconf("SC_CLK_TCK")

    def is_idle(self) -> bool:
        before = self.cpu_seconds()
        time.sleep(0.3)
        helpers = [read(Path(f"/proc/{pid}/stat")) for pid in self.cgroup.processes()]
        runs = any(f") R {self.pid} " in stat and "containerd" not in stat for stat in helpers)
        return not runs and self.cpu_seconds() - before < 0.03

    def new_panics(self) -> list[str]:
        return sorted(set(re.findall(r"panicked at \S+", self.log.read())))

    def failing_checks(self) -> list[str]:
        return re.findall(r"(?m)^\[[^+].*", self.admin.open("GET", "/readyz?verbose").read().decode())
