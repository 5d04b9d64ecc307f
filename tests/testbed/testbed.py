"""The testbed for Python: its command, the one client of the Kubernetes API, and the one way to wait.

TESTBED names the command. The default is that of the profile `quick` in CARGO_TARGET_DIR.
"""

import base64
import http.client
import json
import os
import re
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

Json = Any
Word = str | Path

# The sandbox's own address.
ADDRESS = "198.19.255.2"
# How long one step may take on an overloaded machine.
TIMEOUT_SECONDS = 600
# The values that a kubelet insists on.
KUBELET_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def within(seconds: float, condition: Callable[[], object], pause: float = 0.2, ignoring: Sequence[type[Exception]] = ()) -> bool:
    """Whether the condition came true in time. The errors in `ignoring` count as not yet."""
    deadline = time.monotonic() + seconds
    while True:
        with suppress(*ignoring):
            if condition():
                return True
        if time.monotonic() > deadline:
            return False
        time.sleep(pause)


def wait(what: str, condition: Callable[[], object], pause: float = 0.2, seconds: float = TIMEOUT_SECONDS) -> None:
    """As `within`, but raises a TimeoutError."""
    if not within(seconds, condition, pause):
        raise TimeoutError(f"timed out: {what}")


class Api:
    """A client with the server and the certificates of a kubeconfig that a master has written.

    Each request has a connection of its own, so threads may share the client. With `keep_alive` all use one connection, and each
    response must be read before the next request. `patch` is the media type of patches.
    """

    def __init__(
        self,
        kubeconfig: Word,
        headers: Mapping[str, str] | None = None,
        patch: str = "merge-patch+json",
        timeout: float | None = None,
        keep_alive: bool = False,
    ) -> None:
        text = Path(kubeconfig).read_text()
        pem = {key: base64.b64decode(data).decode() for key, data in re.findall(r"([a-z-]+)-data\W+([\w+/=]+)", text)}
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.load_verify_locations(cadata=pem["certificate-authority"])
        with tempfile.NamedTemporaryFile("w") as identity:
            identity.write(pem["client-certificate"] + pem["client-key"])
            identity.flush()
            self.tls.load_cert_chain(identity.name)
        self.server = re.findall(r"server\W+https://([^\s\"',]+)", text)[0]
        self.headers, self.patch, self.timeout = dict(headers or {}), patch, timeout
        self.connection = self.connect() if keep_alive else None

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection(self.server, context=self.tls, timeout=self.timeout)

    def request(self, method: str, path: str, body: Json = None, headers: Mapping[str, str] | None = None) -> http.client.HTTPResponse:
        """Returns the response with any status, before its body is read."""
        media_type = {"Content-Type": f"application/{self.patch if method == 'PATCH' else 'json'}"}
        document = None if body is None else json.dumps(body, separators=(",", ":")).encode()
        connection = self.connection or self.connect()
        connection.request(method, path, document, {**media_type, **self.headers, **(headers or {})})
        return connection.getresponse()

    def stream(self, method: str, path: str, body: Json = None) -> http.client.HTTPResponse:
        """As `request`, but a failure raises an OSError."""
        response = self.request(method, path, body)
        if response.status >= 300:
            raise OSError(f"{method} {path}: {response.read().decode(errors='replace')}")
        return response

    def send(self, method: str, path: str, body: Json = None) -> bytes:
        """As `stream`, but returns the whole body."""
        with self.stream(method, path, body) as response:
            return response.read()

    def json(self, method: str, path: str, body: Json = None) -> Json:
        """As `send`, but decodes the body."""
        return json.loads(self.send(method, path, body))


class Testbed:
    """The command `testbed` for one directory; `testbed --help` describes it. The sandbox removes all that it starts."""

    def __init__(self, directory: Word | None = None, logs: Word | None = None) -> None:
        if "XEBEC_SANDBOX" not in os.environ:
            raise SystemExit("error: run this as root in scripts/sandbox.sh")
        target = Path(os.environ.get("CARGO_TARGET_DIR", Path.home() / ".cache/xebec/target"))
        program = Path(os.environ.get("TESTBED", target / "quick/testbed"))
        if not program.is_file():
            raise SystemExit(f"error: {program} is missing: run `make testbed PROFILE=quick`, or name the command in TESTBED")
        self.directory = Path(directory or tempfile.mkdtemp())
        self.logs = Path(logs or self.directory)
        self.command: list[Word] = [program, f"--dir={self.directory}", f"--logs={self.logs}"]

    def run(self, *arguments: Word, wrapper: Sequence[Word] = ()) -> str:
        return subprocess.check_output([*wrapper, *self.command, *arguments], text=True).strip()

    def up(self, xebec: Word, *flags: str, wrapper: Sequence[Word] = ()) -> None:
        """Starts a cluster. `wrapper` runs the command, so that the machines inherit a cgroup from it, for example."""
        self.run("up", f"--program={xebec}", *flags, wrapper=wrapper)

    def start(self, name: str, *command: Word) -> None:
        """Starts a command under that name, or else the name's last command."""
        self.run("start", name, "--", *command)

    def stop(self, name: str, kill: bool = False) -> None:
        self.run("stop", name, *(["--kill"] if kill else []))

    def pid(self, name: str) -> int:
        return int((self.directory / f"{name}.pid").read_text())

    def kubeconfig(self, master: str = "master-1") -> Path:
        return self.directory / master / "server/admin.kubeconfig"

    def print_logs(self) -> None:
        """Shows the end of each log, after a failure."""
        for log in sorted(self.logs.glob("*.log")):
            lines = log.read_text(errors="replace").splitlines()[-20:]
            print(f"==> {log}", *(line[:300] for line in lines), sep="\n", flush=True)


def show_kubelet_its_sysctls() -> None:
    """The sandbox keeps the machine's sysctls read-only, so a kubelet is shown files that have what it would write."""
    for name, value in KUBELET_SYSCTLS.items():
        with tempfile.NamedTemporaryFile("w", delete=False) as file:
            print(value, file=file)
        subprocess.check_call(["mount", "-n", "--bind", file.name, f"/proc/sys/{name}"])
