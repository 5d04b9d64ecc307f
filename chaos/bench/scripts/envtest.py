#!/usr/bin/env -S python3 -B
"""Starts and stops the programs of each KUBEBUILDER_ASSETS folder with envtest's flags and polling, and prints time and memory."""

import argparse
import os
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/testbed"))

from testbed import within

POLL_SECONDS = 0.1
START_TIMEOUT_SECONDS = 120


def free_ports() -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)]


@contextmanager
def serving(program: Path, flags: list[str], health: str, certificate: Path) -> Iterator[int]:
    """Yields the process id once the health check passes."""
    tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=certificate))
    client = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
    subprocess.run([program, "--help"], check=True, capture_output=True)

    def responds() -> bool:
        client.open(health, timeout=START_TIMEOUT_SECONDS).close()
        return True

    with subprocess.Popen([str(program), *flags], stderr=subprocess.DEVNULL) as process:
        try:
            # envtest's first poll comes before the process has started.
            time.sleep(POLL_SECONDS)
            is_up = within(START_TIMEOUT_SECONDS, lambda: process.poll() is not None or responds(), POLL_SECONDS, ignoring=[OSError])
            if not is_up or process.poll() is not None:
                sys.exit(f"error: {program} does not serve {health}")
            yield process.pid
        finally:
            process.terminate()


def start(stack: ExitStack, assets: Path, certificate: Path) -> list[int]:
    client, peer, port = free_ports()
    etcd, api = f"http://127.0.0.1:{client}", f"https://127.0.0.1:{port}"
    etcd_flags = [
        f"--data-dir={stack.enter_context(tempfile.TemporaryDirectory())}",
        f"--listen-client-urls={etcd}",
        f"--advertise-client-urls={etcd}",
        f"--listen-peer-urls=http://127.0.0.1:{peer}",
        "--unsafe-no-fsync=true",
    ]
    api_flags = [
        "--allow-privileged=true",
        "--authorization-mode=RBAC",
        "--bind-address=127.0.0.1",
        f"--cert-dir={certificate.parent}",
        f"--client-ca-file={certificate}",
        "--disable-admission-plugins=ServiceAccount",
        f"--etcd-servers={etcd}",
        f"--secure-port={port}",
        f"--service-account-issuer={api}/",
        f"--service-account-key-file={certificate}",
        f"--service-account-signing-key-file={certificate.with_suffix('.key')}",
        "--service-cluster-ip-range=10.0.0.0/24",
    ]
    return [
        stack.enter_context(serving(assets / "etcd", etcd_flags, f"{etcd}/health", certificate)),
        stack.enter_context(serving(assets / "kube-apiserver", api_flags, f"{api}/healthz", certificate)),
    ]


def proportional_bytes(pid: int) -> int:
    words = Path(f"/proc/{pid}/smaps_rollup").read_text().split()
    return int(words[words.index("Pss:") + 1]) * 1024


def cpu_seconds() -> float:
    return os.times().children_user + os.times().children_system


def measure(assets: Path, clusters: int, certificate: Path) -> None:
    cpu, began = cpu_seconds(), time.monotonic()
    with ExitStack() as stack:
        pids = [pid for _ in range(clusters) for pid in start(stack, assets, certificate)]
        started = time.monotonic() - began
        megabytes = sum(map(proportional_bytes, pids)) / 1e6
        began = time.monotonic()
    stopped = time.monotonic() - began
    print(f"{assets}: start {started:.2f} s, stop {stopped:.2f} s, CPU {cpu_seconds() - cpu:.2f} s, PSS {megabytes:.0f} MB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("assets", nargs="+", type=Path)
    parser.add_argument("--clusters", type=int, default=1, help="how many run side by side")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout apiserver.key"
        request = f"openssl req -x509 {key} -out apiserver.crt -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1"
        subprocess.run(request.split(), cwd=folder, check=True, capture_output=True)
        for assets in arguments.assets:
            measure(assets, arguments.clusters, Path(folder, "apiserver.crt"))


if __name__ == "__main__":
    main()
