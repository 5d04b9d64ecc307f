"""record.py JOB: runs scenarios on one node, and writes what it saw. `compare.py` starts it in a sandbox."""

import json
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "testbed"))

from cluster import NAMESPACE, Cluster
from incidents import recovers
from observe import Facts, leftovers, observe
from pod import Pod
from scenarios import SCENARIOS, Scenario
from shapes import HTTP_PORT, shape
from testbed import ADDRESS

ROOT = Path(os.environ["XEBEC_SANDBOX"])


class Handler(BaseHTTPRequestHandler):
    """Answers /SCENARIO/WHAT. A probe fails while the scenario's folder has the file fail-WHAT, a liveness probe only once."""

    def do_GET(self) -> None:
        _, name, what = self.path.split("/")
        flag = ROOT / "scenarios" / name / f"fail-{what}"
        fails = flag.exists()
        if fails and what == "live":
            flag.unlink()
        if what == "hook":
            with flag.with_name("journal").open("a") as journal:
                print("hook", self.headers.get("User-Agent", "").split("/")[0], file=journal)
        self.send_response_only(500 if fails else 200)
        self.end_headers()


def quiet_seconds() -> float:
    """For how long nothing may change before a pod counts as at rest. A busy machine gets more time."""
    return min(15, 3 + os.getloadavg()[0] / (os.cpu_count() or 1) / 4)


class Run:
    """A scenario under way. It is observed after its start, after the incident, and after its deletion."""

    def __init__(self, cluster: Cluster, scenario: Scenario) -> None:
        self.scenario = scenario
        self.facts: Facts = {}
        self.pod = pod = Pod(cluster, scenario.name, scenario.shape.spec, scenario.shape.objects)
        if scenario.shape.stops_at:
            pod.until("stops", lambda: pod.containers and pod.shows(scenario.shape.stops_at))
        else:
            recovers(pod)
        self.observe("start")

    def observe(self, stage: str) -> None:
        facts = observe(self.pod)
        for _ in range(10):
            time.sleep(quiet_seconds())
            facts, before = observe(self.pod), facts
            if facts == before:
                break
        self.facts |= {f"{stage} {key}": value for key, value in facts.items()}

    def act(self) -> "Run":
        try:
            self.scenario.incident.act(self.pod)
        except OSError as error:
            self.facts["later error"] = str(error)
        return self

    def finish(self, output: Path) -> None:
        pod = self.pod
        if "deletionTimestamp" not in pod.latest["metadata"] and not pod.is_deleted():
            if self.scenario.incident.without:
                recovers(pod)
            self.observe("later")
            with suppress(OSError):
                pod.delete()
        pod.until("deleted", lambda: pod.is_deleted() and not leftovers(pod))
        self.observe("end")
        (output / f"{pod.name}.json").write_text(json.dumps(self.facts, indent=0, sort_keys=True))


def run_without(process: str, cluster: Cluster, scenarios: list[Scenario], pool: ThreadPoolExecutor, output: Path) -> None:
    """Runs scenarios whose incident happens while that process is stopped."""
    runs = list(pool.map(lambda scenario: Run(cluster, scenario), scenarios))
    cluster.stop(process)
    list(pool.map(Run.act, runs))
    cluster.start(process)
    cluster.require("the API responds", lambda: cluster.call("GET", NAMESPACE))
    # Once a new pod runs, the node has looked at the old ones.
    recovers(Pod(cluster, f"after-{scenarios[0].name}", shape().spec, []))
    list(pool.map(lambda run: run.finish(output), runs))


def main() -> None:
    job = json.loads(sys.argv[1])
    output = Path(job["output"])
    subprocess.check_call(["mount", "--make-rshared", "/"])
    ThreadingHTTPServer.request_queue_size = 128
    threading.Thread(target=ThreadingHTTPServer((ADDRESS, HTTP_PORT), Handler).serve_forever, daemon=True).start()
    cluster = Cluster(ROOT, output, job["xebec"], Path(job["images"]), job["kubelet"])

    def chosen(without: str) -> list[Scenario]:
        return [one for one in SCENARIOS if one.name in job["names"] and one.incident.without == without]

    with ThreadPoolExecutor(job["pods"]) as pool:
        list(pool.map(lambda scenario: Run(cluster, scenario).act().finish(output), chosen("")))
        for process in "node", "master":
            for first in range(0, len(chosen(process)), job["pods"]):
                run_without(process, cluster, chosen(process)[first:][: job["pods"]], pool, output)


if __name__ == "__main__":
    main()
