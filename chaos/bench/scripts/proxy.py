#!/usr/bin/env -S python3 -B
"""Measures the service proxy beside kube-proxy; see docs/development/benchmarks.md. As root:

    scripts/sandbox.sh chaos/bench/scripts/proxy.py XEBEC [KUBE_PROXY] [--services 5000] [--changes 20]

One master holds the Services. Each proxy in turn runs on a host of its own, with the client; the endpoints are outside the hosts.
"""
import argparse
import concurrent.futures
import contextlib
import itertools
import socket
import statistics
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/testbed"))

from processes import cpu_seconds, in_network, memory
from testbed import Api, Testbed, wait

SUBNET = "192.0.2"
MASTER, NODE = f"{SUBNET}.11", f"{SUBNET}.2"
ENDPOINTS = (f"{SUBNET}.3", f"{SUBNET}.4")
PORTS = (8001, 8002)
SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"


def cluster_ip(index):
    return f"10.43.{10 + index // 250}.{1 + index % 250}"


def create(kubeconfig, indexes):
    api = Api(kubeconfig, keep_alive=True)
    for i in indexes:
        spec = {"clusterIP": cluster_ip(i), "ports": [{"port": 80}]}
        api.send("POST", "/api/v1/namespaces/default/services", {"metadata": {"name": f"s{i}"}, "spec": spec})
        api.send("POST", SLICES, {
            "metadata": {"name": f"s{i}", "labels": {"kubernetes.io/service-name": f"s{i}"}},
            "addressType": "IPv4", "ports": [{"name": "", "port": PORTS[0]}],
            "endpoints": [{"addresses": [address]} for address in ENDPOINTS],
        })


def serve(listener):
    port = str(listener.getsockname()[1]).encode()
    while True:
        with listener.accept()[0] as connection, contextlib.suppress(OSError):
            connection.send(port)
            connection.recv(1)


def ask(address):
    """The port of the endpoint that answers a new connection. The reset leaves no socket in TIME_WAIT."""
    with contextlib.suppress(OSError, ValueError), socket.create_connection((address, 80), 0.5) as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        return int(connection.recv(8))


def measure(pid, kubeconfig, options):
    last = options.services - 1
    wait("the first sync", lambda: ask(cluster_ip(last)))
    time.sleep(3)
    result = {"CPU until the first sync, s": cpu_seconds(pid)}
    times, port = [], ask(cluster_ip(last))
    for _ in range(options.changes):
        port = PORTS[port == PORTS[0]]
        Api(kubeconfig).send("PATCH", f"{SLICES}/s{last}", {"ports": [{"name": "", "port": port}]})
        begun = time.monotonic()
        wait("a change", lambda: ask(cluster_ip(last)) == port, 0.002)
        times.append(1000 * (time.monotonic() - begun))
        time.sleep(1.1)  # kube-proxy syncs once a second at most
    result["CPU for a change, ms"] = 1000 * (cpu_seconds(pid) - result["CPU until the first sync, s"]) / options.changes
    result["change to kernel, median, ms"] = statistics.median(times)
    result["change to kernel, worst, ms"] = max(times)
    begun, used, count = time.monotonic(), time.thread_time(), 0
    while time.monotonic() < begun + 3:
        count += bool(ask(cluster_ip(count % options.services)))
    result["new connections a second"] = count / 3
    result["client's CPU for a connection, µs"] = 1e6 * (time.thread_time() - used) / count
    for what, field in (("resident memory, MiB", "VmRSS"), ("of that anonymous, MiB", "RssAnon")):
        result[what] = memory(pid, field)
    return result


def main(options):
    testbed, xebec = Testbed(), options.xebec
    testbed.up(xebec, f"--subnet={SUBNET}.0")
    kubeconfig, data_dir, server = testbed.kubeconfig(), testbed.directory / "node", f"https://{MASTER}:6443"
    for address in ENDPOINTS:
        subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
    for port in PORTS:
        threading.Thread(target=serve, args=[socket.create_server(("", port))], daemon=True).start()
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(create, itertools.repeat(kubeconfig), [range(i, options.services, 8) for i in range(8)]))
    token = subprocess.check_output([xebec, "token", "create", "--kubeconfig", kubeconfig], text=True).strip()
    proxies = {"xebec": [xebec, "agent", "--data-dir", data_dir, "--node-name", "node", "--node-ip", NODE, "--server", server, "--token", token]}
    if options.kube_proxy:
        proxies["kube-proxy"] = [
            options.kube_proxy, "--kubeconfig", kubeconfig, "--master", server, "--hostname-override", "node",
            "--proxy-mode", options.kube_proxy_mode, "--cluster-cidr", "10.42.0.0/16", "--conntrack-max-per-core=0", "--oom-score-adj=0",
        ]
    for name, command in proxies.items():
        def job():
            testbed.start(name, *command)
            result = measure(testbed.pid(name), kubeconfig, options)
            testbed.stop(name, kill=True)
            if name == "xebec":
                subprocess.run([xebec, "halt", "--data-dir", data_dir], capture_output=True)
            return result

        for what, value in in_network(testbed.run("host", NODE.split(".")[-1]), job).items():
            print(f"{name:12}{what:36}{value:10.1f}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("xebec")
    parser.add_argument("kube_proxy", nargs="?")
    parser.add_argument("--kube-proxy-mode", default="nftables")
    parser.add_argument("--services", type=int, default=5000)
    parser.add_argument("--changes", type=int, default=20)
    main(parser.parse_args())
