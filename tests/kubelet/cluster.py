"""A master and one node in the sandbox. The node is run by Xebec's agent, or by a kubelet on the containerd that the agent has set up."""

import base64
import http.client
import json
import re
import shutil
import ssl
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# The sandbox's own address.
ADDRESS = "198.19.255.2"
NODE = "node"
TIMEOUT_SECONDS = 240
NAMESPACE = "/api/v1/namespaces/default"

KUBELET_CONFIG = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "clusterDNS": ["10.43.0.10"],
    "clusterDomain": "cluster.local",
    "evictionHard": {"memory.available": "100Mi"},
    "imageGCHighThresholdPercent": 100,
    "failSwapOn": False,
    "makeIPTablesUtilChains": False,
    # These only shorten the run.
    "syncFrequency": "15s",
    "volumeStatsAggPeriod": "15s",
}


def wait(condition: Callable[[], object], seconds: float = TIMEOUT_SECONDS) -> bool:
    """Whether the condition came true in time. An OSError counts as not yet."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(OSError):
            if condition():
                return True
        time.sleep(0.5)
    return False


class Cluster:
    def __init__(self, root: Path, logs: Path, xebec: str, images: Path, kubelet: str | None) -> None:
        self.root, self.logs = root, logs
        self.pods: dict[str, Json] = {}
        self.deleted: set[str] = set()
        self.events: dict[str, dict[str, Json]] = defaultdict(dict)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.kubeconfig = root / "master/server/admin.kubeconfig"
        # The masters leave the pods' statuses alone while the node is stopped.
        flags = ["--disable-agent", f"--advertise-address={ADDRESS}", "--node-monitor-grace-period=1h"]
        self.commands = {"master": [xebec, "server", f"--data-dir={root}/master", *flags]}
        self.start("master")
        self.require("the master starts", self.kubeconfig.exists)
        self.tls = self.credentials()
        self.require("the API responds", lambda: self.call("GET", f"{NAMESPACE}/configmaps/kube-root-ca.crt"))
        self.join(xebec, images)
        if kubelet:
            self.hand_over(kubelet)
        for resource, receive in ("pods", self.receive_pod), ("events", self.receive_event):
            threading.Thread(target=self.watch, args=(resource, receive), daemon=True).start()

    def require(self, what: str, condition: Callable[[], object]) -> None:
        if not wait(condition):
            raise SystemExit(f"error: timed out waiting until {what}; see the logs in {self.logs}")

    def start(self, name: str) -> None:
        with (self.logs / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(self.commands[name], stdout=log, stderr=log)

    def stop(self, name: str) -> None:
        self.processes[name].terminate()
        self.processes[name].wait()

    def credentials(self) -> ssl.SSLContext:
        def field(name: str) -> str:
            return base64.b64decode(re.findall(rf"{name}-data: (\S+)", self.kubeconfig.read_text())[0]).decode()

        (self.root / "admin.pem").write_text(field("client-certificate") + field("client-key"))
        tls = ssl.create_default_context(cadata=field("certificate-authority"))
        tls.load_cert_chain(self.root / "admin.pem")
        return tls

    def join(self, xebec: str, images: Path) -> None:
        token = subprocess.check_output([xebec, "token", "create", f"--kubeconfig={self.kubeconfig}"], text=True).strip()
        (self.root / "node/agent/images").mkdir(parents=True)
        shutil.copy(images, self.root / "node/agent/images")
        flags = [f"--server=https://{ADDRESS}:6443", f"--token={token}", "--eviction-hard=memory.available<100Mi"]
        self.commands["node"] = [xebec, "agent", f"--data-dir={self.root}/node", f"--node-name={NODE}", *flags]
        self.start("node")
        self.require("the agent is ready", lambda: self.is_ready(is_xebec=True))
        # The node has the master's address, and gets a serving certificate for it only with this label.
        labels = {"node-restriction.kubernetes.io/xebec-master": "true"}
        self.call("PATCH", f"/api/v1/nodes/{NODE}", {"metadata": {"labels": labels}})

    def hand_over(self, kubelet: str) -> None:
        self.stop("node")
        Path("/var/lib/kubelet").unlink()
        # The kubelet insists on these values, and the sandbox keeps the machine's own read-only.
        for sysctl, value in {"vm/overcommit_memory": 1, "kernel/panic_on_oops": 1, "kernel/panic": 10}.items():
            (self.root / str(value)).write_text(f"{value}\n")
            subprocess.check_call(["mount", "--bind", self.root / str(value), f"/proc/sys/{sysctl}"])
        (self.root / "kubelet.json").write_text(json.dumps(KUBELET_CONFIG))
        self.commands["node"] = [
            kubelet,
            f"--config={self.root}/kubelet.json",
            f"--kubeconfig={self.kubeconfig}",
            f"--hostname-override={NODE}",
            f"--node-ip={ADDRESS}",
            f"--container-runtime-endpoint=unix://{self.root}/node/agent/containerd/containerd.sock",
            "--housekeeping-interval=60s",
        ]
        self.start("node")
        self.require("the kubelet is ready", lambda: self.is_ready(is_xebec=False))

    def is_ready(self, is_xebec: bool) -> bool:
        status = self.call("GET", f"/api/v1/nodes/{NODE}").get("status", {})
        is_ready = any((c["type"], c["status"]) == ("Ready", "True") for c in status.get("conditions", []))
        has_images = "xebec-example:2" in str(status.get("images"))
        return is_ready and has_images and ("xebec" in status["nodeInfo"]["kubeletVersion"]) == is_xebec

    def request(self, method: str, path: str, body: Json | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(ADDRESS, 6443, context=self.tls, timeout=TIMEOUT_SECONDS)
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": kind, "Connection": "close"})
        response = connection.getresponse()
        if response.status >= 400:
            raise OSError(f"{method} {path}: {response.read().decode()}")
        return response

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        with self.request(method, path, body) as response:
            return dict(json.load(response))

    def watch(self, resource: str, receive: Callable[[str, Json], None]) -> None:
        version = ""
        while True:
            with suppress(OSError, ValueError, http.client.HTTPException):
                for line in self.request("GET", f"{NAMESPACE}/{resource}?watch=true&resourceVersion={version}"):
                    event = json.loads(line)
                    version = event["object"].get("metadata", {}).get("resourceVersion", "")
                    if version:
                        receive(event["type"], event["object"])
            time.sleep(0.5)

    def receive_pod(self, change: str, pod: Json) -> None:
        self.pods[pod["metadata"]["uid"]] = pod
        if change == "DELETED":
            self.deleted.add(pod["metadata"]["uid"])

    def receive_event(self, _change: str, event: Json) -> None:
        self.events[event["involvedObject"].get("uid", "")][event["metadata"]["name"]] = event
