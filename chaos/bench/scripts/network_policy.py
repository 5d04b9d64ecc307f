#!/usr/bin/env -S python3 -B
"""Measures what NetworkPolicies add to a packet's cost, and how soon a change takes effect. Run it as root through scripts/sandbox.sh.

Each namespace has one pod that runs on the node. The other pods are only objects with an address. Packets go from the running pod of
the first namespace to that of the second. See docs/development/benchmarks.md.
"""

import argparse
import socket
import statistics
import subprocess
import sys
import time
import timeit
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import IPv4Network
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/testbed"))

from processes import cpu_seconds, in_network
from testbed import ADDRESS, Api, Json, Testbed, wait, within

NODE = "agent-1"
# A Node without an agent. Masters tell nodes only about bound pods, and delete those whose Node does not exist.
OTHER_NODE = "elsewhere"
IMAGE = "xebec-example:1"
MAX_RUNNING_PODS = 110
# The half of the cluster CIDR that the node's podCIDR is not in.
OTHER_PODS = IPv4Network("10.42.128.0/17")
# The indexes of the two pods, and also of their namespaces and of the only policies that allow PORT between them.
CLIENT, SERVER = 0, 1
PORT = 5000
UNUSED_PORT = PORT - 1
APPS = 5
WRITERS = 8
BATCHES, PACKETS = 100, 200
POLL_SECONDS = 0.001
SETTLE_SECONDS = 1


def command(index: int) -> list[str]:
    """Each pod has another command line, by which its process is found."""
    return ["sleep", str(1_000_000 + index)]


class Cluster:
    """The benchmark's objects. Pods and policies are numbered, and spread over the namespaces in turn."""

    def __init__(self, kubeconfig: Path, namespaces: int) -> None:
        self.api = Api(kubeconfig)
        self.namespaces = namespaces

    def pods(self, index: int) -> str:
        return f"/api/v1/namespaces/ns-{index % self.namespaces}/pods"

    def policies(self, index: int) -> str:
        return f"/apis/networking.k8s.io/v1/namespaces/ns-{index % self.namespaces}/networkpolicies"

    def status(self, index: int) -> Json:
        return self.api.json("GET", f"{self.pods(index)}/pod-{index}")["status"]

    def create_namespace(self, index: int) -> None:
        self.api.send("POST", "/api/v1/namespaces", {"metadata": {"name": f"ns-{index}"}})
        accounts = f"/api/v1/namespaces/ns-{index}/serviceaccounts"
        wait("the default ServiceAccount", lambda: self.api.json("GET", accounts)["items"])

    def create_pod(self, index: int) -> None:
        rank = index // self.namespaces
        metadata = {"name": f"pod-{index}", "labels": {"app": f"app-{rank % APPS}"}}
        container = {"name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": command(index)}
        spec = {"nodeName": NODE if rank == 0 else OTHER_NODE, "tolerations": [{"operator": "Exists"}], "containers": [container]}
        self.api.send("POST", self.pods(index), {"metadata": metadata, "spec": spec})
        if rank == 0:
            wait(f"pod-{index} runs", lambda: self.status(index)["phase"] == "Running")
        else:
            address = str(OTHER_PODS[index])
            self.api.send("PATCH", f"{self.pods(index)}/pod-{index}/status", {"status": {"podIP": address, "podIPs": [{"ip": address}]}})

    def policy(self, index: int, port: int) -> Json:
        """Isolates all pods of its namespace, and allows one port from and to some pods of another. No other policy has its selectors."""
        rank, namespace = divmod(index, self.namespaces)
        peer = {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": f"ns-{namespace ^ 1}"}},
            "podSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": [f"app-{rank % APPS}", f"own-{rank}"]}]},
        }
        ports = [{"protocol": "UDP", "port": port}]
        spec = {"podSelector": {}, "ingress": [{"from": [peer], "ports": ports}], "egress": [{"to": [peer], "ports": ports}]}
        return {"metadata": {"name": f"policy-{index}"}, "spec": spec}

    def create_policy(self, index: int) -> None:
        """The server's policy denies the client until `allow_by_policy` changes it."""
        port = UNUSED_PORT if index == SERVER else PORT + index // self.namespaces
        self.api.send("POST", self.policies(index), self.policy(index, port))

    def allow_by_policy(self, is_allowed: bool) -> None:
        self.api.send("PATCH", f"{self.policies(SERVER)}/policy-{SERVER}", self.policy(SERVER, PORT if is_allowed else UNUSED_PORT))

    def allow_by_label(self, is_allowed: bool) -> None:
        self.api.send("PATCH", f"{self.pods(CLIENT)}/pod-{CLIENT}", {"metadata": {"labels": {"app": "app-0" if is_allowed else "app-1"}}})


def socket_in_pod(index: int) -> socket.socket:
    pid = int(subprocess.check_output(["pgrep", "--full", "--exact", " ".join(command(index))]))
    return in_network(f"/proc/{pid}/ns/net", lambda: socket.socket(type=socket.SOCK_DGRAM))


