"""Rounds of CRDs, namespaces, Jobs, rollouts and watches that come and go on three masters. Nothing may keep growing.

Run it as root in scripts/sandbox.sh, from the repository's root.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "testbed"))

from growth import Sample, describe, report
from testbed import Testbed
from workload import manifests

MASTERS = ("master-1", "master-2", "master-3")
AGENTS = ("agent-1", "agent-2")
TIMEOUT = "--timeout=300s"


class Cluster:
    def __init__(self, program: Path) -> None:
        self.testbed = Testbed()
        images = self.testbed.directory / "images.tar"
        subprocess.run(["scripts/build-example-image.sh", images], check=True)
        # The journal grows up to its limit by design.
        self.testbed.up(program, "--masters=3", "--agents=2", f"--images={images}", "--server-flag=--history-max-size=4Mi")

    def command(self, master: str, arguments: str) -> list[str]:
        return ["kubectl", f"--kubeconfig={self.testbed.kubeconfig(master)}", *arguments.split()]

    def kubectl(self, master: str, arguments: str, objects: object = None) -> str:
        document = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        return subprocess.check_output(self.command(master, arguments), input=document, text=True)

    def sample(self) -> Sample:
        sample: Sample = {}
        for name in MASTERS + AGENTS:
            process = Path(f"/proc/{self.testbed.pid(name)}")
            status = (process / "status").read_text()
            if name in MASTERS:
                data, metrics = "server", self.kubectl(name, "get --raw=/metrics")
            else:
                data = "agent"
                metrics = self.kubectl(MASTERS[0], f"get --raw=/api/v1/nodes/{name}/proxy/metrics")
            # Logs take longer than this test to reach their limits. Files may vanish while du counts them.
            du = ["du", "-sxk", "--exclude=log", "--exclude=*.log", str(self.testbed.directory / name / data)]
            usage = subprocess.run(du, capture_output=True, check=False)
            sample |= {
                (name, "memory, MiB"): number_after("RssAnon:", status) / 1024,
                (name, "threads"): number_after("Threads:", status),
                (name, "descriptors"): len(os.listdir(process / "fd")),
                (name, "tasks"): number_after("go_goroutines", metrics),
                (name, "metric series"): len(re.findall(r"(?m)^(?!\w+_bucket)\w", metrics)),
                (name, "disk, MiB"): int(usage.stdout.split()[0]) / 1024,
            }
        return sample


def number_after(key: str, text: str) -> int:
    return int(re.findall(rf"(?m)^{key}\s+(\d+)", text)[0])


def run_round(cluster: Cluster, number: int, leak: bool) -> None:
    """Every name is new, so that whatever a process keeps by name grows."""
    name, master = f"round-{number}", MASTERS[number % len(MASTERS)]
    definitions, contents = manifests(name)
    crd = f"crd/widgets.{name}.example.com"
    cluster.kubectl(master, "create --validate=false --filename=-", definitions)
    cluster.kubectl(master, f"wait {crd} --for=condition=Established {TIMEOUT}")
    paths = [f"/apis/{name}.example.com/v1/widgets", f"/api/v1/namespaces/{name}/pods"]
    commands = [cluster.command(master, f"get --raw={path}?watch=1") for path in paths]
    watches = [subprocess.Popen(command, stdout=subprocess.DEVNULL) for command in commands]
    cluster.kubectl(master, f"apply --namespace={name} --server-side --filename=-", contents)
    for arguments in (
        f"rollout status deployment/web {TIMEOUT}",
        "set image deployment/web main=xebec-example:2",
        f"rollout status deployment/web {TIMEOUT}",
        f"wait job/once --for=condition=Complete {TIMEOUT}",
        "logs job/once",
    ):
        cluster.kubectl(master, f"--namespace={name} {arguments}")
    if any(watch.poll() is not None for watch in watches):
        sys.exit(f"error: a watch of {name} ended early")
    if leak:
        return
    cluster.kubectl(master, f"delete namespace/{name} {crd} {TIMEOUT}")
    for watch in watches:
        watch.kill()
        watch.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("xebec", type=Path)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--round-seconds", type=float, default=20, help="the shortest time between two rounds")
    parser.add_argument("--leak", action="store_true", help="keep each round's objects and watches: the test must fail")
    args = parser.parse_args()
    cluster = Cluster(args.xebec.resolve())
    samples: list[Sample] = []
    end = time.monotonic() + 60 * args.minutes
    while (start := time.monotonic()) < end or len(samples) < 9:
        run_round(cluster, len(samples), args.leak)
        time.sleep(max(0, start + args.round_seconds - time.monotonic()))
        samples.append(cluster.sample())
        print(f"round {len(samples)}: {time.monotonic() - start:.0f} s; {describe(samples[-1])}", flush=True)
    if growing := report(samples):
        sys.exit(f"error: these keep growing: {'; '.join(growing)}")


if __name__ == "__main__":
    main()
