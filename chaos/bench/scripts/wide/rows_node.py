"""The scenarios of the node's API."""

import json
import re
import subprocess
from contextlib import closing
from functools import partial
from http.client import HTTPConnection

from .node import PORT, Node
from .servers import TIMEOUT_SECONDS
from .trial import Scenario, Trial, expect

LINE = "level=info method=GET path=/api/orders status=200 duration=12ms client=192.0.2.7 agent=shop/1.4.2 ok"
TAIL = 10


def logs(trial: Trial[Node]) -> None:
    kubectl = trial.server.master.kubectl
    trial.server.run_pod(f"yes '{LINE}' | head -n {trial.size}")
    for flags, lines in (([], trial.size), (["--timestamps"], trial.size), ([f"--tail={TAIL}"], TAIL)):
        output = trial.read(f"`kubectl {' '.join(['logs', *flags])}`", partial(kubectl, "logs", *flags, "web"))
        expect("the lines", output.count(LINE.encode()), lines)


def download(port: int) -> bytes:
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("GET", "/file")
        return connection.getresponse().read()


def streams(trial: Trial[Node]) -> None:
    master, file = trial.server.master, trial.server.folder / "file"
    content = (LINE.encode() * 11 * trial.size)[: 1000 * trial.size]
    file.write_bytes(content)
    trial.server.run_pod("true")
    trial.read("`kubectl cp` to a pod", lambda: master.kubectl("cp", str(file), "web:/tmp/file"))
    expect("the output", trial.read("`kubectl exec` with output", lambda: master.kubectl("exec", "web", "--", "cat", "/tmp/file")), content)
    with subprocess.Popen(master.kubectl_line("port-forward", "web", f":{PORT}"), stdout=subprocess.PIPE, text=True) as forwarder:
        try:
            port = int(re.findall(r"127\.0\.0\.1:(\d+)", forwarder.stdout.readline() if forwarder.stdout else "")[0])
            expect("the download", trial.read("download through `kubectl port-forward`", lambda: download(port)), content)
        finally:
            forwarder.kill()


def statistics(trial: Trial[Node]) -> None:
    api, node = trial.server.master.api, f"/api/v1/nodes/{trial.server.name}/proxy"
    trial.server.run_pod("true")
    # A monitor asks again and again, so the first request does not count.
    api.send("GET", f"{node}/stats/summary")
    summary = json.loads(trial.read("the node's `/stats/summary`", lambda: api.send("GET", f"{node}/stats/summary")))
    expect("the pod is listed", trial.name in [pod["podRef"]["namespace"] for pod in summary["pods"]], True)
    for page, series in (("resource", b"node_cpu_usage_seconds_total"), ("cadvisor", b"container_cpu_usage_seconds_total")):
        text = trial.read(f"the node's `/metrics/{page}`", partial(api.send, "GET", f"{node}/metrics/{page}"))
        expect("the CPU time is listed", series in text, True)


SCENARIOS = [
    # The large log stays below the 10 MiB at which it would be rotated.
    Scenario(logs, 100, 50_000, "lines"),
    Scenario(streams, 1, 30_000, "KB"),
    Scenario(statistics, 1, 1, "pods"),
]