class Flows:
    """Two UDP flows to the server. One never gets a reply, so policies evaluate each of its packets like the first of a connection."""

    def __init__(self, server_address: str) -> None:
        self.server = socket_in_pod(SERVER)
        self.server.bind((server_address, PORT))
        self.new = socket_in_pod(CLIENT)
        self.established = socket_in_pod(CLIENT)
        for client in (self.new, self.established):
            client.connect((server_address, PORT))

    def is_allowed(self) -> bool:
        """Whether a new packet arrives at once. Late ones are discarded."""
        payload = str(time.monotonic_ns()).encode()
        self.server.settimeout(POLL_SECONDS)
        self.new.send(payload)
        with suppress(TimeoutError):
            return payload in iter(lambda: self.server.recv(64), b"")
        return False

    def microseconds(self, client: socket.socket) -> float:
        """Returns the time to send and receive one byte in one thread, in the fastest batch. A dropped packet raises a TimeoutError."""

        def transfer() -> None:
            client.send(b"!")
            self.server.recv(64)

        self.server.settimeout(SETTLE_SECONDS)
        return 1e6 * min(timeit.repeat(transfer, repeat=BATCHES, number=PACKETS)) / PACKETS


def show(what: str, value: float) -> None:
    print(f"{what:56}{value:10.2f}", flush=True)


def measure_packets(flows: Flows, condition: str) -> None:
    show(f"packet of a new flow {condition}, µs", flows.microseconds(flows.new))
    # Connection tracking may have forgotten the flow, so it gets a packet in each direction first.
    flows.established.send(b"!")
    flows.server.sendto(flows.server.recv(64), flows.established.getsockname())
    show(f"packet of an established flow {condition}, µs", flows.microseconds(flows.established))


def measure_changes(cluster: Cluster, flows: Flows, agent: int, changes: int) -> None:
    """Denies and allows the client in turn. Only allowing is timed, because a denial shows only as silence."""
    for what, allow in (("policy", cluster.allow_by_policy), ("label", cluster.allow_by_label)):
        times = []
        before = cpu_seconds(agent)
        for _ in range(changes):
            allow(False)
            wait_until_denied(flows)
            allow(True)
            begun = time.monotonic()
            wait(f"the {what} allows the client", flows.is_allowed, pause=0)
            times.append(1000 * (time.monotonic() - begun))
        show(f"change of a {what}, median, ms", statistics.median(times))
        show(f"change of a {what}, worst, ms", max(times))
        show(f"change of a {what}, agent's CPU, ms", 1000 * (cpu_seconds(agent) - before) / (2 * changes))


def wait_until_denied(flows: Flows) -> None:
    wait("the client is denied", lambda: not within(SETTLE_SECONDS, flows.is_allowed))


def run(testbed: Testbed, options: argparse.Namespace) -> None:
    images = testbed.directory / "example.tar"
    subprocess.run([Path(__file__).resolve().parents[3] / "scripts/build-example-image.sh", images], check=True)
    testbed.up(options.xebec, f"--address={ADDRESS}", "--agents=1", f"--images={images}")
    cluster = Cluster(testbed.kubeconfig(), options.namespaces)
    wait("the node has the image", lambda: IMAGE.encode() in cluster.api.send("GET", f"/api/v1/nodes/{NODE}"))
    cluster.api.send("POST", "/api/v1/nodes", {"metadata": {"name": OTHER_NODE}})
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(cluster.create_namespace, range(options.namespaces)))
        list(pool.map(cluster.create_pod, range(options.pods)))
        flows = Flows(cluster.status(SERVER)["podIP"])
        wait("the client reaches the server", flows.is_allowed)
        measure_packets(flows, "without policies")
        list(pool.map(cluster.create_policy, range(options.policies)))
    wait_until_denied(flows)
    # The node receives policies in order, so it has all of them when this change takes effect.
    cluster.allow_by_policy(True)
    wait("the node has all policies", flows.is_allowed)
    measure_packets(flows, "with policies")
    measure_changes(cluster, flows, testbed.pid(NODE), options.changes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("xebec", type=Path)
    parser.add_argument("--namespaces", type=int, default=100, help="namespaces, each with one running pod")
    parser.add_argument("--pods", type=int, default=5000, help="pods, including the running ones")
    parser.add_argument("--policies", type=int, default=1000, help="NetworkPolicies in all namespaces together")
    parser.add_argument("--changes", type=int, default=11, help="timed changes of each kind")
    options = parser.parse_args()
    if not 2 <= options.namespaces <= MAX_RUNNING_PODS:
        parser.error(f"--namespaces must be between 2 and {MAX_RUNNING_PODS}")
    if not options.namespaces <= options.pods <= OTHER_PODS.num_addresses:
        parser.error(f"--pods must be between --namespaces and {OTHER_PODS.num_addresses}")
    if options.policies < 2 or options.changes < 1:
        parser.error("--policies must be at least 2, and --changes at least 1")
    testbed = Testbed()
    try:
        run(testbed, options)
    except BaseException:
        testbed.print_logs()
        raise


if __name__ == "__main__":
    main()
