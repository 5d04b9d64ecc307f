#!/usr/bin/env -S python3 -B
"""Counts the instructions that two builds of xebec execute for common requests, and fails where the second needs more.

Unlike CPU time, the count hardly depends on what else the machine does. It needs valgrind, and leaves out the kernel's work.
"""

import argparse
import base64
import random
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/testbed"))

from testbed import Api, wait, within

START_TIMEOUT_SECONDS = 600
# The cheapest batch of each step counts, since periodic work falls into some of them.
BATCHES = 4
# Shown but not judged: how often controllers reconcile depends on timing.
VARIES = "apply a Deployment"
CORE = "/api/v1/namespaces/default"
PROTOBUF = "application/vnd.kubernetes.protobuf,application/json"


class Client:
    """Sends the headers of client-go."""

    def __init__(self, directory: Path) -> None:
        headers = {"Accept": PROTOBUF, "Accept-Encoding": "gzip"}
        self.call = Api(directory / "server/admin.kubeconfig", headers, "apply-patch+yaml", keep_alive=True).send
        self.call("GET", "/readyz")

    def apply(self, api_version: str, kind: str, name: str, spec: object) -> None:
        scope = "" if kind == "CustomResourceDefinition" else "namespaces/default/"
        body = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec}
        self.call("PATCH", f"/apis/{api_version}/{scope}{kind.lower()}s/{name}?fieldManager=gitops", body)


def config_map(number: int, letter: str) -> object:
    return {"metadata": {"name": f"c{number}"}, "data": {"text": letter * 500}}


def create_release(client: Client, number: int) -> None:
    release = base64.b64encode(base64.b64encode(random.Random(number).randbytes(150_000))).decode()
    client.call("POST", f"{CORE}/secrets", {"metadata": {"name": f"r{number}"}, "data": {"release": release}})


def apply_deployment(client: Client, number: int) -> None:
    labels = {"app": f"a{number}"}
    container = {"name": "c", "image": "app:1", "ports": [{"containerPort": 80}], "env": [{"name": "A", "value": "1"}]}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    spec = {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}
    client.apply("apps/v1", "Deployment", f"a{number}", spec)


def apply_crd(client: Client, number: int) -> None:
    fields = {f"f{field}": {"type": "string", "description": "A field. " * 20} for field in range(500)}
    schema = {"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}}
    spec = {
        "group": f"g{number}.example.com",
        "scope": "Namespaced",
        "names": {"kind": "Widget", "plural": "widgets"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}],
    }
    client.apply("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"widgets.{spec['group']}", spec)


# Name, requests in a batch, and request. Each works on what the earlier ones left.
STEPS: list[tuple[str, int, Callable[[Client, int], object]]] = [
    ("create a ConfigMap", 50, lambda client, n: client.call("POST", f"{CORE}/configmaps", config_map(n, "a"))),
    ("update it", 50, lambda client, n: client.call("PUT", f"{CORE}/configmaps/c{n}", config_map(n, "b"))),
    ("get it", 100, lambda client, n: client.call("GET", f"{CORE}/configmaps/c{n % 200}")),
    ("list 200 of them", 10, lambda client, _: client.call("GET", f"{CORE}/configmaps")),
    ("create a Secret of 200 KB", 1, create_release),
    ("list 4 of them", 1, lambda client, _: client.call("GET", f"{CORE}/secrets")),
    ("apply a CRD of 110 KB", 1, apply_crd),
    ("apply the CRD unchanged", 1, apply_crd),
    (VARIES, 5, apply_deployment),
    ("apply it unchanged", 15, lambda client, n: apply_deployment(client, n % 20)),
    ("apply a custom resource", 25, lambda client, n: client.apply("g0.example.com/v1", "Widget", f"w{n}", {"f0": "a"})),
]


def connect(server: subprocess.Popen[bytes], directory: Path) -> Client:
    is_up = within(START_TIMEOUT_SECONDS, lambda: server.poll() is not None or Client(directory), 1, ignoring=[OSError])
    if not is_up or server.poll() is not None:
        sys.exit(f"error: the server did not start:\n{(directory / 'log').read_text()}")
    return Client(directory)


def wait_until_idle(pid: int) -> None:
    """What controllers do about a request counts for it."""

    def is_idle() -> bool:
        time.sleep(0.05)
        states = subprocess.check_output(["ps", "-L", "-o", "state=", "-p", str(pid)], text=True)
        return not {"R", "D"} & set(states)

    wait("the server is idle", lambda: all(is_idle() for _ in range(5)), pause=0)


def measure(program: Path, directory: Path) -> list[float]:
    """Returns the instructions per request of each step."""
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        port, peer_port = one.getsockname()[1], other.getsockname()[1]
    command = [
        *("valgrind", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={directory}/counts"),
        *(str(program), "server", "--disable-agent", f"--data-dir={directory}", "--store-client-port=0"),
        *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1"),
        *(f"--https-port={port}", f"--store-peer-port={peer_port}"),
    ]
    with (directory / "log").open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as server:

        def tell_valgrind(*words: str) -> None:
            wait_until_idle(server.pid)
            subprocess.run(["vgdb", f"--pid={server.pid}", *words], check=True, capture_output=True)

        try:
            client = connect(server, directory)
            tell_valgrind("instrumentation", "on")
            counts: list[float] = []
            for _, size, request in STEPS:
                for batch in range(BATCHES):
                    for number in range(batch * size, (batch + 1) * size):
                        request(client, number)
                    tell_valgrind("dump")
                    dump = (directory / f"counts.{len(counts) + 1}").read_text()
                    counts.append(int(re.findall(r"(?m)^totals: (\d+)", dump)[0]) / size)
            return [min(counts[first : first + BATCHES]) for first in range(0, len(counts), BATCHES)]
        finally:
            server.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("released", type=Path)
    parser.add_argument("new", type=Path)
    parser.add_argument("--tolerance", type=float, default=10, metavar="PERCENT")
    args = parser.parse_args()
    if not shutil.which("valgrind"):
        parser.error("valgrind is missing: install the package of that name")
    results = []
    for program in (args.released, args.new):
        with tempfile.TemporaryDirectory() as directory:
            results.append(measure(program.resolve(), Path(directory)))
    worse = []
    print(f"{'thousand instructions':26} {'released':>9} {'new':>9}")
    for (name, _, _), before, now in zip(STEPS, *results, strict=True):
        print(f"{name:26} {before / 1000:9,.0f} {now / 1000:9,.0f} {now / before - 1:+6.0%}")
        if name != VARIES and now > before * (1 + args.tolerance / 100):
            worse.append(name)
    if worse:
        sys.exit(f"error: these got worse: {'; '.join(worse)}")


if __name__ == "__main__":
    main()
