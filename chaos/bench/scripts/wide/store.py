"""One member of `xebec store` or etcd, and its clients: etcdctl and the JSON gateway."""

import base64
import json
import shutil
from http.client import HTTPConnection
from pathlib import Path

from testbed import Json

from . import inputs
from .servers import TIMEOUT_SECONDS, Server, command

ADDRESS = "127.0.0.1:2379"
# This is the default limit of a transaction.
OPERATIONS = 128
VALUE_BYTES = 256


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


# All keys of the scenarios start with a slash.
EVERYTHING = {"key": encode("/"), "range_end": encode("0")}


def key(number: int) -> str:
    return f"/services/shop/instances/{number:07}"


class Store(Server):
    """Each trial begins with an empty store."""

    connection: HTTPConnection

    def command_line(self) -> list[str | Path]:
        program: list[str | Path] = ["etcd"] if self.is_peer else [self.xebec, "store"]
        return [*program, f"--data-dir={self.data}", f"--listen-client-urls=http://{ADDRESS}", f"--advertise-client-urls=http://{ADDRESS}"]

    def is_ready(self) -> bool:
        self.connection = HTTPConnection(ADDRESS, timeout=TIMEOUT_SECONDS)
        self.call("kv/put", {"key": encode("ready")})
        return True

    def warm_up(self, megabytes: int) -> None:
        for number in range(megabytes):
            self.call("kv/put", {"key": encode("/warm-up"), "value": encode(inputs.noise(number, 1_000_000))})

    def prepare(self, trial: str) -> None:
        self.is_ready()
        self.call("kv/deleterange", EVERYTHING)
        self.call("kv/compaction", {"revision": self.revision(), "physical": True})
        self.etcdctl("defrag")

    def send(self, method: str, body: Json, token: str = "") -> bytes:
        self.connection.request("POST", f"/v3/{method}", json.dumps(body).encode(), {"Authorization": token} if token else {})
        response = self.connection.getresponse()
        content = response.read()
        if response.status != 200:
            raise OSError(f"{method}: {content.decode(errors='replace')}")
        return content

    def call(self, method: str, body: Json, token: str = "") -> Json:
        return json.loads(self.send(method, body, token))

    def revision(self) -> int:
        return int(self.call("kv/range", {"key": encode("ready")})["header"]["revision"])

    def count(self) -> int:
        return int(self.call("kv/range", {**EVERYTHING, "count_only": True}).get("count", 0))

    def fill(self, keys: int, lease: int = 0) -> None:
        for first in range(0, keys, OPERATIONS):
            numbers = range(first, min(first + OPERATIONS, keys))
            values = inputs.noise(first, OPERATIONS * VALUE_BYTES)
            puts = [
                {"key": encode(key(number)), "value": encode(values[at * VALUE_BYTES : (at + 1) * VALUE_BYTES]), "lease": str(lease)}
                for at, number in enumerate(numbers)
            ]
            self.call("kv/txn", {"success": [{"request_put": put} for put in puts]})

    def etcdctl_line(self, *words: str | Path) -> list[str | Path]:
        return ["etcdctl", f"--endpoints={ADDRESS}", f"--command-timeout={TIMEOUT_SECONDS}s", *words]

    def etcdctl(self, *words: str | Path, stdin: bytes = b"") -> bytes:
        return command(*self.etcdctl_line(*words), stdin=stdin)

    def restore(self, snapshot: Path) -> None:
        """Creates the data directory. etcd 3.6 restores only with etcdutl, which 3.4 lacks."""
        program = (shutil.which("etcdutl") or "etcdctl") if self.is_peer else self.xebec
        command(program, "snapshot", "restore", snapshot, f"--data-dir={self.data}")
