"""A master and one node in the sandbox. The node is run by Xebec's agent, or by a kubelet on the containerd that the agent has set up."""

import http.client
import json
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from testbed import ADDRESS, Api, Testbed, show_kubelet_its_sysctls, within

Json = dict[str, Any]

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


class Cluster:
    def __init__(self, root: Path, logs: Path, xebec: str, images: Path, kubelet: str | None) -> None:
        self.root, self.logs = root, logs
        self.pods: dict[str, Json] = {}
        self.deleted: set[str] = set()
        self.events: dict[str, dict[str, Json]] = defaultdict(dict)
        self.testbed = Testbed(root, logs)
        # The testbed's names of the two processes.
        self.names = {"master": "master-1", "node": "agent-1"}
        self.testbed.up(
            xebec,
            *(f"--address={ADDRESS}", "--agents=1", f"--images={images}"),
            # The differences from the kubelet are listed for this version.
            "--server-flag=--kubernetes-version=1.36",
            # The masters leave the pods' statuses alone while the node is stopped.
            "--server-flag=--node-monitor-grace-period=1h",
            *(f"--agent-flag=--node-name={NODE}", "--agent-flag=--eviction-hard=memory.available<100Mi"),
        )
        self.api = Api(self.testbed.kubeconfig(), {"Connection": "close"}, "strategic-merge-patch+json", TIMEOUT_SECONDS)
        self.require("the API responds", lambda: self.call("GET", f"{NAMESPACE}/configmaps/kube-root-ca.crt"))
        self.require("the agent is ready", lambda: self.is_ready(is_xebec=True))
        # The node has the master's address, and gets a serving certificate for it only with this label.
        labels = {"node-restriction.kubernetes.io/xebec-master": "true"}
        self.call("PATCH", f"/api/v1/nodes/{NODE}", {"metadata": {"labels": labels}})
        if kubelet:
            self.hand_over(kubelet)
        for resource, receive in ("pods", self.receive_pod), ("events", self.receive_event):
            threading.Thread(target=self.watch, args=(resource, receive), daemon=True).start()

    def require(self, what: str, condition: Callable[[], object]) -> None:
        if not within(TIMEOUT_SECONDS, condition, 0.5, ignoring=[OSError]):
            raise SystemExit(f"error: timed out waiting until {what}; see the logs in {self.logs}")

    def start(self, process: str) -> None:
        self.testbed.start(self.names[process])

    def stop(self, process: str) -> None:
        self.testbed.stop(self.names[process])

    def hand_over(self, kubelet: str) -> None:
        self.stop("node")
        Path("/var/lib/kubelet").unlink()
        show_kubelet_its_sysctls()
        (self.root / "kubelet.json").write_text(json.dumps(KUBELET_CONFIG))
        self.names["node"] = "kubelet"
        self.testbed.start(
            "kubelet",
            kubelet,
            f"--config={self.root}/kubelet.json",
            f"--kubeconfig={self.testbed.kubeconfig()}",
            f"--hostname-override={NODE}",
            f"--node-ip={ADDRESS}",
            f"--container-runtime-endpoint=unix://{self.root}/agent-1/agent/containerd/containerd.sock",
            "--housekeeping-interval=60s",
        )
        self.require("the kubelet is ready", lambda: self.is_ready(is_xebec=False))

    def is_ready(self, is_xebec: bool) -> bool:
        status = self.call("GET", f"/api/v1/nodes/{NODE}").get("status", {})
        is_ready = any((c["type"], c["status"]) == ("Ready", "True") for c in status.get("conditions", []))
        has_images = "xebec-example:2" in str(status.get("images"))
        return is_ready and has_images and ("xebec" in status["nodeInfo"]["kubeletVersion"]) == is_xebec

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        return dict(self.api.json(method, path, body))

    def watch(self, resource: str, receive: Callable[[str, Json], None]) -> None:
        version = ""
        while True:
            with suppress(OSError, ValueError, http.client.HTTPException):
                for line in self.api.stream("GET", f"{NAMESPACE}/{resource}?watch=true&resourceVersion={version}"):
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
