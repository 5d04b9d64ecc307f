#!/usr/bin/env -S python3 -B
"""Measures what a change of one RoleBinding costs a master in 1 GB of memory, beside few and beside many other bindings.

It fails if the cost beside many is over twice that beside few. Run it as root through scripts/sandbox.sh.
"""

import argparse
import os
import re
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/testbed"))

from testbed import ADDRESS, Api, Json, Testbed, wait

CAP_BYTES = 1_000_000_000
NAMESPACES, CLIENTS = 50, 8
BATCHES, CHANGES = 5, 200
TOLERATED_RATIO = 2


def bindings(namespace: str) -> str:
    return f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/rolebindings"


def binding(name: str, user: str) -> Json:
    return {"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": "view"}, "subjects": [{"kind": "User", "name": user}]}


class Master:
    def __init__(self, program: Path) -> None:
        testbed = Testbed()
        capped = [Path(__file__).resolve().parents[3] / "scripts/capped.sh", "master", str(CAP_BYTES), "1000"]
        testbed.up(program, f"--address={ADDRESS}", wrapper=[str(word) for word in capped])
        self.kubeconfig, self.proc = testbed.kubeconfig(), Path(f"/proc/{testbed.pid('master-1')}")
        self.others, self.changes = 0, 0
        api = Api(self.kubeconfig, keep_alive=True)
        for namespace in ["team", *(f"n{number}" for number in range(NAMESPACES))]:
            api.send("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        api.send("POST", bindings("team"), binding("changing", "nobody"))

    def cpu_seconds(self) -> float:
        return sum(map(int, (self.proc / "stat").read_text().split()[13:15])) / os.sysconf("SC_CLK_TCK")

    def peak_megabytes(self) -> int:
        return int(re.findall(r"VmHWM:\s+(\d+)", (self.proc / "status").read_text())[0]) * 1024 // 1_000_000

    def is_idle(self) -> bool:
        before = self.cpu_seconds()
        time.sleep(2)
        return self.cpu_seconds() - before < 0.1

    def fill(self, count: int) -> None:
        def create(first: int) -> None:
            api = Api(self.kubeconfig, keep_alive=True)
            for number in range(first, count, CLIENTS):
                api.send("POST", bindings(f"n{number % NAMESPACES}"), binding(f"b{number}", f"u{number}"))

        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(create, range(self.others, self.others + CLIENTS)))
        self.others = count
        wait("the master is idle", self.is_idle)

    def change(self, api: Api) -> None:
        """Gives the binding another subject, and waits until the authorizer allows that one."""
        self.changes += 1
        user = f"user-{self.changes}"
        api.send("PATCH", bindings("team") + "/changing", binding("changing", user))
        review = {"spec": {"user": user, "resourceAttributes": {"namespace": "team", "verb": "get", "resource": "pods"}}}
        path = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
        wait("the change takes effect", lambda: api.json("POST", path, review)["status"]["allowed"], pause=0.005)

    def milliseconds_per_change(self) -> float:
        api, batches = Api(self.kubeconfig, keep_alive=True), []
        for _ in range(BATCHES):
            before = self.cpu_seconds()
            for _ in range(CHANGES):
                self.change(api)
            batches.append((self.cpu_seconds() - before) * 1000 / CHANGES)
        return statistics.median(batches)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("xebec", type=Path)
    parser.add_argument("--few", type=int, default=500)
    parser.add_argument("--many", type=int, default=50_000)
    arguments = parser.parse_args()
    master, costs = Master(arguments.xebec), []
    for count in (arguments.few, arguments.many):
        master.fill(count)
        costs.append(master.milliseconds_per_change())
        print(
            f"beside {count} bindings: {costs[-1]:.2f} ms of CPU per change, highest resident memory {master.peak_megabytes()} MB",
            flush=True,
        )
    print(f"ratio {costs[1] / costs[0]:.2f}")
    if costs[1] > TOLERATED_RATIO * costs[0]:
        sys.exit(f"error: the ratio is over {TOLERATED_RATIO}")


if __name__ == "__main__":
    main()
