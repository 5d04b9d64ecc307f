"""A master with its node under a memory cap, and clients of its API."""

import base64
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cgroup import MemoryCgroup

Json = Any

CAP_MEGABYTES = 1000
# What one step may take on an overloaded machine.
TIMEOUT_SECONDS = 180


class FaultError(Exception):
    """The master did something that it must not."""


ERRORS = (FaultError, OSError, http.client.HTTPException)


def within(seconds: float, holds: Callable[[], object]) -> bool:
    end = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > end:
            return False
        time.sleep(0.2)
    return True


def wait(what: str, holds: Callable[[], object]) -> None:
    if not within(TIMEOUT_SECONDS, holds):
        raise FaultError(f"timed out: {what}")


def read(path: Path) -> str:
    """Files of /proc vanish with their process."""
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""


class Client:
    """Acts as `user`, or as the administrator."""

    def __init__(self, tls: ssl.SSLContext, user: str = "") -> None:
        self.tls = tls
        self.headers = {"Impersonate-User": user} if user else {}

    def open(self, method: str, path: str, body: Json = None, accept: str = "*/*") -> http.client.HTTPResponse:
        form = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Content-Type": f"application/{form}", "Accept": accept, **self.headers}
        link = http.client.HTTPSConnection("127.0.0.1", 6443, context=self.tls, timeout=TIMEOUT_SECONDS)
        link.request(method, path, None if body is None else json.dumps(body, separators=(",", ":")), headers)
        response = link.getresponse()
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
        self.program, self.directory = program, Path(tempfile.mkdtemp())
        self.peak_megabytes = 0
        self.cgroup = MemoryCgroup(CAP_MEGABYTES)
        (self.directory / "agent/images").mkdir(parents=True)
        shutil.copy(images, self.directory / "agent/images")
        self.data_dir = f"--data-dir={self.directory}"
        flags = [self.data_dir, "--node-name=node", "--eviction-hard=memory.available<100Mi"]
        with (self.directory / "log").open("w") as log:
            self.process = subprocess.Popen([*self.cgroup.wrapper(), program, "server", *flags], stdout=log, stderr=log)
        self.log = (self.directory / "log").open(errors="replace")
        self.proc = Path(f"/proc/{self.process.pid}")
        threading.Thread(target=self.measure_memory, daemon=True).start()
        kubeconfig = self.directory / "server/admin.kubeconfig"
        wait("the node is ready", lambda: self.run("status", "--check=node", f"--kubeconfig={kubeconfig}"))
        pem = self.directory / "admin.pem"
        parts = re.findall(r'(\w+)-data"?: *"?([\w+/=]+)', kubeconfig.read_text())
        named = {name: base64.b64decode(data).decode() for name, data in parts}
        pem.write_text(named["certificate"] + named["key"])
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.load_verify_locations(cadata=named["authority"])
        self.tls.load_cert_chain(pem)
        self.admin = Client(self.tls)

    def run(self, *arguments: str) -> bool:
        return subprocess.run([self.program, *arguments], capture_output=True, check=False).returncode == 0

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()
        self.run("halt", "--purge", self.data_dir)

    def measure_memory(self) -> None:
        while self.process.poll() is None:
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
        runs = any(f") R {self.process.pid} " in stat and "containerd" not in stat for stat in helpers)
        return not runs and self.cpu_seconds() - before < 0.03

    def new_panics(self) -> list[str]:
        return sorted(set(re.findall(r"panicked at \S+", self.log.read())))

    def failing_checks(self) -> list[str]:
        return re.findall(r"(?m)^\[[^+].*", self.admin.open("GET", "/readyz?verbose").read().decode())
