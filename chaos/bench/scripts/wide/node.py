"""A node with one pod, under Xebec's agent or the kubelet. Both have the same master and the same containerd, which are not measured."""

import base64
import json
import shutil
import subprocess
from pathlib import Path

from testbed import ADDRESS, Json, show_kubelet_its_sysctls, wait

from .control_plane import ControlPlane
from .measure import Cost
from .servers import REPOSITORY, TIMEOUT_SECONDS, Server, command

PORT = 8080
REQUESTS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
NO_TUNNEL = [{"op": "test", "path": "/rules/4/nonResourceURLs", "value": ["/xebec/tunnel"]}, {"op": "remove", "path": "/rules/4"}]


def is_ready(found: list[Json]) -> bool:
    conditions = found[0].get("status", {}).get("conditions", []) if found else []
    return any((condition["type"], condition["status"]) == ("Ready", "True") for condition in conditions)


class Node(Server):
    """The agent always starts first, because it writes containerd's configuration and imports the images. The kubelet then replaces it."""

    def __init__(self, is_peer: bool, xebec: Path) -> None:
        super().__init__(is_peer, xebec)
        self.master = ControlPlane(False, xebec)
        self.runtime = self.data / "agent/containerd"
        self.containerd: subprocess.Popen[bytes] | None = None
        self.name, self.token = "xebec", ""

    def command_line(self) -> list[str | Path]:
        if self.name == "kubelet":
            files = [f"--config={self.folder}/kubelet.json", f"--kubeconfig={self.master.kubeconfig}", f"--root-dir={self.folder}/kubelet"]
            return ["kubelet", *files, f"--hostname-override={self.name}", f"--node-ip={ADDRESS}"]
        join = [f"--server=https://{self.master.api.server}", f"--token={self.token}", f"--node-name={self.name}", f"--node-ip={ADDRESS}"]
        return [self.xebec, "agent", f"--data-dir={self.data}", *join, "--eviction-hard=memory.available<10Mi"]

    def is_ready(self) -> bool:
        return is_ready([self.master.api.json("GET", f"/api/v1/nodes/{self.name}")])

    def measured(self, pid: int) -> list[int]:
        return [pid]

    def start(self) -> Cost:
        self.master.start()
        # The kubelet opens no tunnel. Without the permission for one, the agent is reached by the same route.
        self.master.kubectl("patch", "clusterrole", "xebec:node-network", "--type=json", f"--patch={json.dumps(NO_TUNNEL)}")
        self.token = command(self.xebec, "token", "create", f"--kubeconfig={self.master.kubeconfig}").decode().strip()
        command(REPOSITORY / "scripts/build-example-image.sh", self.data / "agent/images/example.tar")
        cost = super().start()
        # The first pod waits for the images.
        self.prepare("first")
        self.run_pod("true")
        if self.is_peer:
            self.replace_agent()
            cost = super().start()
        return cost

    def replace_agent(self) -> None:
        networks, socket = self.data / "agent/etc/cni", self.runtime / "containerd.sock"
        shutil.copytree(networks, self.folder / "cni")
        self.halt()
        shutil.copytree(self.folder / "cni", networks, dirs_exist_ok=True)
        # cAdvisor looks for containerd at its usual place.
        usual = Path("/run/containerd/containerd.sock")
        usual.parent.mkdir(exist_ok=True)
        for stale in (socket, usual):
            stale.unlink(missing_ok=True)
        usual.symlink_to(socket)
        with (self.folder / "containerd.log").open("w") as log:
            self.containerd = subprocess.Popen(["containerd", "--config", self.runtime / "config.toml"], stdout=log, stderr=log)
        wait("containerd", socket.exists, seconds=TIMEOUT_SECONDS)
        show_kubelet_its_sysctls()
        self.name = "kubelet"
        # These are upstream's defaults, except for what the sandbox cannot give.
        settings = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{socket}",
            "failSwapOn": False,
            "failCgroupV1": False,
            "oomScoreAdj": 0,
            "evictionHard": {"memory.available": "10Mi"},
            "imageGCHighThresholdPercent": 100,
        }
        (self.folder / "kubelet.json").write_text(json.dumps({**settings, **self.kubelet_certificates()}))

    def kubelet_certificates(self) -> Json:
        """Gets the serving certificate that the master requires, and returns the kubelet's settings for TLS."""
        key, certificate, authority = (self.folder / name for name in ("kubelet.key", "kubelet.crt", "ca.crt"))
        subject = ["-subj", f"/O=system:nodes/CN=system:node:{self.name}", "-addext", f"subjectAltName=DNS:{self.name},IP:{ADDRESS}"]
        request = command("openssl", "req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key, *subject)
        spec = {"request": base64.b64encode(request).decode(), "signerName": "kubernetes.io/kubelet-serving"}
        self.master.api.send("POST", REQUESTS, {"metadata": {"name": self.name}, "spec": {**spec, "usages": ["digital signature", "server auth"]}})
        self.master.kubectl("certificate", "approve", self.name)
        self.master.api.until(REQUESTS, lambda found: "certificate" in found[0]["status"], self.name)
        certificate.write_bytes(base64.b64decode(self.master.api.json("GET", f"{REQUESTS}/{self.name}")["status"]["certificate"]))
        authority.write_text(self.master.api.json("GET", self.master.path("configmaps/kube-root-ca.crt"))["data"]["ca.crt"])
        return {"tlsCertFile": str(certificate), "tlsPrivateKeyFile": str(key), "authentication": {"x509": {"clientCAFile": str(authority)}}}

    def warm_up(self, megabytes: int) -> None:
        """A node has no log to fill."""

    def prepare(self, trial: str) -> None:
        self.delete_pod()
        self.master.prepare(trial)

    def run_pod(self, script: str) -> None:
        """Starts the pod `web`, which runs the script and then serves its /tmp."""
        container = {
            "name": "web",
            "image": "xebec-example:1",
            "imagePullPolicy": "Never",
            "command": ["sh", "-ec", f"{script}; exec httpd -f -p {PORT} -h /tmp"],
            "readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 1},
        }
        spec = {"nodeName": self.name, "hostNetwork": True, "terminationGracePeriodSeconds": 1, "containers": [container]}
        self.master.create("pods", {"metadata": {"name": "web"}, "spec": spec})
        self.master.api.until(self.master.path("pods"), is_ready)

    def delete_pod(self) -> None:
        self.master.connect()
        self.master.api.send("DELETE", self.master.path("pods"))
        self.master.api.until(self.master.path("pods"), lambda found: not found)

    def halt(self) -> None:
        """Ends the agent or the kubelet, their containers and containerd."""
        try:
            if self.process and self.process.poll() is None:
                self.delete_pod()
        finally:
            self.kill()
            if self.containerd:
                self.containerd.kill()
                self.containerd.wait()
            if self.runtime.exists():
                command(self.xebec, "halt", f"--data-dir={self.data}")

    def remove(self) -> None:
        """The folder may still have mounts, so it is left to the sandbox."""
        try:
            self.halt()
        finally:
            self.master.remove()
