#!/usr/bin/env python3
"""Measures the service proxy beside kube-proxy; see docs/development/benchmarks.md. As root:

    scripts/sandbox.sh scripts/bench-proxy.py XEBEC [KUBE_PROXY] [--services 5000] [--changes 20]

One master holds the Services. Each proxy in turn runs in a network namespace of its own, with the client; the endpoints are beside the master.
"""
import argparse
import base64
import concurrent.futures
import contextlib
import ctypes
import http.client
import itertools
import json
import os
import re
import socket
import ssl
import statistics
import struct
import subprocess
import tempfile
import threading
import time

MASTER, NODE = "192.0.2.1", "192.0.2.2"
PORTS = (8001, 8002)
SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
CLONE_NEWNET = 0x40000000
libc = ctypes.CDLL(None, use_errno=True)


def sh(script):
    subprocess.run(["sh", "-ec", script], check=True)


def new_namespace():
    """Moves this thread, and the processes that it starts from now on."""
    if libc.unshare(CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot make a network namespace")
    sh("ip link set lo up")


def wait(what, condition, pause=0.2):
    deadline = time.monotonic() + 600
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(pause)


@contextlib.contextmanager
def running(command, log, **options):
    with open(log, "w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, **options)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


class Api:
    def __init__(self, kubeconfig):
        text = open(kubeconfig).read()
        field = lambda name: base64.b64decode(re.search(name + r'-data"?: *"?([^\s"]+)', text)[1]).decode()
        context = ssl.create_default_context(cadata=field("certificate-authority"))
        context.verify_flags = 0
        with tempfile.NamedTemporaryFile("w") as identity:
            identity.write(field("client-certificate") + field("client-key"))
            identity.flush()
            context.load_cert_chain(identity.name)
        self.connection = http.client.HTTPSConnection(MASTER, 6443, context=context)

    def send(self, method, path, body):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        self.connection.request(method, path, json.dumps(body), {"Content-Type": kind})
        response = self.connection.getresponse()
        text = response.read()
        assert response.status < 300, text


def cluster_ip(index):
    return f"10.43.{10 + index // 250}.{1 + index % 250}"


def create(kubeconfig, indexes):
    api = Api(kubeconfig)
    for i in indexes:
        spec = {"clusterIP": cluster_ip(i), "ports": [{"port": 80}]}
        api.send("POST", "/api/v1/namespaces/default/services", {"metadata": {"name": f"s{i}"}, "spec": spec})
        api.send("POST", SLICES, {
            "metadata": {"name": f"s{i}", "labels": {"kubernetes.io/service-name": f"s{i}"}},
            "addressType": "IPv4", "ports": [{"name": "", "port": PORTS[0]}],
            "endpoints": [{"addresses": [address]} for address in ("192.0.2.3", "192.0.2.4")],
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


def cpu_seconds(process):
    """Of the process and of the children that have ended, such as nft."""
    fields = open(f"/proc/{process.pid}/stat").read().rsplit(")", 1)[1].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def measure(process, kubeconfig, options):
    last = options.services - 1
    wait("the first sync", lambda: ask(cluster_ip(last)))
    time.sleep(3)
    result = {"CPU until the first sync, s": cpu_seconds(process)}
    times, port = [], ask(cluster_ip(last))
    for _ in range(options.changes):
        port = PORTS[port == PORTS[0]]
        Api(kubeconfig).send("PATCH", f"{SLICES}/s{last}", {"ports": [{"name": "", "port": port}]})
        begun = time.monotonic()
        wait("a change", lambda: ask(cluster_ip(last)) == port, 0.002)
        times.append(1000 * (time.monotonic() - begun))
        time.sleep(1.1)  # kube-proxy syncs once a second at most
    result["CPU for a change, ms"] = 1000 * (cpu_seconds(process) - result["CPU until the first sync, s"]) / options.changes
    result["change to kernel, median, ms"] = statistics.median(times)
    result["change to kernel, worst, ms"] = max(times)
    begun, used, count = time.monotonic(), time.thread_time(), 0
    while time.monotonic() < begun + 3:
        count += bool(ask(cluster_ip(count % options.services)))
    result["new connections a second"] = count / 3
    result["client's CPU for a connection, µs"] = 1e6 * (time.thread_time() - used) / count
    status = open(f"/proc/{process.pid}/status").read()
    for what, field in (("resident memory, MiB", "VmRSS"), ("of that anonymous, MiB", "RssAnon")):
        result[what] = int(re.search(field + r":\s*(\d+)", status)[1]) / 1024
    return result


def in_new_node(number, job):
    master = os.getpid()

    def node():
        new_namespace()
        sh(f"""ip link add eth0 type veth peer name node{number} netns {master}; ip addr add {NODE}/24 dev eth0; ip link set eth0 up
            ip route add default via {MASTER}; nsenter -t {master} -n ip link set node{number} master lan up""")
        return job()

    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        result = thread.submit(node).result()
    sh(f"ip link del node{number} 2>/dev/null || true; ip neigh flush all")
    return result


def main(options, folder):
    new_namespace()
    sh("ip link add lan address 02:00:00:00:00:01 type bridge; ip link set lan up; for i in 1 3 4; do ip addr add 192.0.2.$i/24 dev lan; done")
    for port in PORTS:
        threading.Thread(target=serve, args=[socket.create_server(("", port))], daemon=True).start()
    xebec, kubeconfig = options.xebec, f"{folder}/master/server/admin.kubeconfig"
    with running([xebec, "server", "--disable-agent", "--data-dir", f"{folder}/master", "--advertise-address", MASTER], f"{folder}/master.log"):
        status = [xebec, "status", "--check", "api", "--kubeconfig", kubeconfig]
        wait("the master", lambda: subprocess.run(status, capture_output=True).returncode == 0)
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(create, itertools.repeat(kubeconfig), [range(i, options.services, 8) for i in range(8)]))
        token = subprocess.check_output([xebec, "token", "create", "--kubeconfig", kubeconfig], text=True).strip()
        server = f"https://{MASTER}:6443"
        proxies = {"xebec": [xebec, "agent", "--data-dir", f"{folder}/node", "--node-name", "node", "--node-ip", NODE, "--server", server]}
        if options.kube_proxy:
            proxies["kube-proxy"] = [
                options.kube_proxy, "--kubeconfig", kubeconfig, "--master", server, "--hostname-override", "node",
                "--proxy-mode", options.kube_proxy_mode, "--cluster-cidr", "10.42.0.0/16", "--conntrack-max-per-core=0", "--oom-score-adj=0",
            ]
        for number, (name, command) in enumerate(proxies.items()):
            def job():
                try:
                    with running(command, f"{folder}/{name}.log", env={**os.environ, "XEBEC_TOKEN": token}) as process:
                        return measure(process, kubeconfig, options)
                finally:
                    if name == "xebec":
                        subprocess.run([xebec, "halt", "--data-dir", f"{folder}/node"], capture_output=True)

            for what, value in in_new_node(number, job).items():
                print(f"{name:12}{what:36}{value:10.1f}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("xebec")
    parser.add_argument("kube_proxy", nargs="?")
    parser.add_argument("--kube-proxy-mode", default="nftables")
    parser.add_argument("--services", type=int, default=5000)
    parser.add_argument("--changes", type=int, default=20)
    with tempfile.TemporaryDirectory(prefix="bench-proxy-", ignore_cleanup_errors=True) as directory:
        main(parser.parse_args(), directory)
