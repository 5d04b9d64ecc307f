"""One master without a node, and its clients: HTTPS, kubectl and helm."""

import base64
import gzip
import json
import re
import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from testbed import Api, Json

from . import inputs
from .servers import REPOSITORY, TIMEOUT_SECONDS, Server, command

FILLING_CLIENTS = 4
GROUPS = {
    "apps/v1": ["deployments", "replicasets", "statefulsets"],
    "batch/v1": ["jobs"],
    "discovery.k8s.io/v1": ["endpointslices"],
    "policy/v1": ["poddisruptionbudgets"],
    "rbac.authorization.k8s.io/v1": ["roles", "rolebindings"],
}


class Client(Api):
    """Keeps one connection. It also takes upstream's kubeconfig, which has a token in place of a certificate, or another user's token."""

    def __init__(self, kubeconfig: Path, token: str | None = None) -> None:
        text = kubeconfig.read_text()
        if not token and "client-certificate-data" in text:
            super().__init__(kubeconfig, timeout=TIMEOUT_SECONDS, keep_alive=True)
            return
        fields = dict(re.findall(r"(certificate-authority-data|server|token)\W+([^\s\"',}]+)", text))
        if "server" not in fields:
            raise OSError(f"{kubeconfig} is incomplete")
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.load_verify_locations(cadata=base64.b64decode(fields["certificate-authority-data"]).decode())
        self.server = fields["server"].removeprefix("https://")
        self.headers = {"Authorization": f"Bearer {token or fields['token']}"}
        self.patch, self.timeout = "merge-patch+json", TIMEOUT_SECONDS
        self.connection = self.connect()

    def call(self, method: str, path: str, body: Json, headers: Mapping[str, str]) -> bytes:
        """As `send`, with further headers. Like every client in Go, it accepts gzip."""
        response = self.request(method, path, body, {"Accept-Encoding": "gzip", **headers})
        content: bytes = response.read()
        if response.getheader("Content-Encoding") == "gzip":
            content = gzip.decompress(content)
        if response.status >= 300:
            raise OSError(f"{method} {path}: {content.decode(errors='replace')}")
        return content

    def refusal(self, method: str, path: str, body: Json = None) -> str:
        """Returns the server's reason for refusing the request, or nothing if it succeeds."""
        response = self.request(method, path, body)
        content: bytes = response.read()
        return content.decode() if response.status >= 300 else ""

    def watch(self, path: str) -> Iterator[bytes]:
        """Yields the events of a watch, which has a connection of its own."""
        with closing(self.connect()) as connection:
            connection.request("GET", f"{path}&watch=1&timeoutSeconds={TIMEOUT_SECONDS}", headers=self.headers)
            response = connection.getresponse()
            for line in response:
                if response.status != 200 or line.startswith(b'{"type":"ERROR"'):
                    raise OSError(f"the watch of {path} failed: {line.decode()}")
                yield line
        raise TimeoutError(f"the watch of {path} has ended")

    def until(self, collection: str, condition: Callable[[list[Json]], object], name: str = "") -> None:
        """Waits for a condition on all objects, or on the one with that name. It watches, because polls would cost a slow server more."""
        selector = f"metadata.name%3D{name}" if name else ""
        path = f"{collection}{'&' if '?' in collection else '?'}fieldSelector={selector}"
        listed = self.json("GET", path)
        objects = {item["metadata"]["name"]: item for item in listed["items"]}
        events = self.watch(f"{path}&resourceVersion={listed['metadata']['resourceVersion']}")
        while not condition(list(objects.values())):
            event = json.loads(next(events))
            objects[event["object"]["metadata"]["name"]] = event["object"]
            if event["type"] == "DELETED":
                del objects[event["object"]["metadata"]["name"]]

    def until_status(self, collection: str, name: str, **wanted: int) -> None:
        """Waits until the object's status has these fields."""
        self.until(collection, lambda found: all(found[0].get("status", {}).get(key) == value for key, value in wanted.items()), name)


class ControlPlane(Server):
    """Each trial has a namespace of its own, to which the methods refer."""

    api: Client
    namespace = "default"

    @property
    def kubeconfig(self) -> Path:
        return self.data / "server/admin.kubeconfig"

    def command_line(self) -> list[str | Path]:
        program = REPOSITORY / "scripts/upstream-server.sh" if self.is_peer else self.xebec
        addresses = ["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--https-port=6443", "--store-peer-port=2390"]
        return [program, "server", "--disable-agent", "--store-client-port=0", *addresses, "--data-dir", self.data]

    def connect(self) -> None:
        self.api = Client(self.kubeconfig)

    def is_ready(self) -> bool:
        """The controllers must work too, which a new namespace's service account shows."""
        self.connect()
        self.api.send("GET", "/readyz")
        self.add_namespace({"generateName": "ready-"})
        return True

    def kill(self) -> None:
        super().kill()
        if self.is_peer:
            # The next start makes new keys.
            self.kubeconfig.unlink(missing_ok=True)

    def warm_up(self, megabytes: int) -> None:
        event = inputs.event("warm-up", self.namespace, "warm-up")
        self.create("events", event)
        for number in range(megabytes):
            self.api.send("PATCH", self.path("events/warm-up"), {"message": inputs.noise(number, 1_000_000)})
        self.api.send("DELETE", self.path("events/warm-up"))
        self.kubectl("apply", "--dry-run=server", "--filename=-", stdin=inputs.manifest(3, 1))

    def prepare(self, trial: str) -> None:
        self.connect()
        self.add_namespace({"name": trial})

    def add_namespace(self, metadata: Json) -> None:
        self.namespace = self.api.json("POST", "/api/v1/namespaces", {"metadata": metadata})["metadata"]["name"]
        self.api.until(self.path("serviceaccounts"), bool, "default")

    def path(self, resource: str) -> str:
        """`resource` may go on with a name or a query."""
        plural = re.split(r"[/?]", resource)[0]
        root = next((f"/apis/{group}" for group, plurals in GROUPS.items() if plural in plurals), "/api/v1")
        return f"{root}/namespaces/{self.namespace}/{resource}"

    def create(self, resource: str, body: Json) -> bytes:
        created: bytes = self.api.send("POST", self.path(resource), body)
        return created

    def items(self, resource: str) -> list[Json]:
        return list(self.api.json("GET", self.path(resource))["items"])

    def send_all(self, method: str, requests: Sequence[tuple[str, Json]]) -> None:
        def send(first: int) -> None:
            client = Client(self.kubeconfig)
            for path, body in requests[first::FILLING_CLIENTS]:
                client.send(method, path, body)

        with ThreadPoolExecutor(FILLING_CLIENTS) as pool:
            list(pool.map(send, range(FILLING_CLIENTS)))

    def fill(self, collection: str, make: Callable[[int], Json], count: int) -> None:
        self.send_all("POST", [(collection, make(number)) for number in range(count)])

    def kubectl_line(self, *words: str) -> list[str]:
        return ["kubectl", f"--kubeconfig={self.kubeconfig}", f"--cache-dir={self.folder}/cache", f"--namespace={self.namespace}", *words]

    def kubectl(self, *words: str, stdin: bytes = b"", status: int = 0) -> bytes:
        return command(*self.kubectl_line(*words), stdin=stdin, status=status)

    def helm(self, *words: str | Path) -> bytes:
        return command("helm", f"--kubeconfig={self.kubeconfig}", f"--namespace={self.namespace}", *words)
